"""Picks the messages and PONGs out of what the router sends over the resolver's link."""

from __future__ import annotations

from typing import Final

from natsfleet.shared.wire.client_protocol import Delivered, Message, ServerParser

_LINE_BYTES_MAX: Final = 16 << 20
"""Another server may send lines of 16 times `max_control_line`."""


class MessageParser:
    """`pongs` counts the PONGs received."""

    def __init__(self) -> None:
        self._parser = ServerParser(line_bytes_max=_LINE_BYTES_MAX)
        self.pongs = 0

    def feed(self, data: bytes) -> list[Message]:
        """Return the messages completed by `data`. Raise ValueError on a protocol error."""
        messages: list[Message] = []
        for item in self._parser.feed(data):
            if isinstance(item, Delivered):
                # A response may quote a part of the subject, and JSON cannot hold surrogate escapes.
                subject = item.message.subject.encode(errors="surrogateescape").decode(errors="replace")
                messages.append(item.message._replace(subject=subject))
            elif item.operation == b"PONG":
                self.pongs += 1
        return messages
