"""The settings of streams, buckets and consumers that forms offer. A page shows them, and a request parses them."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from decimal import Decimal
from typing import Final, Literal, NamedTuple, TypeAlias

from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.config.errors import ParseError
from natsfleet.shared.config.units import HOUR, INT64_MAX, MILLISECOND, MINUTE, SECOND, parse_integer
from natsfleet.shared.wire.go_json.fields import JsonObject

_NUMBER: Final = r"([0-9]{1,20}(?:\.[0-9]{1,20})?)"
_SIZE_TEXT: Final = re.compile(rf"{_NUMBER}\s*(?:b|bytes?|([kmgt](?:i|b|ib)?))?", re.IGNORECASE)
_DURATION_PART: Final = re.compile(rf"{_NUMBER}\s*([a-z]+)\s*")
_SIZE_UNITS: Final = {"TiB": 1 << 40, "GiB": 1 << 30, "MiB": 1 << 20, "KiB": 1 << 10, "B": 1}
_DURATION_UNITS: Final = {"d": 24 * HOUR, "h": HOUR, "m": MINUTE, "s": SECOND, "ms": MILLISECOND, "ns": 1}
_DURATION_WORDS: Final = _DURATION_UNITS | {
    word + plural: size
    for word, size in (
        *(("w", 168 * HOUR), ("week", 168 * HOUR), ("day", 24 * HOUR), ("hour", HOUR)),
        *(("min", MINUTE), ("minute", MINUTE), ("sec", SECOND), ("second", SECOND)),
    )
    for plural in ("", "s")
}
Kind: TypeAlias = Literal["stream", "keys", "objects", "consumer"]


def _check_range(value: Decimal | int, text: str) -> int:
    if value > INT64_MAX or 0 < value < 1:
        raise CommandError(f"{text!r} is out of range")
    return int(value)


def parse_size(text: str) -> int:
    """As in a configuration file, GB and GiB are powers of 1024, and G is a power of 1000."""
    if (found := _SIZE_TEXT.fullmatch(text)) is None:
        raise CommandError(f"{text!r} is not a size such as 500 MiB or 1.5 GiB")
    try:
        return _check_range(Decimal(found[1]) * parse_integer(f"1{found[2] or ''}"), text)
    except ParseError as error:
        raise CommandError(str(error)) from None


def parse_duration(text: str) -> int:
    """Return nanoseconds."""
    parts = _DURATION_PART.findall(text.lower())
    is_valid = not _DURATION_PART.sub("", text.lower()) and all(unit in _DURATION_WORDS for _, unit in parts)
    if text != "0" and not (parts and is_valid):
        raise CommandError(f"{text!r} is not a duration such as 30s, 1h30m or 7d")
    return _check_range(sum(Decimal(number) * _DURATION_WORDS[unit] for number, unit in parts), text)


def parse_count(text: str) -> int:
    if not re.fullmatch(r"[0-9]{1,19}|[0-9]{1,3}([,_ ][0-9]{3}){1,6}", text):
        raise CommandError(f"{text!r} is not a whole number")
    return _check_range(int(re.sub("[,_ ]", "", text)), text)


def format_size(value: int) -> str:
    return next(f"{value // size} {unit}" for unit, size in _SIZE_UNITS.items() if value % size == 0)


def format_exact_duration(value_ns: int) -> str:
    return next(f"{value_ns // size}{unit}" for unit, size in _DURATION_UNITS.items() if value_ns % size == 0)


class _Number(NamedTuple):
    """`unlimited` is what an empty field stands for."""

    parse: Callable[[str], int]
    format: Callable[[int], str]
    example: str
    unlimited: int


_COUNT: Final = _Number(parse_count, str, "", -1)
_SIZE: Final = _Number(parse_size, format_size, "10 GiB", -1)
_DURATION: Final = _Number(parse_duration, format_exact_duration, "30s, 12h or 7d", 0)
_DEFAULT_COUNT: Final = _COUNT._replace(unlimited=0)


class Setting(NamedTuple):
    """A field of a configuration. It holds text, unless it has a `number`, `choices` or `is_list`."""

    name: str
    label: str
    number: _Number | None = None
    choices: Sequence[str] = ()
    is_list: bool = False
    is_fixed: bool = False
    """It can be chosen only at creation."""
    empty: str = "no limit"

    @property
    def hint(self) -> str:
        if self.number is None:
            return "separated by spaces" if self.is_list else ""
        return f"{self.empty}; for example {self.number.example}" if self.number.example else self.empty

    def format(self, config: JsonObject) -> str:
        value = config.get(self.name)
        if self.name == "filter_subjects" and not value:
            return str(config.get("filter_subject") or "")
        if self.number is not None:
            return self.number.format(value) if isinstance(value, int) and value > 0 else ""
        return " ".join(value or ()) if self.is_list else str(value or next(iter(self.choices), ""))

    def parse(self, text: str) -> int | str | list[str]:
        if self.number is not None:
            return (text and self.number.parse(text)) or self.number.unlimited
        if self.choices and text not in self.choices:
            raise CommandError(f"{text!r} is none of {', '.join(self.choices)}")
        return [each.removesuffix(",") for each in text.split()] if self.is_list else text


_DESCRIPTION: Final = Setting("description", "Description")
_PLACEMENT: Final = (
    Setting("storage", "Storage", choices=("file", "memory"), is_fixed=True),
    Setting("num_replicas", "Replicas", _DEFAULT_COUNT, empty="1"),
    Setting("compression", "Compression", choices=("none", "s2")),
)
_MAX_BYTES: Final = Setting("max_bytes", "Maximum size", _SIZE)
_MAX_AGE: Final = Setting("max_age", "Maximum age", _DURATION)

SETTINGS: Final[Mapping[Kind, Sequence[Setting]]] = {
    "stream": (
        Setting("subjects", "Subjects", is_list=True),
        _DESCRIPTION,
        Setting("retention", "Retention", choices=("limits", "interest", "workqueue"), is_fixed=True),
        *_PLACEMENT,
        *(_MAX_AGE, _MAX_BYTES),
        Setting("max_msgs", "Maximum messages", _COUNT),
        Setting("max_msgs_per_subject", "Maximum messages per subject", _COUNT),
        Setting("max_msg_size", "Largest message", _SIZE),
        Setting("discard", "When full, discard", choices=("old", "new")),
        Setting("duplicate_window", "Duplicate window", _DURATION, empty="2m"),
    ),
    "keys": (
        _DESCRIPTION,
        Setting("max_msgs_per_subject", "Revisions per key", _COUNT._replace(unlimited=1), empty="1"),
        *(*_PLACEMENT, _MAX_AGE, _MAX_BYTES),
        Setting("max_msg_size", "Largest value", _SIZE),
    ),
    "objects": (_DESCRIPTION, *_PLACEMENT, _MAX_AGE, _MAX_BYTES),
    "consumer": (
        _DESCRIPTION,
        Setting("filter_subjects", "Only these subjects", is_list=True),
        Setting("deliver_policy", "Start with", choices=("all", "new", "last", "last_per_subject"), is_fixed=True),
        Setting("ack_policy", "Acknowledgement", choices=("explicit", "all", "none"), is_fixed=True),
        Setting("ack_wait", "Wait for an ack", _DURATION, empty="30s"),
        Setting("max_deliver", "Maximum deliveries", _COUNT),
        Setting("max_ack_pending", "Maximum unacknowledged", _DEFAULT_COUNT, empty="1000"),
        Setting("inactive_threshold", "Delete when inactive for", _DURATION, empty="never"),
    ),
}


def kind_of(stream: str) -> Kind:
    return "keys" if stream.startswith("KV_") else "objects" if stream.startswith("OBJ_") else "stream"


def display_name(stream: str) -> str:
    return stream if kind_of(stream) == "stream" else stream.partition("_")[2]


def parse_settings(kind: Kind, texts: Mapping[str, str]) -> JsonObject:
    """Return the configuration fields for the given fields of a form. Raise CommandError."""
    settings, config = {each.name: each for each in SETTINGS[kind]}, JsonObject()
    for name, text in texts.items():
        if name not in settings:
            raise CommandError(f"the form has no setting {name!r}")
        try:
            config[name] = settings[name].parse(text.strip())
        except CommandError as error:
            raise CommandError(f"{settings[name].label}: {error}") from None
    return config
