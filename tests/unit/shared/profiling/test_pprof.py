"""pprof encoding, checked by decoding the protobuf fields."""

from __future__ import annotations

import gzip

from natsfleet.shared.profiling.pprof import Profile, Sample, encode_pprof


def fields(message: bytes) -> list[tuple[int, int | bytes]]:
    """Decode a protobuf message into (field number, varint or bytes) pairs."""
    found: list[tuple[int, int | bytes]] = []
    at = 0

    def varint() -> int:
        nonlocal at
        number = shift = 0
        while True:
            byte = message[at]
            at += 1
            number |= (byte & 0x7F) << shift
            shift += 7
            if byte < 0x80:
                return number

    while at < len(message):
        key = varint()
        value: int | bytes = varint()
        if key & 7 == 2:
            assert isinstance(value, int)
            value, at = message[at : at + value], at + value
        found.append((key >> 3, value))
    return found


def field_values(message: bytes, number: int) -> list[int | bytes]:
    return [value for field, value in fields(message) if field == number]


def test_strings_functions_and_locations_are_interned() -> None:
    forward = (("read", "io.rs", 300), ("forward", "run.rs", 7))
    wait = (("wait", "", 0),)
    samples = [
        Sample(stack=(forward, wait), values=(1, 300), labels={"thread": "main"}),
        Sample(stack=(wait,), values=(2, 5)),
    ]
    profile = Profile(kinds=(("samples", "count"), ("cpu", "nanoseconds")), samples=samples, taken_at_ns=9, period=100)
    message = gzip.decompress(encode_pprof(profile))
    strings = [text.decode() for text in field_values(message, 6) if isinstance(text, bytes)]
    assert strings[0] == ""
    assert len(strings) == len(set(strings))
    assert {"forward", "run.rs", "thread", "main", "nanoseconds"} <= set(strings)
    assert (len(field_values(message, 4)), len(field_values(message, 5))) == (2, 3)
    first, second = (fields(sample) for sample in field_values(message, 2) if isinstance(sample, bytes))
    assert dict(first)[1] == b"\x01\x02"
    assert dict(first)[2] == b"\x01\xac\x02"
    assert dict(second)[1] == b"\x02"
    assert (field_values(message, 9), field_values(message, 12)) == ([9], [100])
