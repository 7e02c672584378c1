"""Entry framing of the stream archive format. The stream worker encodes the message entries of a backup."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import Final, NamedTuple

from msgspec import Struct

from natsfleet.shared.wire.integers import encode_varint

HISTORY_FORMAT_MIN: Final = 13
"""From this stored format on, a restored stream continues the history of its backup."""
MAGIC: Final = b"NATSARC1"
END: Final = bytes(5)
STATE: Final = "state.json"
CONSUMERS: Final = "consumers/"
_CONTINUATION_BIT: Final = 0x80
_BITS: Final = 7
_VARINT_BITS_MAX: Final = 64


class Varint(NamedTuple):
    """A decoded value and the offset that follows it."""

    value: int
    end: int


class Entry(Struct, frozen=True, kw_only=True):
    """An archive entry. `seq` is nonzero for a message; `size` is the encoded length of the whole entry."""

    name: str
    seq: int
    payload: bytes
    size: int


def encode_entry(name: str, payload: bytes, *, seq: int = 0, time_ns: int = 0, headers: bytes = b"") -> bytes:
    """Encode an entry. For a message, `name` is the subject, with surrogate escapes for bytes that are not UTF-8."""
    name_bytes = name.encode(errors="surrogateescape")
    numbers = (len(name_bytes), time_ns << 1 ^ time_ns >> 63, seq, len(headers), len(payload))
    return b"".join([*map(encode_varint, numbers), name_bytes, headers, payload])


def read_varints(data: bytes | bytearray) -> Iterator[Varint]:
    """Yield unsigned varints until the data ends. Raise ValueError if one exceeds 64 bits."""
    number = shift = 0
    for end, byte in enumerate(data, 1):
        number |= (byte & (_CONTINUATION_BIT - 1)) << shift
        shift += _BITS
        if byte < _CONTINUATION_BIT:
            yield Varint(number, end)
            number = shift = 0
        elif shift > _VARINT_BITS_MAX:
            raise ValueError("a varint in the archive exceeds 64 bits")


def read_entry(data: bytes | bytearray, *, allows_partial: bool = False) -> Entry | None:
    """Decode the first entry, or return None if it is incomplete. With `allows_partial`, its payload may be cut off."""
    header = list(islice(read_varints(data), len(END)))
    if len(header) < len(END):
        return None
    name_bytes, _, seq, header_bytes, payload_bytes = (number.value for number in header)
    offset = header[-1].end
    start = offset + name_bytes + header_bytes
    end = start + payload_bytes
    if (start if allows_partial else end) > len(data):
        return None
    name = bytes(data[offset : offset + name_bytes]).decode(errors="replace")
    return Entry(name=name, seq=seq, payload=bytes(data[start:end]), size=end)
