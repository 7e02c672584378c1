"""The control line of a message that the router delivers to a role."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple


class MessageLine(NamedTuple):
    """`total_bytes` includes the headers."""

    subject: bytes
    reply: bytes
    header_bytes: int
    total_bytes: int


def split_line(line: bytes) -> list[bytes]:
    """Split a control line at its spaces. A subject may contain other characters that `bytes.split` splits at."""
    return [word for word in line.rstrip(b"\r\n").split(b" ") if word]


def parse_message_line(operation: bytes, arguments: Sequence[bytes]) -> MessageLine:
    """Parse the arguments of MSG or HMSG. Raise ValueError if they are malformed."""
    match operation, arguments:
        case b"MSG", [subject, _, *reply, total] if len(reply) <= 1:
            line = MessageLine(subject, b"".join(reply), 0, int(total))
        case b"HMSG", [subject, _, *reply, headers, total] if len(reply) <= 1:
            line = MessageLine(subject, b"".join(reply), int(headers), int(total))
        case _:
            raise ValueError(f"a message line has {len(arguments)} arguments")
    if not 0 <= line.header_bytes <= line.total_bytes:
        raise ValueError("a message line has invalid sizes")
    return line
