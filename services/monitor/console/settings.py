"""The settings of streams, buckets and consumers that forms offer. A page shows them, and a request parses them."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final, Literal, NamedTuple, TypeAlias, TypeVar

from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.operations.names import check_filter
from natsfleet.shared.problems.formatting import format_bytes
from natsfleet.shared.subjects.tokens import is_valid_subject
from natsfleet.shared.wire.buckets import StreamKind, classify_config
from natsfleet.shared.wire.go_json.fields import JsonObject
from natsfleet.shared.wire.jetstream_values import TARGET_KEY
from natsfleet.shared.wire.plurals import counted
from natsfleet.shared.wire.times import SECOND_NS
from natsfleet.shared.wire.typed_values import (
    InvalidValueError,
    format_exact_duration,
    format_exact_size,
    parse_choice,
    parse_count,
    parse_duration,
    parse_list,
    parse_size,
    spell_duration,
)

T = TypeVar("T")

Kind: TypeAlias = StreamKind | Literal["consumer"]
DEAD_LETTER_STREAM: Final = "dead_letter_stream"
"""This setting is kept in the consumer's metadata."""
PAUSE_DAYS_MAX: Final = 36_500
_NO_LIMIT: Final = "no limit"


def parse_field(parse: Callable[[str], T], text: str) -> T:
    """Apply a parser of typed values. Raise CommandError."""
    try:
        return parse(text)
    except InvalidValueError as error:
        raise CommandError(str(error)) from None


def parse_pause(text: str) -> int:
    """Return the nanoseconds of a pause. Raise CommandError."""
    pause_ns = parse_field(parse_duration, text)
    if not SECOND_NS <= pause_ns <= PAUSE_DAYS_MAX * 86_400 * SECOND_NS:
        raise CommandError(f"a pause lasts from 1 second to {PAUSE_DAYS_MAX:,} days")
    return pause_ns


def parse_ttl(text: str) -> int | None:
    """Return the nanoseconds that a key lives, or None for `never`. Raise CommandError."""
    if text.lower() == "never":
        return None
    ttl_ns = parse_field(parse_duration, text)
    if not ttl_ns or ttl_ns % SECOND_NS:
        raise CommandError(f"{text!r} is not a time to live, which is at least 1s and has whole seconds")
    return ttl_ns


def check_one_filter(text: str) -> str:
    """Like `check_filter`, but raise CommandError for a text that other fields would read as several subjects."""
    if len(parse_field(parse_list, text)) > 1:
        raise CommandError(f"{text!r} is a list; give one at a time, which may have * or >")
    return check_filter(text)


def _parse_subjects(text: str) -> list[str]:
    subjects = parse_list(text)
    for subject in subjects:
        if subject.startswith(("[", '"', "'")):
            raise InvalidValueError("write the subjects without quotes and brackets")
        if not is_valid_subject(subject):
            raise InvalidValueError(f"{subject!r} is not a valid subject")
    return subjects


def _spell_size(size: int) -> str:
    exact = counted(size, "byte")
    return exact if size < 1024 else f"{format_bytes(size)}, or {exact}"


class _Number(NamedTuple):
    """`format` fills a field, and `spell` says what it means. `unlimited` is what an empty field stands for.

    `maximum` is set if the server's field takes less than the parser does.
    """

    parse: Callable[[str], int]
    format: Callable[[int], str]
    spell: Callable[[int], str]
    example: str
    unlimited: int
    maximum: int | None = None


_COUNT: Final = _Number(parse_count, str, "{:,}".format, "", -1)
_SIZE: Final = _Number(parse_size, format_exact_size, _spell_size, "10 GiB", -1)
_DURATION: Final = _Number(parse_duration, format_exact_duration, spell_duration, "12h or 7d", 0)
_DEFAULT_COUNT: Final = _COUNT._replace(unlimited=0)
_MESSAGE_SIZE: Final = _SIZE._replace(example="1 MiB", maximum=(1 << 31) - 1)


