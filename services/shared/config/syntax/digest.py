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
    if value == 0:
        return "-0" if str(value).startswith("-") else "0"
    digits, exponent = _shortest(value)
    sign = "-" if value < 0 else ""
    point = len(digits) + exponent  # Position of the decimal point, relative to the first digit.
    if not -6 < point <= 21:
        mantissa = digits[0] + (f".{digits[1:]}" if len(digits) > 1 else "")
        power = point - 1
        return f"{sign}{mantissa}e{'-' if power < 0 else '+'}{abs(power)}"
    if point <= 0:
        return f"{sign}0.{'0' * -point}{digits}"
    if point >= len(digits):
        return f"{sign}{digits}{'0' * (point - len(digits))}"
    return f"{sign}{digits[:point]}.{digits[point:]}"


def _shortest(value: float) -> tuple[str, int]:
    """Return the significant digits of `value` and the decimal exponent of the last one."""
    mantissa, _, exponent = repr(abs(value)).partition("e")
    whole, _, fraction = mantissa.partition(".")
    power = int(exponent or "0") - len(fraction)
    digits = (whole + fraction).lstrip("0")
    stripped = digits.rstrip("0")
    return stripped, power + len(digits) - len(stripped)
