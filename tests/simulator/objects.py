"""Reads the name and the content of an object without the engine, as `docs/formats.md` describes them."""

from __future__ import annotations

import io
from collections.abc import Iterator
from typing import NamedTuple

from tests.kit.s2 import decode_block

_MAGIC = b"nfchunk1"
_MAGIC_WITHIN_BYTES = 32


class ObjectName(NamedTuple):
    group: int
    seqs: range


def parse_name(name: str) -> ObjectName:
    _owner, group, file = name.split("/")
    _serial, first, last, _nonce = file.split("-")
    return ObjectName(int(group), range(int(first), int(last) + 1))


def is_encrypted(data: bytes) -> bool:
    return _MAGIC not in data[:_MAGIC_WITHIN_BYTES]


def list_seqs(data: bytes) -> Iterator[int]:
    """Yield the sequences of the messages in an object that is not encrypted, and has no chunk above 4 MiB."""
    packed = io.BytesIO(data)
    while packed.tell() < len(data):
        chunk = decode_block(packed.read(_read_varint(packed)))
        yield from _list_seqs_of_chunk(chunk.removeprefix(_MAGIC))


def _list_seqs_of_chunk(messages: bytes) -> Iterator[int]:
    rest = io.BytesIO(messages)
    seq = 0
    while rest.tell() < len(messages):
        seq += _read_varint(rest)
        _time, *lengths = (_read_varint(rest) for _ in range(4))
        rest.seek(sum(lengths), io.SEEK_CUR)
        yield seq


def _read_varint(source: io.BytesIO) -> int:
    number = 0
    shift = 0
    while True:
        (byte,) = source.read(1)
        number |= (byte & 0x7F) << shift
        if byte < 0x80:
            return number
        shift += 7
