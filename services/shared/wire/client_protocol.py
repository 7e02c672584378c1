"""Messages of the NATS client protocol, as the tools, the monitor and the resolver send and receive them.

Subjects are text in which bytes that are not UTF-8 are surrogate escapes.

See `docs/design/operations.md#requests`.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

from natsfleet.shared.wire.lines import encode_operation

_MESSAGE_OPERATIONS: Final = (b"MSG", b"HMSG")
_USUAL_LINE: Final = re.compile(
    rb"MSG (\S+) (\S+) (?:(\S+) )?()(\d{1,10})\r\n|HMSG (\S+) (\S+) (?:(\S+) )?(\d{1,10}) (\d{1,10})\r\n"
)
"""MSG or HMSG as servers write them. Each alternative has the subject, the sid, the reply subject and both sizes."""


class Message(NamedTuple):
    """`headers` is the whole header block, as it was sent."""

    subject: str
    reply: str
    headers: bytes
    payload: bytes

    @property
    def status(self) -> str:
        """The code and text in the first line of the headers, such as "404 No Messages", or an empty string."""
        return self.headers.partition(b"\r\n")[0].removeprefix(b"NATS/1.0").strip().decode(errors="replace")


class MessageLine(NamedTuple):
    """The control line of MSG or HMSG. `total_bytes` includes the headers."""

    subject: bytes
    sid: bytes
    reply: bytes
    header_bytes: int
    total_bytes: int

    @property
    def following_bytes(self) -> int:
        """How many bytes after this line belong to the message, including its final CRLF."""
        return self.total_bytes + 2

    def to_message(self, following: bytes) -> Message:
        subject, reply = self.subject.decode(errors="surrogateescape"), self.reply.decode(errors="surrogateescape")
        return Message(subject, reply, following[: self.header_bytes], following[self.header_bytes : self.total_bytes])


def split_line(line: bytes) -> list[bytes]:
    """Split a control line at its spaces. A subject may contain other characters that `bytes.split` splits at."""
    return [word for word in line.rstrip(b"\r\n").split(b" ") if word]


def parse_message_line(operation: bytes, arguments: Sequence[bytes]) -> MessageLine:
    """Parse the arguments of MSG or HMSG. Raise ValueError if they are malformed."""
    match operation, arguments:
        case b"MSG", [subject, sid, *reply, total] if len(reply) <= 1:
            line = MessageLine(subject, sid, b"".join(reply), 0, int(total))
        case b"HMSG", [subject, sid, *reply, headers, total] if len(reply) <= 1:
            line = MessageLine(subject, sid, b"".join(reply), int(headers), int(total))
        case _:
            raise ValueError(f"a message line has {len(arguments)} arguments")
    if not 0 <= line.header_bytes <= line.total_bytes:
        raise ValueError("a message line has invalid sizes")
    return line


class Delivered(NamedTuple):
    """A message for the subscription `sid`."""

    sid: bytes
    message: Message


class ControlLine(NamedTuple):
    """Any other operation. `line` is all of it, as it was sent."""

    operation: bytes
    line: bytes


class ServerParser:
    """Parses what a server sends to a client, in pieces of any size."""

    def __init__(self, *, line_bytes_max: int, message_bytes_max: float = math.inf) -> None:
        self._line_bytes_max = line_bytes_max
        self._message_bytes_max = message_bytes_max
        self._buffer = bytearray()
        self._searched_bytes = 0
        self._awaited: MessageLine | None = None
        """The message whose content is at the start of the buffer."""

    def feed(self, data: bytes) -> Iterator[Delivered | ControlLine]:
        """Yield the operations that `data` completes. Raise ValueError at a protocol error."""
        self._buffer += data
        while True:
            if (awaited := self._awaited) is not None:
                if len(self._buffer) < awaited.following_bytes:
                    return
                self._awaited = None
                yield Delivered(awaited.sid, awaited.to_message(self._take(awaited.following_bytes)))
            if not (line := self._take_line()):
                return
            operation, *arguments = split_line(line)
            if operation not in _MESSAGE_OPERATIONS:
                yield ControlLine(operation, line)
                continue
            self._awaited = parse_message_line(operation, arguments)
            if self._awaited.total_bytes > self._message_bytes_max:
                raise ValueError(f"a message exceeds {self._message_bytes_max} bytes")

    def feed_all(self, data: bytes, on_item: Callable[[Delivered | ControlLine], None]) -> None:
        """Like `feed`, but a message that lies whole in `data` is parsed in place, which takes half the time."""
        at = 0
        while not self._buffer and self._awaited is None and (line := _USUAL_LINE.match(data, at)):
            subject, sid, reply, header_bytes, total_bytes = line.groups(b"")[:5] if line[1] else line.groups(b"")[5:]
            start = line.end()
            payload_start = start + int(header_bytes or 0)
            end = start + int(total_bytes)
            if not payload_start <= end <= len(data) - 2 or end - start > self._message_bytes_max:
                break
            message = Message(
                subject.decode("utf-8", "surrogateescape"),
                reply.decode("utf-8", "surrogateescape"),
                data[start:payload_start],
                data[payload_start:end],
            )
            on_item(Delivered(sid, message))
            at = end + 2
            if at == len(data):
                return
        for item in self.feed(data[at:]):
            on_item(item)

    def _take_line(self) -> bytes:
        end = self._buffer.find(b"\n", self._searched_bytes)
        if end >= 0:
            self._searched_bytes = 0
            return self._take(end + 1)
        self._searched_bytes = len(self._buffer)
        if self._searched_bytes > self._line_bytes_max:
            raise ValueError(f"control line exceeds {self._line_bytes_max} bytes")
        return b""

    def _take(self, count: int) -> bytes:
        taken = bytes(self._buffer[:count])
        del self._buffer[:count]
        return taken


def encode_publish(subject: str, payload: bytes, *, reply: str = "", headers: bytes = b"") -> bytes:
    """Encode PUB, or HPUB if there are headers. Raise LineError if a subject would break the line."""
    size = len(headers) + len(payload)
    if headers:
        line = encode_operation("HPUB", subject, reply, len(headers), size)
    else:
        line = encode_operation("PUB", subject, reply, size)
    return b"".join((line, headers, payload, b"\r\n"))
