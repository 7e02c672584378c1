"""The archive of a stream without its messages: those are the stream thread's (reference: jetstream 6.2). Pure."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import Final, NamedTuple

from msgspec import Struct

MAGIC: Final = b"NATSARC1"
END: Final = bytes(5)
STATE: Final = "state.json"
CONSUMERS: Final = "consumers/"
_MORE: Final = 0x80
_BITS: Final = 7
_VARINT_BITS_MAX: Final = 64


class Varint(NamedTuple):
    """A number and the offset after it."""

    value: int
    end: int


class Entry(Struct, frozen=True, kw_only=True):
    """An entry. Messages have a sequence; `size` is what the whole entry takes."""

    name: str
    seq: int
    payload: bytes
    size: int


def entry(name: str, payload: bytes, *, seq: int = 0, time_ns: int = 0, headers: bytes = b"") -> bytes:
    """Encodes an entry. The name of a message is its subject."""
    title = name.encode()
    numbers = (len(title), time_ns << 1 ^ time_ns >> 63, seq, len(headers), len(payload))
    return b"".join(map(_number, numbers)) + title + headers + payload


def _number(number: int) -> bytes:
    encoded = bytearray()
    while number >= _MORE:
        encoded.append(number & (_MORE - 1) | _MORE)
        number >>= _BITS
    encoded.append(number)
    return bytes(encoded)


def varints(data: bytes | bytearray) -> Iterator[Varint]:
    """Reads unsigned varints until the data ends. Raises ValueError for one above 64 bits."""
    number = shift = 0
    for end, byte in enumerate(data, 1):
        number |= (byte & (_MORE - 1)) << shift
        shift += _BITS
        if byte < _MORE:
            yield Varint(number, end)
            number = shift = 0
        elif shift > _VARINT_BITS_MAX:
            raise ValueError("a number in the archive is too long")


def read_entry(data: bytes | bytearray) -> Entry | None:
    """The entry at the front, or None if it is incomplete."""
    header = list(islice(varints(data), len(END)))
    if len(header) < len(END):
        return None
    name_bytes, _, seq, header_bytes, payload_bytes = (number.value for number in header)
    at = header[-1].end
    end = at + name_bytes + header_bytes + payload_bytes
    if end > len(data):
        return None
    name = bytes(data[at : at + name_bytes]).decode(errors="replace")
    return Entry(name=name, seq=seq, payload=bytes(data[end - payload_bytes : end]), size=end)
