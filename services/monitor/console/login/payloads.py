"""Shows bytes as text, and turns the text of a form back into the same bytes."""

from __future__ import annotations

import re
from base64 import b64encode
from contextlib import suppress
from typing import Final, Literal, NamedTuple, TypeAlias

import msgspec
from msgspec import Struct

from natsfleet.monitor.console.publishers import PUBLISHER_HEADER, Publisher, find_publisher
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.redrive.letters import StoredMessage, parse_letter
from natsfleet.shared.operations.publishing import encode_headers
from natsfleet.shared.wire.lines import printable as printable

PREVIEW_BYTES: Final = 4096

Encoding: TypeAlias = Literal["text", "crlf", "hex"]
"""A browser turns every line end of a form into LF. With `crlf`, each becomes CRLF again."""

_CONTROL_CHARACTERS: Final = re.compile(r"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f]")
_HEX_BYTES_PER_LINE: Final = 16


class Message(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A message. Its `payload` is text, or base64 if it `is_binary`. `dead_letter` says where it came from.

    `formatted` is set if the payload is JSON. `headers` lacks the one that names the `publisher`.
    """

    seq: int
    time: str
    subject: str
    headers: list[str]
    size: int
    payload: str
    formatted: str = ""
    is_binary: bool = False
    is_cut: bool = False
    dead_letter: str = ""
    key: str = ""
    is_deleted: bool = False
    reply: str = ""
    publisher: Publisher | None = None


class EditableText(NamedTuple):
    text: str
    encoding: Encoding


def describe(stored: StoredMessage, *, bytes_max: int = PREVIEW_BYTES, key: str = "") -> Message:
    text, letter = _as_text(stored.data), parse_letter(stored)
    publisher = find_publisher(stored)
    headers = [each for each in stored.headers if publisher is None or each.name != PUBLISHER_HEADER]
    is_cut = (len(stored.data) if text is None else len(text)) > bytes_max
    has_cut_headers = len(headers) > bytes_max or any(len(header.line) > bytes_max for header in headers)
    return Message(
        seq=stored.seq,
        time=stored.time.isoformat(),
        subject=printable(stored.subject),
        headers=[printable(header.line[:bytes_max]) for header in headers[:bytes_max]],
        size=len(stored.data),
        payload=b64encode(stored.data[:bytes_max]).decode() if text is None else text[:bytes_max],
        formatted="" if is_cut or text is None else _format_json(text),
        is_binary=text is None,
        is_cut=is_cut or has_cut_headers,
        dead_letter=printable(f"{letter.origin} > {letter.consumer}, {letter.reason}") if letter else "",
        key=key,
        publisher=publisher,
    )


def _as_text(data: bytes) -> str | None:
    with suppress(UnicodeDecodeError):
        return None if _CONTROL_CHARACTERS.search(text := data.decode()) else text
    return None


def _format_json(text: str) -> str:
    """Change only white space, so that a large number keeps its digits. Deep nesting would multiply the size."""
    with suppress(msgspec.DecodeError, RecursionError):
        if text.lstrip()[:1] in ("{", "[") and "[" * 64 not in text:
            return formatted if len(formatted := msgspec.json.format(text)) < 16 * len(text) else ""
    return ""


def to_editable(data: bytes) -> EditableText:
    """Return the most readable form that a text field keeps unchanged."""
    if (text := _as_text(data)) is not None:
        if "\r" not in text:
            return EditableText(text, "text")
        if text.count("\r") == text.count("\n") == text.count("\r\n"):
            return EditableText(text.replace("\r\n", "\n"), "crlf")
    lines = (data[at : at + _HEX_BYTES_PER_LINE].hex(" ") for at in range(0, len(data), _HEX_BYTES_PER_LINE))
    return EditableText("\n".join(lines), "hex")


def to_bytes(text: str, encoding: Encoding) -> bytes:
    """Raise CommandError for invalid hex."""
    if encoding != "hex":
        return (text.replace("\n", "\r\n") if encoding == "crlf" else text).encode()
    try:
        return bytes.fromhex(text)
    except ValueError:
        raise CommandError("in hex, each byte is two of the digits 0-9 and a-f, such as 0d 0a") from None


def parse_headers(text: str) -> bytes:
    """Return the header block for the lines of a form. Raise CommandError."""
    lines = [line for line in re.split(r"[\r\n]+", text) if line.strip()]
    for line in lines:
        name, colon, _ = line.partition(":")
        if not (name and colon and name.isascii() and name.isprintable() and " " not in name):
            raise CommandError("each header must be a line NAME: VALUE")
    return encode_headers(lines)
