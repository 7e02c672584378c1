"""Schema of `fleet { streams }` and `fleet { buckets }`.

This only translates a declaration into the JSON of the JetStream API. The JetStream role knows and checks the fields.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Final

from natsfleet.shared.config.declared_json import BUCKET_PREFIX, DOMAIN_PLACEHOLDER, DURATION_FIELDS
from natsfleet.shared.config.options.declarations import DeclaredField, StreamDeclaration
from natsfleet.shared.config.schema.placeholders import check_placeholders
from natsfleet.shared.config.schema.rules import Entry, by_lower_case_key, expect_map, string
from natsfleet.shared.config.syntax.values import Date
from natsfleet.shared.wire.go_json.fields import JsonObject
from natsfleet.shared.wire.json_text import encode_json
from natsfleet.shared.wire.quote import quote
from natsfleet.shared.wire.typed_values import InvalidValueError, parse_choice, parse_duration, parse_list, parse_size

HISTORY_MAX: Final = 64
"""The number of revisions per key that clients support."""
_BUCKET_NAME: Final = re.compile(r"[\w-]+", re.ASCII)
_BUCKET_ALIASES: Final = {"history": "max_msgs_per_subject", "ttl": "max_age", "max_value_size": "max_msg_size"}
_SIZES: Final = ("max_bytes", "max_msg_size", "max_value_size")
_LISTS: Final = ("subjects", "tags")
_CHOICES: Final = {
    "retention": ("limits", "interest", "workqueue"),
    "storage": ("file", "memory"),
    "discard": ("old", "new"),
    "compression": ("none", "s2"),
    "persist_mode": ("default", "async"),
}


def parse_streams(entry: Entry) -> tuple[StreamDeclaration, ...]:
    return _declarations(entry, are_buckets=False)


def parse_buckets(entry: Entry) -> tuple[StreamDeclaration, ...]:
    return _declarations(entry, are_buckets=True)


def _declarations(entry: Entry, *, are_buckets: bool) -> tuple[StreamDeclaration, ...]:
    """Convert a map from names to fields."""
    declarations = list[StreamDeclaration]()
    for each in list_declared(entry):
        with entry.context.diagnostics.collecting():
            declarations.append(parse_declaration(each, is_bucket=are_buckets, placeholders=[DOMAIN_PLACEHOLDER]))
    return tuple(declarations)


def list_declared(entry: Entry) -> list[Entry]:
    """Return the entries of a map of names. One that is `false` withdraws the entry of an earlier file."""
    entries = expect_map(entry.value, f"Expected {entry.key} to be a map of names").items()
    return [Entry(key, each, entry.context) for key, each in entries if not each.referenced and each.data is not False]


def parse_declaration(entry: Entry, *, is_bucket: bool, placeholders: Sequence[str]) -> StreamDeclaration:
    """Convert one declaration, whose name is the key of the entry. Its fields may have the `placeholders`."""
    expect_map(entry.value, f"Expected the declaration of {quote(entry.key)} to be a map")
    entries = _list_entries(entry)
    name = string(entries.pop("name")) if "name" in entries else entry.key
    account = string(entries.pop("account")) if "account" in entries else ""
    confirm = entries.pop("confirm", None)
    check_placeholders(entry, name, known=[each for each in placeholders if each != DOMAIN_PLACEHOLDER])
    if is_bucket and not _BUCKET_NAME.fullmatch(name):
        raise entry.error(f"a bucket's name may have only letters, digits, - and _, got {quote(name)}")
    fields = _parse_fields(entries, bucket=name if is_bucket else "", placeholders=placeholders)
    confirmed = dict[str, DeclaredField]()
    if confirm is not None and confirm.value.data is not False:
        expect_map(confirm.value, "Expected confirm to be a map that repeats fields with their values, or false")
        confirmed = _parse_fields(_list_entries(confirm), bucket=name if is_bucket else "", placeholders=placeholders)
        _check_confirmed(confirm, confirmed, fields)
    return StreamDeclaration(
        account=account,
        name=BUCKET_PREFIX + name if is_bucket else name,
        is_bucket=is_bucket,
        fields=tuple(fields.values()),
        origin=str(entry.value.at),
        confirmed=tuple(sorted(confirmed)),
    )


def _parse_fields(
    entries: Mapping[str, Entry], *, bucket: str, placeholders: Sequence[str]
) -> dict[str, DeclaredField]:
    """`bucket` is the name of the bucket, or empty for a stream."""
    fields = dict[str, DeclaredField]()
    for key, each in entries.items():
        with each.context.diagnostics.collecting():
            field = _BUCKET_ALIASES.get(key, key) if bucket else key
            if field in fields:
                raise each.error(f"{key} sets {field}, which is already set at {fields[field].origin}")
            value = _bucket_value(each, field=field, bucket=bucket) if bucket else _to_json(each)
            check_placeholders(each, value, field=field, known=placeholders)
            fields[field] = DeclaredField(name=field, json=encode_json(value), origin=str(each.value.at))
    return fields


def _check_confirmed(
    confirm: Entry, confirmed: Mapping[str, DeclaredField], fields: Mapping[str, DeclaredField]
) -> None:
    """A confirmation repeats the value, so that one which stays in the file does not stand for a later change."""
    for name, each in confirmed.items():
        if name not in fields or fields[name].json != each.json:
            raise confirm.error(
                f"confirm has a {name} that the declaration does not have; repeat its value, or remove it"
            )


def _list_entries(block: Entry) -> dict[str, Entry]:
    return {key: Entry(key, value, block.context) for key, value in by_lower_case_key(block).items()}


def _to_json(entry: Entry) -> object:
    data = entry.value.data
    if isinstance(data, str):
        return _parse_text(entry, data)
    if entry.key in DURATION_FIELDS:
        return _check_bare_duration(entry)
    if entry.key in _LISTS and isinstance(data, list):
        return [_to_json(Entry("", element, entry.context)) for element in data]  # An item stays as it is written.
    if isinstance(data, list):
        return [_to_json(Entry(entry.key, element, entry.context)) for element in data]
    if not isinstance(data, dict):
        return data.text if isinstance(data, Date) else data
    if entry.key == "metadata":
        return {key: _metadata_value(Entry(key, value, entry.context)) for key, value in data.items()}
    return _source(entry) if entry.key in ("mirror", "sources") else _to_object(entry)


def _metadata_value(entry: Entry) -> str:
    if not isinstance(text := entry.value.data, str):
        raise entry.error(f"the metadata key {quote(entry.key)} must have a text in quotes")
    return text


def _to_object(block: Entry) -> JsonObject:
    return {key: _to_json(each) for key, each in _list_entries(block).items()}


def _parse_text(entry: Entry, text: str) -> object:
    """Read a text as the console's forms do."""
    try:
        if entry.key in DURATION_FIELDS:
            return parse_duration(text)
        if entry.key in _SIZES:
            return parse_size(text)
        if entry.key in _LISTS:
            return parse_list(text)
        if entry.key in _CHOICES and text:
            return parse_choice(text, _CHOICES[entry.key])
    except InvalidValueError as error:
        raise entry.error(f"{entry.key}: {error}") from None
    return text


