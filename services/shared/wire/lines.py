"""Text that goes into a header or a protocol line.

CR and LF end a line for some parser, and a zero byte ends the text for a client in C. A client or a peer that chose text
with one of them could add a header or a protocol operation in the server's name. The engine's counterpart is
`protocol/line_text.rs`.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from natsfleet.shared.wire.quote import quote

_BREAK: Final = re.compile(r"[\r\n\0]")
_SEPARATOR: Final = re.compile(r"[ \t\r\n\0]")
_ESCAPES: Final = str.maketrans({"\r": "%0D", "\n": "%0A", "\0": "%00"})
_ARGUMENT_ESCAPES: Final = _ESCAPES | str.maketrans({" ": "%20", "\t": "%09"})


class LineError(ValueError):
    """Text would break its line."""


def is_line_text(text: str) -> bool:
    """Return whether the text has no line break and no zero byte."""
    return not _BREAK.search(text)


def is_argument(text: str) -> bool:
    """Return whether the text stays one argument of a protocol line. An empty one is left out of the line."""
    return not _SEPARATOR.search(text)


def printable(text: str) -> str:
    """Replace the surrogate escapes of bytes that are not UTF-8, so that the text can go into JSON."""
    return text.encode(errors="surrogateescape").decode(errors="replace")


def escape(text: str) -> str:
    """Percent-encode line breaks and zero bytes. This is for text that cannot be refused, such as an error's."""
    return text.translate(_ESCAPES)


def escape_argument(text: str) -> str:
    """Percent-encode what `is_argument` refuses. Protocol lines between servers have an account's name in this form."""
    return text.translate(_ARGUMENT_ESCAPES)


def encode_line(text: str) -> bytes:
    """Return the text with a line end. Bytes that are not UTF-8 are surrogate escapes. Raise LineError."""
    if not is_line_text(text):
        raise LineError(f"{quote(text)} contains a line break or a zero byte")
    return text.encode(errors="surrogateescape") + b"\r\n"


def encode_operation(*arguments: str | int) -> bytes:
    """Return a protocol line, such as `SUB subject 1`, without the empty arguments. Raise LineError."""
    words = [str(argument) for argument in arguments if argument != ""]
    for word in words:
        if not is_argument(word):
            raise LineError(f"{quote(word)} contains whitespace or a zero byte")
    return encode_line(" ".join(words))


def encode_headers(fields: Mapping[str, str | int], *, status: str = "") -> bytes:
    """Return a header block. `status` is a code with its text, such as "404 No Messages". Raise LineError."""
    lines = [f"NATS/1.0 {status}" if status else "NATS/1.0"]
    lines.extend(f"{name}: {value}" for name, value in fields.items())
    return b"".join(map(encode_line, lines)) + b"\r\n"