class Setting(NamedTuple):
    """A field of a configuration. It holds text, unless it has a `number` or `choices`, or `is_list` of subjects."""

    name: str
    label: str
    number: _Number | None = None
    choices: Sequence[str] = ()
    is_list: bool = False
    is_fixed: bool = False
    """It can be chosen only at creation."""
    empty: str = _NO_LIMIT
    can_be_lifted: bool = False
    """An empty field stands for a default limit, and -1 for none."""

    @property
    def hint(self) -> str:
        if self.number is None:
            return "separated by commas or spaces" if self.is_list else ""
        return f"{self.empty}; for example {self.number.example}" if self.number.example else self.empty

    def format(self, config: JsonObject) -> str:
        value = config.get(self.name)
        if self.name == DEAD_LETTER_STREAM:
            return read_letter_target(config)
        if self.name == "filter_subjects" and not value:
            return str(config.get("filter_subject") or "")
        if self.can_be_lifted and value == -1:
            return _NO_LIMIT
        if self.number is not None:
            return self.number.format(value) if isinstance(value, int) and value > 0 else ""
        return ", ".join(value or ()) if self.is_list else str(value or next(iter(self.choices), ""))

    def parse(self, text: str) -> int | str | list[str]:
        """Raise CommandError."""
        if self.number is not None:
            return self._parse_number(self.number, text)
        if self.choices:
            return parse_field(partial(parse_choice, choices=self.choices), text)
        return parse_field(_parse_subjects, text) if self.is_list else text

    def _parse_number(self, number: _Number, text: str) -> int:
        means_no_limit = text.lower() in ("-1", _NO_LIMIT)
        if means_no_limit and self.can_be_lifted:
            return -1
        if not text or (means_no_limit and self.empty == _NO_LIMIT):
            return number.unlimited
        value = parse_field(number.parse, text)
        if number.maximum is not None and value > number.maximum:
            raise CommandError(f"{text!r} is too large; the most is {number.spell(number.maximum)}")
        return value or number.unlimited

    def explain(self, text: str) -> str:
        """Return how a text is understood. Raise CommandError."""
        value = self.parse(text)
        if isinstance(value, list):
            return f"{counted(len(value), 'subject')}: {' and '.join(value)}" if value else "no subject"
        if self.can_be_lifted and value == -1:
            return _NO_LIMIT
        if isinstance(value, int) and self.number is not None:
            return self.number.spell(value) if value > 0 else self.empty
        return str(value)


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
        Setting("max_msg_size", "Largest message", _MESSAGE_SIZE),
        Setting("discard", "When full, discard", choices=("old", "new")),
        Setting("duplicate_window", "Duplicate window", _DURATION, empty="2m"),
    ),
    "keys": (
        _DESCRIPTION,
        Setting("max_msgs_per_subject", "Revisions per key", _COUNT._replace(unlimited=1), empty="1"),
        *(*_PLACEMENT, _MAX_AGE, _MAX_BYTES),
        Setting("max_msg_size", "Largest value", _MESSAGE_SIZE),
    ),
    "objects": (_DESCRIPTION, *_PLACEMENT, _MAX_AGE, _MAX_BYTES),
    "consumer": (
        _DESCRIPTION,
        Setting("filter_subjects", "Only these subjects", is_list=True),
        Setting("deliver_policy", "Start with", choices=("all", "new", "last", "last_per_subject"), is_fixed=True),
        Setting("ack_policy", "Acknowledgement", choices=("explicit", "all", "none"), is_fixed=True),
        Setting("ack_wait", "Wait for an ack", _DURATION, empty="30s"),
        Setting("max_deliver", "Maximum deliveries", _COUNT),
        Setting(DEAD_LETTER_STREAM, "Stream for dead letters"),
        Setting("max_ack_pending", "Maximum unacknowledged", _DEFAULT_COUNT, empty="1000", can_be_lifted=True),
        Setting("inactive_threshold", "Delete when inactive for", _DURATION, empty="never"),
    ),
}


def read_letter_target(config: JsonObject) -> str:
    """Return the stream that gets a consumer's dead letters, or an empty string."""
    metadata = config.get("metadata") or {}
    return str(metadata.get(TARGET_KEY, ""))


def display_name(config: JsonObject) -> str:
    """Return the name of a stream, or that of its bucket."""
    name = str(config["name"])
    return name if classify_config(config) == "stream" else name.partition("_")[2]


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
