"""Split a NATS server's byte stream into items: a control line, or a message with its payload.

The result does not depend on how the input is chunked, and bytes are preserved exactly.
"""

from __future__ import annotations

LINE_BYTES_MAX = 1 << 20


class ProtocolSplitter:
    """Buffers received bytes and returns complete protocol items, including their terminators."""

    def __init__(self) -> None:
        self._pending = bytearray()

    def feed(self, data: bytes) -> None:
        """Append received bytes."""
        self._pending += data

    @property
    def buffered(self) -> bytes:
        """The received bytes that have not been returned as an item yet."""
        return bytes(self._pending)

    def take(self) -> bytes | None:
        """Remove and return the next complete item, or None if more bytes are needed."""
        end = self._pending.find(b"\n")
        if end < 0:
            if len(self._pending) > LINE_BYTES_MAX:
                raise AssertionError(f"no line terminator in {len(self._pending)} received bytes")
            return None
        size = end + 1 + _payload_bytes(bytes(self._pending[:end]))
        if len(self._pending) < size:
            return None
        item = bytes(self._pending[:size])
        del self._pending[:size]
        return item


def _payload_bytes(line: bytes) -> int:
    tokens = line.split()
    if tokens and tokens[0] in (b"MSG", b"HMSG", b"LMSG", b"RMSG"):
        return int(tokens[-1]) + 2
    return 0
