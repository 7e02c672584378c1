"""Incremental parser for the MSG, HMSG and PONG operations that the router sends over a role link."""

from __future__ import annotations

from typing import Final

from services.shared.wire.client_protocol import MESSAGE_OPERATIONS, Message, parse_message_line, split_line

_LINE_BYTES_MAX: Final = 16 << 20
"""Another server may send lines of 16 times `max_control_line`."""
_CRLF: Final = b"\r\n"


class MessageParser:
    """Buffers partial input. `pongs` counts the PONGs received."""

    def __init__(self) -> None:
        self._buffer = bytearray()
        self.pongs = 0

    def feed(self, data: bytes) -> list[Message]:
        """Return the messages completed by `data`. Raise ValueError on a protocol error."""
        self._buffer += data
        messages: list[Message] = []
        offset = 0
        while (end := self._buffer.find(_CRLF, offset)) >= 0:
            operation, *args = split_line(bytes(self._buffer[offset:end]))
            next_offset = end + len(_CRLF)
            if operation in MESSAGE_OPERATIONS:
                line = parse_message_line(operation, args)
                start, next_offset = next_offset, next_offset + line.following_bytes
                if len(self._buffer) < next_offset:
                    break
                message = line.to_message(bytes(self._buffer[start:next_offset]))
                # A response may quote a part of the subject, and JSON cannot hold surrogate escapes.
                messages.append(message._replace(subject=line.subject.decode(errors="replace")))
            elif operation == b"PONG":
                self.pongs += 1
            offset = next_offset
        del self._buffer[:offset]
        if b"\r" not in self._buffer[:_LINE_BYTES_MAX] and len(self._buffer) > _LINE_BYTES_MAX:
            raise ValueError(f"control line exceeds {_LINE_BYTES_MAX} bytes")
        return messages
