"""The configuration digest, which is independent of formatting.

It is the SHA-256 of the parsed map in Go's JSON encoding: sorted keys, no spaces, `< > &` escaped, and a trailing
newline.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec

from natsfleet.shared.config.syntax.values import ConfigMap, Data, Date

if TYPE_CHECKING:
    from collections.abc import Callable


def config_digest(config: ConfigMap) -> str:
    """Return `sha256:` followed by 64 hex digits."""
    from hashlib import sha256  # Imported lazily because it loads OpenSSL.

    try:
        encoded = encode_unicode(config)
    except UnicodeEncodeError:
        encoded = encode_any(config)
    return f"sha256:{sha256(encoded).hexdigest()}"


def encode_unicode(config: ConfigMap) -> bytes:
    """Like `encode_any`, but several times faster. Raise UnicodeEncodeError if a string is not valid UTF-8."""
    encoded = msgspec.json.encode(_without_positions(config), order="sorted")
    for char in _HTML_UNSAFE:
        encoded = encoded.replace(char.encode(), _ESCAPES[ord(char)].encode())
    return encoded + b"\n"


def _without_positions(data: Data) -> object:
    if isinstance(data, dict):
        entries = {}
        for key, value in data.items():
            entries[key] = inner if isinstance(inner := value.data, str) else _without_positions(inner)
        return entries
    if isinstance(data, list):
        return [inner if isinstance(inner := value.data, str) else _without_positions(inner) for value in data]
    if isinstance(data, float):
        return msgspec.Raw(_go_float(data))
    return data.text if isinstance(data, Date) else data


def encode_any(config: ConfigMap) -> bytes:
    """Return the text from which the digest is made."""
    parts: list[str] = []
    _encode(config, parts.append)
    return "".join((*parts, "\n")).encode()


def _encode(data: Data, emit: Callable[[str], None]) -> None:
    match data:
        case bool():
            emit("true" if data else "false")
        case int():
            emit(str(data))
        case float():
            emit(_go_float(data))
        case str():
            emit(_go_string(data))
        case list():
            separator = "["
            for element in data:
                emit(separator)
                _encode(element.data, emit)
                separator = ","
            emit("]" if data else "[]")
        case dict():
            separator = "{"
            for key in sorted(data, key=_bytes):
                emit(separator)
                emit(_go_string(key))
                emit(":")
                _encode(data[key].data, emit)
                separator = ","
            emit("}" if data else "{}")
        case Date():
            emit(f'"{data.text}"')


def _bytes(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")


def _go_string(text: str) -> str:
    if text.isascii() and text.isprintable() and _SPECIAL.isdisjoint(text):
        return f'"{text}"'
    return f'"{text.translate(_ESCAPES)}"'


def _escapes() -> dict[int, str]:
    escapes = {code: f"\\u{code:04x}" for code in (*range(0x20), *map(ord, _HTML_UNSAFE))}
    # Invalid UTF-8 bytes become the replacement character.
    escapes |= dict.fromkeys(range(0xDC80, 0xDD00), "\ufffd")
    return escapes | {ord(char): short for char, short in _SHORT.items()}


_HTML_UNSAFE: Final = "<>&\u2028\u2029"
_SHORT: Final = {'"': '\\"', "\\": "\\\\", "\b": "\\b", "\f": "\\f", "\n": "\\n", "\r": "\\r", "\t": "\\t"}
_SPECIAL: Final = frozenset('"\\<>&')
_ESCAPES: Final = _escapes()


def _go_float(value: float) -> str:
    """Format a float in its shortest form, using an exponent below 1e-6 and from 1e21 up."""
    if value and not 1e-6 <= abs(value) < 1e21:
        return repr(value).replace("e-0", "e-")
    from decimal import Decimal  # Imported lazily because few files have a float.

    return f"{Decimal(repr(value)).normalize():f}"
