"""The configuration digest, which is independent of formatting.

It is the SHA-256 of the parsed map in Go's JSON encoding: sorted keys, no spaces, `< > &` escaped, and a trailing
newline.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from services.shared.config.syntax.parser import ConfigMap, Data, Date

if TYPE_CHECKING:
    from collections.abc import Callable


def config_digest(config: ConfigMap) -> str:
    """Return `sha256:` followed by 64 hex digits."""
    from hashlib import sha256  # Imported lazily because it loads OpenSSL.

    parts: list[str] = []
    _encode(config, parts.append)
    text = "".join(parts) + "\n"
    return f"sha256:{sha256(text.encode('utf-8')).hexdigest()}"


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
    escapes = {code: f"\\u{code:04x}" for code in (*range(0x20), *map(ord, "<>&\u2028\u2029"))}
    # Invalid UTF-8 bytes become the replacement character.
    escapes |= dict.fromkeys(range(0xDC80, 0xDD00), "\ufffd")
    return escapes | {ord(char): short for char, short in _SHORT.items()}


_SHORT: Final = {'"': '\\"', "\\": "\\\\", "\b": "\\b", "\f": "\\f", "\n": "\\n", "\r": "\\r", "\t": "\\t"}
_SPECIAL: Final = frozenset('"\\<>&')
_ESCAPES: Final = _escapes()


def _go_float(value: float) -> str:
    """Format a float in its shortest form, using an exponent below 1e-6 and from 1e21 up."""
    if value and not 1e-6 <= abs(value) < 1e21:
        return repr(value).replace("e-0", "e-")
    from decimal import Decimal  # Imported lazily because few files have a float.

    return f"{Decimal(repr(value)).normalize():f}"
