"""Reads the durations, sizes, counts and lists that people type into forms, commands and declarations.

A text that the `nats` CLI accepts has the same value here, or is refused. That is what the CLI reads in a way that its
writer can hardly mean: it drops the parts of a text that it does not know, and rounds days down to hours.

Standard library only, because `deploy/rolling-upgrade` runs without a build.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from fractions import Fraction
from typing import Final, NamedTuple

from natsfleet.shared.wire.plurals import counted
from natsfleet.shared.wire.times import SECOND_NS

VALUE_MAX: Final = 2**63 - 1
NUMBER_CHARS_MAX: Final = 200
"""The longest text of a duration, a size or a count."""


class InvalidValueError(ValueError):
    """The text says what is wrong with the value, and how to write it."""


class _TimeUnit(NamedTuple):
    """The case of `symbols` matters. That of the `name` and of the other `words` does not, and they may end in s."""

    name: str
    length_ns: int
    symbols: Sequence[str]
    words: Sequence[str] = ()


_DAY_NS: Final = 86_400 * SECOND_NS
_TIME_UNITS: Final = (
    _TimeUnit("year", 365 * _DAY_NS, ("y", "Y"), ("yr",)),
    _TimeUnit("month", 30 * _DAY_NS, ("M",), ("mo",)),
    _TimeUnit("week", 7 * _DAY_NS, ("w", "W")),
    _TimeUnit("day", _DAY_NS, ("d", "D")),
    _TimeUnit("hour", 3600 * SECOND_NS, ("h",), ("hr",)),
    _TimeUnit("minute", 60 * SECOND_NS, ("m",), ("min",)),
    _TimeUnit("second", SECOND_NS, ("s",), ("sec",)),
    _TimeUnit("millisecond", 1_000_000, ("ms",)),
    _TimeUnit("microsecond", 1000, ("us",)),
    _TimeUnit("nanosecond", 1, ("ns",)),
)
_SHOWN_TIME_UNITS: Final = tuple(unit for unit in _TIME_UNITS if unit.length_ns <= _DAY_NS)
"""Months and years are left out, because a calendar gives them other lengths."""
_EXACT_DAY_PARTS: Final = 8
"""The CLI keeps an eighth of a day or of a longer unit exactly, but not every finer fraction."""
_SIZE_UNITS: Final = {"TiB": 1 << 40, "GiB": 1 << 30, "MiB": 1 << 20, "KiB": 1 << 10, "B": 1}
_SIZE_DECIMALS_MAX: Final = 3

_NUMBER: Final = r"(?P<number>[0-9]+(?:\.[0-9]*)?|\.[0-9]+)"
_DURATION_PART: Final = re.compile(rf"{_NUMBER}(?P<gap> *)(?P<unit>[a-zA-Z]+) *")
_SIZE: Final = re.compile(rf"{_NUMBER} *(?:b|bytes?|(?P<prefix>[kmgt])i?b?)?", re.IGNORECASE | re.ASCII)
_COUNT: Final = re.compile(r"[0-9]+|[1-9][0-9]{0,2}([,_ ][0-9]{3})+")
_LIST_SEPARATOR: Final = re.compile(r"[, \t\r\n]+")
_CHOICE_ALIASES: Final = {"work": "workqueue", "workq": "workqueue"}


def parse_duration(text: str, *, allows_bare_seconds: bool = False) -> int:
    """Return the nanoseconds of a text such as `90s`, `1h30m`, `6M` or `1 month`. Raise InvalidValueError."""
    rest = _trim(text)
    if re.fullmatch(_NUMBER, rest):
        if not allows_bare_seconds and Fraction(rest) != 0:
            raise InvalidValueError(f"{text!r} has no unit; write {rest}s, {rest}m, {rest}h or {rest}d")
        rest += "s"
    parts = list(_DURATION_PART.finditer(rest))
    if not parts or _DURATION_PART.sub("", rest):
        raise InvalidValueError(f"{text!r} is not a duration such as 30s, 1h30m, 7d or 1 month")
    if len({bool(part["gap"]) for part in parts}) > 1:
        raise InvalidValueError(f"{text!r} is ambiguous; put a space before every unit, or before none")
    total_ns = 0
    previous: _TimeUnit | None = None
    for part in parts:
        unit = _find_time_unit(part["unit"], text)
        if previous is not None and unit.length_ns >= previous.length_ns:
            raise InvalidValueError(
                f"{text!r} is ambiguous, because it has {unit.name}s after {previous.name}s; start with the largest unit"
            )
        total_ns += _measure_part(part, unit, text)
        previous = unit
    return _check_range(total_ns, text)


def _find_time_unit(written: str, text: str) -> _TimeUnit:
    word = written.lower().removesuffix("s")
    for unit in _TIME_UNITS:
        if written in unit.symbols or word == unit.name or word in unit.words:
            return unit
    raise InvalidValueError(f"{text!r} has the unknown unit {written!r}; use ms, s, m, h, d, w, M for months, or y")


def _measure_part(part: re.Match[str], unit: _TimeUnit, text: str) -> int:
    number = Fraction(part["number"])
    length_ns = number * unit.length_ns
    is_rounded_by_cli = unit.length_ns >= _DAY_NS and part["unit"] in unit.symbols
    if is_rounded_by_cli and _EXACT_DAY_PARTS % number.denominator:
        raise InvalidValueError(f"{text!r} has a fraction that the nats CLI may round; use a smaller unit")
    if length_ns.denominator != 1:
        raise InvalidValueError(f"{text!r} is not a whole number of nanoseconds")
    return int(length_ns)


def parse_size(text: str) -> int:
    """Return the bytes of a text such as `512`, `10k` or `1.5 GB`, in powers of 1024. Raise InvalidValueError."""
    found = _SIZE.fullmatch(_trim(text))
    if found is None:
        raise InvalidValueError(f"{text!r} is not a size such as 500 MiB or 1.5 GiB")
    unit = f"{found['prefix'].upper()}iB" if found["prefix"] else "B"
    size = Fraction(found["number"]) * _SIZE_UNITS[unit]
    if 0 < size < 1 or (unit == "B" and "." in text):
        raise InvalidValueError(f"{text!r} is not a whole number of bytes")
    return _check_range(int(size), text)


def parse_count(text: str) -> int:
    """Return a whole number, whose digits may be in groups of three. Raise InvalidValueError."""
    digits = _trim(text)
    if not _COUNT.fullmatch(digits):
        raise InvalidValueError(f"{text!r} is not a whole number")
    return _check_range(int(re.sub("[,_ ]", "", digits)), text)


def parse_list(text: str, *, allows_empty_items: bool = True) -> list[str]:
    """Return the items between commas and spaces, without the empty ones. Raise InvalidValueError."""
    items = [item for item in _LIST_SEPARATOR.split(text) if item]
    for item in items:
        if any(character.isspace() for character in item):
            raise InvalidValueError(f"{item!r} has an unusual space; separate the items with commas")
    if not allows_empty_items and not all(part.strip() for part in text.split(",")):
        raise InvalidValueError(f"{text!r} has an empty item")
    return items


def parse_choice(text: str, choices: Sequence[str]) -> str:
    """Return the choice that a text such as `WorkQueue` or `work queue` spells. Raise InvalidValueError."""
    wanted = _simplify(text)
    wanted = _CHOICE_ALIASES.get(wanted, wanted)
    for choice in choices:
        if _simplify(choice) == wanted:
            return choice
    raise InvalidValueError(f"{text!r} is none of {', '.join(choices)}")


def _simplify(word: str) -> str:
    return re.sub("[ _-]", "", word.lower())


def _trim(text: str) -> str:
    if len(text) > NUMBER_CHARS_MAX:
        raise InvalidValueError(f"the value has more than {NUMBER_CHARS_MAX} characters")
    return text.strip().removeprefix("+")


def _check_range(value: int, text: str) -> int:
    if value > VALUE_MAX:
        raise InvalidValueError(f"{text!r} is out of range")
    return value


def _split_duration(value_ns: int) -> list[tuple[int, _TimeUnit]]:
    parts = []
    for unit in _SHOWN_TIME_UNITS:
        count, value_ns = divmod(value_ns, unit.length_ns)
        if count:
            parts.append((count, unit))
    return parts


def format_exact_duration(value_ns: int) -> str:
    """Return a positive duration as it can be typed, such as `1h30m`."""
    return "".join(f"{count}{unit.symbols[0]}" for count, unit in _split_duration(value_ns))


def spell_duration(value_ns: int) -> str:
    """Return a positive duration exactly, such as `1 hour 30 minutes`."""
    return " ".join(counted(count, unit.name) for count, unit in _split_duration(value_ns))


def format_exact_size(size: int) -> str:
    """Return a positive size as a short text that is parsed to the same number, such as `1.1 GiB`."""
    fitting = [(unit, unit_bytes) for unit, unit_bytes in _SIZE_UNITS.items() if unit_bytes <= size]
    largest, largest_bytes = fitting[0]
    for decimals in range(_SIZE_DECIMALS_MAX + 1):
        number = f"{size / largest_bytes:.{decimals}f}"
        if int(Fraction(number) * largest_bytes) == size:
            return f"{number} {largest}"
    return next(f"{size // unit_bytes} {unit}" for unit, unit_bytes in fitting if size % unit_bytes == 0)
