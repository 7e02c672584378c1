"""Encoder for the gzipped protobuf format of pprof (github.com/google/pprof, profile.proto).

Writes samples, functions, files and lines, but no addresses.
"""

from __future__ import annotations

import gzip
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, TypeAlias

from msgspec import Struct, field

from natsfleet.shared.wire.integers import encode_varint

Function: TypeAlias = tuple[str, str, int]
"""Function name, file and line. The file may be empty and the line 0."""
Location: TypeAlias = tuple[Function, ...]
"""A code location: several functions if some were inlined, innermost first."""
ValueType: TypeAlias = tuple[str, str]
"""A sample value's type and unit."""

COMPRESSION: Final = 1


class Sample(Struct, frozen=True, kw_only=True):
    """A stack, innermost location first, with one value per value type."""

    stack: Sequence[Location]
    values: tuple[int, ...]
    labels: Mapping[str, str] = field(default_factory=dict)


class Profile(Struct, frozen=True, kw_only=True):
    """A profile. `period` is the sampling interval in units of `kinds[-1]`, or 0 if it is not sampled."""

    kinds: tuple[ValueType, ...]
    samples: Iterable[Sample]
    taken_at_ns: int
    duration_ns: int = 0
    period: int = 0


def encode_pprof(profile: Profile) -> bytes:
    return gzip.compress(_Writer().profile(profile), COMPRESSION, mtime=0)


class _Writer:
    """Interns strings, functions and locations while encoding."""

    def __init__(self) -> None:
        self._strings: dict[str, int] = {"": 0}
        self._functions: dict[tuple[str, str], int] = {}
        self._locations: dict[Location, int] = {}

    def profile(self, profile: Profile) -> bytes:
        """Encode the profile. Each table is written after the messages that add to it."""
        out = bytearray()
        for kind in profile.kinds:
            out += _message(1, self._kind(kind))
        for sample in profile.samples:
            out += _message(2, self._sample(sample))
        for location, number in self._locations.items():
            lines = (
                _message(4, _number(1, self._function(name, file)) + _number(2, line)) for name, file, line in location
            )
            out += _message(4, _number(1, number) + b"".join(lines))
        for (name, file), number in self._functions.items():
            named = _number(2, self._string(name)) + _number(3, self._string(name))
            out += _message(5, _number(1, number) + named + _number(4, self._string(file)))
        end = _number(9, profile.taken_at_ns) + _number(10, profile.duration_ns)
        if profile.period:
            end += _message(11, self._kind(profile.kinds[-1])) + _number(12, profile.period)
        for text in self._strings:
            out += _message(6, text.encode(errors="replace"))
        return bytes(out + end)

    def _sample(self, sample: Sample) -> bytes:
        stack = b"".join(
            encode_varint(self._locations.setdefault(location, len(self._locations) + 1)) for location in sample.stack
        )
        values = b"".join(map(encode_varint, sample.values))
        labels = (
            _message(3, _number(1, self._string(key)) + _number(2, self._string(text)))
            for key, text in sample.labels.items()
        )
        return _message(1, stack) + _message(2, values) + b"".join(labels)

    def _kind(self, kind: ValueType) -> bytes:
        return _number(1, self._string(kind[0])) + _number(2, self._string(kind[1]))

    def _function(self, name: str, file: str) -> int:
        return self._functions.setdefault((name, file), len(self._functions) + 1)

    def _string(self, text: str) -> int:
        return self._strings.setdefault(text, len(self._strings))


def _number(field_number: int, number: int) -> bytes:
    return encode_varint(field_number << 3) + encode_varint(number) if number else b""


def _message(field_number: int, body: bytes) -> bytes:
    return encode_varint(field_number << 3 | 2) + encode_varint(len(body)) + body
