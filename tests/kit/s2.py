"""An S2 implementation independent of the engine's: a full decoder, and an encoder that writes only uncompressed
chunks.
"""

from __future__ import annotations

from typing import Final

IDENTIFIER: Final = b"\xff\x06\x00\x00S2sTwO"
SNAPPY_IDENTIFIER: Final = b"\xff\x06\x00\x00sNaPpY"
_POLYNOMIAL: Final = 0x82F63B78


def _build_crc_table() -> tuple[int, ...]:
    table = []
    for crc in range(256):
        for _ in range(8):
            crc = crc >> 1 ^ (_POLYNOMIAL if crc & 1 else 0)
        table.append(crc)
    return tuple(table)


_CRC: Final = _build_crc_table()


def checksum(data: bytes) -> bytes:
    """Return the masked CRC-32C used in chunk headers."""
    crc = 0xFFFFFFFF
    for byte in data:
        crc = crc >> 8 ^ _CRC[(crc ^ byte) & 0xFF]
    crc ^= 0xFFFFFFFF
    return (((crc >> 15 | crc << 17) + 0xA282EAD8) & 0xFFFFFFFF).to_bytes(4, "little")


def chunk(kind: int, body: bytes) -> bytes:
    """Encode one chunk."""
    return bytes([kind]) + len(body).to_bytes(3, "little") + body


def encode_uncompressed(data: bytes, *, identifier: bytes = IDENTIFIER) -> bytes:
    """Encode `data` as a stream with one uncompressed chunk."""
    return identifier + chunk(1, checksum(data) + data)


class StreamReader:
    """An S2 stream decoder. `kinds` records the type of each chunk, and `compressed_bytes` the total input size."""

    def __init__(self) -> None:
        self._buffer = b""
        self.kinds: list[int] = []
        self.compressed_bytes = 0

    def read(self, received: bytes) -> bytes:
        """Validate and decode all complete chunks received so far."""
        self._buffer += received
        self.compressed_bytes += len(received)
        plain = b""
        while len(self._buffer) >= 4:
            kind, size = self._buffer[0], int.from_bytes(self._buffer[1:4], "little")
            if len(self._buffer) < 4 + size:
                break
            body, self._buffer = self._buffer[4 : 4 + size], self._buffer[4 + size :]
            assert self.kinds or kind == 0xFF, "missing stream identifier"
            self.kinds.append(kind)
            if kind == 0xFF:
                assert body in (b"S2sTwO", b"sNaPpY"), body
            elif kind in (0, 1):
                data = decode_block(body[4:]) if kind == 0 else body[4:]
                assert checksum(data) == body[:4], "checksum mismatch"
                plain += data
            else:
                assert kind >= 0x80, f"unknown chunk {kind}"
        return plain


def decode_block(block: bytes) -> bytes:
    """Decompress an S2 block."""
    size = pos = 0
    while True:
        size |= (block[pos] & 0x7F) << 7 * pos
        pos += 1
        if block[pos - 1] < 0x80:
            break
    plain, offset = bytearray(), 0
    while pos < len(block):
        tag = block[pos]
        if tag & 3 == 0:
            pos, length = _literal_length(block, pos)
            plain += block[pos : pos + length]
            pos += length
            continue
        pos, length, offset = _decode_copy(block, pos, offset)
        assert 0 < offset <= len(plain), "copy offset is outside the block"
        for _ in range(length):
            plain.append(plain[-offset])
    assert len(plain) == size, f"{len(plain)} bytes instead of {size}"
    return bytes(plain)


def _literal_length(block: bytes, pos: int) -> tuple[int, int]:
    short = block[pos] >> 2
    if short < 60:
        return pos + 1, short + 1
    end = pos + 1 + short - 59
    return end, int.from_bytes(block[pos + 1 : end], "little") + 1


def _decode_copy(block: bytes, pos: int, offset: int) -> tuple[int, int, int]:
    """Decode a copy operation into (next position, length, offset). `offset` is that of the previous copy."""
    tag = block[pos]
    if tag & 3 > 1:
        end = pos + (3 if tag & 3 == 2 else 5)
        return end, (tag >> 2) + 1, int.from_bytes(block[pos + 1 : end], "little")
    short, near = tag >> 2 & 7, (tag & 0xE0) << 3 | block[pos + 1]
    if near:
        return pos + 2, short + 4, near
    if short < 5:
        return pos + 2, short + 4, offset
    end = pos + 2 + short - 4
    return end, int.from_bytes(block[pos + 2 : end], "little") + (8, 260, 65_540)[short - 5], offset
