"""Schema of publish, subscribe and response permissions."""

from __future__ import annotations

import re
from typing import Final

from natsfleet.shared.config.account_hashes import AccountHashError, AccountNames, expand_hashes
from natsfleet.shared.config.errors import OptionError
from natsfleet.shared.config.nested_fields import apply_fields
from natsfleet.shared.config.schema.rules import (
    Entry,
    format_value,
    go_type,
    integer,
    read_block,
    table,
    unknown_field_in,
    warn_replaced,
)
from natsfleet.shared.config.syntax.values import ConfigMap, Value
from natsfleet.shared.config.units import DurationError, parse_duration_ns
from natsfleet.shared.identity.permissions import (
    RESPONSES_EXPIRES_NS_DEFAULT,
    RESPONSES_MAX_DEFAULT,
    Permissions,
    ResponsePermission,
    SubjectPermission,
)
from natsfleet.shared.subjects.permission_entries import find_entry_error, split_entry
from natsfleet.shared.subjects.tokens import is_valid_subject
from natsfleet.shared.wire.quote import quote

SIMPLE_SUBJECT: Final = re.compile(r"(?:[^.> \t\n\r\f]+\.){0,15}[^. \t\n\r\f]+")
"""Matches most valid entries, and no invalid one."""
_UNRESTRICTED: Final = Permissions()


def parse_permissions(entry: Entry) -> Permissions:
    """Parse a `permissions` block. A missing or empty publish or subscribe block allows everything."""
    if not isinstance(entry.value.data, dict):
        raise entry.error(f"Expected permissions to be a map/struct, got {format_value(entry.value.data)}")
    fields = read_block(entry.value.data, _RULES, entry.context, unknown=_unknown)
    return apply_fields(_UNRESTRICTED, fields)


def parse_subjects(entry: Entry) -> tuple[str, ...]:
    """Parse a subject or a list of subjects."""
    return _subjects(entry.value, queues=False)


_unknown: Final = unknown_field_in("parsing permissions")


def _publish(entry: Entry) -> SubjectPermission | None:
    return _direction(entry, queues=False)


def _subscribe(entry: Entry) -> SubjectPermission | None:
    return _direction(entry, queues=True)


def _direction(entry: Entry, *, queues: bool) -> SubjectPermission | None:
    data = entry.value.data
    if not isinstance(data, dict):
        return SubjectPermission(allow=_subjects(entry.value, queues=queues))
    lists: dict[str, tuple[str, ...]] = {}
    origins: ConfigMap = {}
    for key, value in data.items():
        name = key.lower()
        if name not in ("allow", "deny"):
            if value.referenced:
                continue
            raise OptionError(
                f"Unknown field name {quote(key)} parsing subject permissions, only 'allow' or 'deny' are permitted",
                at=value.at,
            )
        if name in origins:
            warn_replaced(Entry(key, value, entry.context), origins[name])
        lists[name], origins[name] = _subjects(value, queues=queues), value
        if name == "deny":
            _refuse_account_hashes(lists[name], value)
    if not lists:
        return None
    return SubjectPermission(allow=lists.get("allow"), deny=lists.get("deny", ()))


def _refuse_account_hashes(denied: tuple[str, ...], value: Value) -> None:
    """The functions are not replaced in permissions, so such a rule would deny nothing."""
    for text in denied:
        try:
            expand_hashes(split_entry(text).subject, AccountNames())
        except AccountHashError as error:
            raise OptionError(f"Error in the deny rule {quote(text)}: {error}", at=value.at) from None


def _subjects(value: Value, *, queues: bool) -> tuple[str, ...]:
    """Parse one or more subjects. If `queues` is set, `subject queue` entries are also accepted."""
    if isinstance(value.data, str):
        return (_subject(value.data, value, queues=queues),)
    if isinstance(value.data, list):
        return tuple([_element(element, value, queues=queues) for element in value.data])
    raise OptionError(
        f"Expected subject permissions to be a subject, or array of subjects, got {go_type(value.data)}", at=value.at
    )


def _element(element: Value, array: Value, *, queues: bool) -> str:
    if not isinstance(element.data, str):
        raise OptionError("Subject in permissions array cannot be cast to string", at=element.at)
    return _subject(element.data, array, queues=queues)


def _subject(text: str, value: Value, *, queues: bool) -> str:
    if SIMPLE_SUBJECT.fullmatch(text):
        return text
    if queues and not is_valid_subject(text) and len(parts := text.split()) == 2:
        text = " ".join(parts)
    if (error := find_entry_error(text, queues=queues)) is not None:
        raise OptionError(error, at=value.at)
    return text


def _responses(entry: Entry) -> ResponsePermission | None:
    data = entry.value.data
    if isinstance(data, bool):
        return ResponsePermission() if data else None
    if not isinstance(data, dict):
        raise entry.error("error parsing response permissions, expected a boolean or a map")
    fields = read_block(data, _RESPONSE_RULES, entry.context, unknown=_unknown)
    return apply_fields(ResponsePermission(), fields)


def _max_msgs(entry: Entry) -> int:
    # As in nats-server, 0 selects the default.
    return integer(entry) or RESPONSES_MAX_DEFAULT


def _expires(entry: Entry) -> int:
    if not isinstance(entry.value.data, str):
        raise entry.error("error parsing expires, not a duration string")
    try:
        return parse_duration_ns(entry.value.data) or RESPONSES_EXPIRES_NS_DEFAULT
    except DurationError as error:
        raise entry.error(f"error parsing expires: {error}") from None


_RULES: Final = table(
    ("publish pub import", "publish", _publish),
    ("subscribe sub export", "subscribe", _subscribe),
    ("allow_responses publish_allow_responses", "responses", _responses),
)
_RESPONSE_RULES: Final = table(
    ("max max_msgs max_messages max_responses", "max_msgs", _max_msgs),
    ("expires expiration ttl", "expires_ns", _expires),
)
