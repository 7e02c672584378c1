"""Splits what a server sends to a client or a leafnode, and encodes a leafnode's messages. It does no I/O."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final, NamedTuple

_INTEREST: Final = re.compile(rb"(?:LS[+-] [^\r]*\r\n)+")


class Frame(NamedTuple):
    """A message. Only a client gets a `sid`."""

    subject: str
    sid: str
    reply: str
    headers: bytes
    payload: bytes

    def find_header(self, name: str) -> str:
        return self.headers.partition(f"\r\n{name}:".encode())[2].partition(b"\r\n")[0].strip().decode()


class FrameReader:
    """Yields messages, and other lines without their ends. Consecutive `LS+` and `LS-` lines come as one item."""

    def __init__(self, *, is_client: bool) -> None:
        self._is_client = is_client
        self._rest = b""

    def feed(self, received: bytes) -> Iterator[Frame | bytes]:
        data, at = self._rest + received, 0
        while (end := data.find(b"\r\n", at)) >= 0:
            if interest := _INTEREST.match(data, at):
                at = interest.end()
                yield interest[0]
                continue
            line, start = data[at:end], end + 2
            if not line.startswith((b"MSG ", b"LMSG ", b"HMSG ")):
                at = start
                yield line
                continue
            verb, subject, *others = line.decode().split()
            size, header_size = int(others.pop()), int(others.pop()) if verb == "HMSG" else 0
            if start + size + 2 > len(data):
                break
            at, body = start + size + 2, data[start : start + size]
            sid = others.pop(0) if self._is_client else ""
            if others[:1] == ["+"]:
                del others[0]
            reply = others[0] if others and others[0] != "|" else ""
            yield Frame(subject, sid, reply, body[:header_size], body[header_size:])
        self._rest = data[at:]


def encode_leaf_message(subject: str, payload: bytes = b"", *, reply: str = "", headers: str = "") -> bytes:
    """`headers` is a whole block."""
    address, body = f"{subject} {reply}".rstrip(), headers.encode() + payload
    line = f"HMSG {address} {len(headers)} {len(body)}" if headers else f"LMSG {address} {len(body)}"
    return b"%b\r\n%b\r\n" % (line.encode(), body)