def _check_bare_duration(entry: Entry) -> int:
    """A number is refused, because the API would mean nanoseconds, other options seconds, and `30m` is 30 million."""
    data = entry.value.data
    if type(data) is not int or data != 0:
        raise entry.error(f'{entry.key} must be a duration in quotes, such as "30m" or "7d"')
    return 0


def _source(entry: Entry) -> JsonObject:
    """As in the client libraries, `domain` stands for that domain's API prefix."""
    source = _to_object(entry)
    if (domain := source.pop("domain", None)) is None:
        return source
    if "external" in source or not isinstance(domain, str):
        raise entry.error("domain must be the name of a JetStream domain, and cannot be combined with external")
    return source | {"external": {"api": f"$JS.{domain}.API"}}


def _bucket_value(entry: Entry, *, field: str, bucket: str) -> object:
    value = _to_json(entry)
    if field == "subjects":
        raise entry.error("a bucket has no subjects option, because its name decides them")
    if field == "max_msgs_per_subject" and not (isinstance(value, int) and 1 <= value <= HISTORY_MAX):
        raise entry.error(f"{entry.key} must be 1 to {HISTORY_MAX}")
    if field == "mirror" and isinstance(value, dict):
        return _name_origin(value)
    if field == "sources" and isinstance(value, list):
        return [_rename_keys(_name_origin(each), bucket) if isinstance(each, dict) else each for each in value]
    return value


def _name_origin(source: JsonObject) -> JsonObject:
    """The origin of a bucket is a bucket too, and may be named with or without its stream's prefix."""
    name = source.get("name")
    return source | {"name": BUCKET_PREFIX + name.removeprefix(BUCKET_PREFIX)} if isinstance(name, str) else source


def _rename_keys(source: JsonObject, bucket: str) -> JsonObject:
    """Move the keys of another bucket to this one's subjects, unless the source has transforms of its own."""
    origin = str(source.get("name", "")).removeprefix(BUCKET_PREFIX)
    if origin == bucket:
        return source
    return {"subject_transforms": [{"src": f"$KV.{origin}.>", "dest": f"$KV.{bucket}.>"}]} | source
