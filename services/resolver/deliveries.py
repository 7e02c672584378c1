"""What a router sends over a link, cut into messages (reference: wire protocol 1). Pure."""

from __future__ import annotations

from typing import Final

from msgspec import Struct

_LINE_BYTES_MAX: Final = 64 * 1024
_END: Final = b"\r\n"


class Delivery(Struct, frozen=True, kw_only=True):
    """A message for a subscription. A block of headers without a body says that nobody listens."""

    subject: str
    reply: str
    headers: bytes = b""
    body: bytes


class Deliveries:
    """Keeps what is not whole yet. `pongs` counts the answers to pings."""

    __slots__ = ("_waiting", "pongs")

    def __init__(self) -> None:
        self._waiting = bytearray()
        self.pongs = 0

    def feed(self, data: bytes) -> list[Delivery]:
        """The messages that are whole now. Raises ValueError for what no router sends."""
        self._waiting += data
        found: list[Delivery] = []
        at = 0
        while (end := self._waiting.find(_END, at)) >= 0:
            operation, *words = bytes(self._waiting[at:end]).split()
            following = end + len(_END)
            if operation in (b"MSG", b"HMSG"):
                size, header_bytes = int(words[-1]), int(words[-2]) if operation == b"HMSG" else 0
                if len(self._waiting) < following + size + len(_END):
                    break
                message = bytes(self._waiting[following : following + size])
                words = words[: -2 if operation == b"HMSG" else -1]
                found.append(
                    Delivery(
                        subject=words[0].decode(errors="replace"),
                        reply=words[2].decode(errors="replace") if len(words) > 2 else "",
                        headers=message[:header_bytes],
                        body=message[header_bytes:],
                    )
                )
                following += size + len(_END)
            elif operation == b"PONG":
                self.pongs += 1
            at = following
        del self._waiting[:at]
        if b"\r" not in self._waiting[:_LINE_BYTES_MAX] and len(self._waiting) > _LINE_BYTES_MAX:
            raise ValueError(f"a line of more than {_LINE_BYTES_MAX} bytes")
        return found
