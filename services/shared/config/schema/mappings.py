"""Schema of top-level and per-account subject mappings."""

from __future__ import annotations

import re
from typing import Final

from natsfleet.shared.config.account_hashes import AccountHashError, AccountNames, expand_hashes
from natsfleet.shared.config.errors import OptionError
from natsfleet.shared.config.nested_fields import apply_fields
from natsfleet.shared.config.options.accounts import MappingDestination, SubjectMapping
from natsfleet.shared.config.schema.rules import (
    Entry,
    SchemaContext,
    as_map,
    format_value,
    read_block,
    string,
    table,
    unknown_field_in,
)
from natsfleet.shared.config.syntax.values import Value
from natsfleet.shared.subjects.tokens import is_valid_subject
from natsfleet.shared.subjects.transform import WEIGHT_MAX, find_mapping_error, find_transform_error
from natsfleet.shared.wire.quote import quote

_WEIGHT = re.compile(r"[+-]?[0-9]{1,18}")


def parse_mappings(entry: Entry) -> tuple[SubjectMapping, ...]:
    """Parse a `mappings` block. A source maps to one destination or to several weighted ones."""
    parsed: list[SubjectMapping] = []
    for key, value in as_map(entry.value).items():
        with entry.context.diagnostics.collecting():
            source = _expand(key, value, entry.context)
            if not is_valid_subject(source):
                raise entry.error(f"Subject {quote(source)} is not a valid subject")
            parsed.append(_mapping(source, value, entry.context))
    return tuple(parsed)


def _expand(subject: str, value: Value, context: SchemaContext) -> str:
    try:
        return expand_hashes(subject, AccountNames(own=context.account))
    except AccountHashError as error:
        raise OptionError(f"Error adding mapping for {quote(subject)} : {error}", at=value.at) from None


def _mapping(source: str, value: Value, context: SchemaContext) -> SubjectMapping:
    match value.data:
        case str():
            destination = _expand(value.data, value, context)
            error = find_transform_error(source=source, destination=destination)
            if error is not None:
                raise OptionError(
                    f"Error adding mapping for {quote(source)} to {quote(value.data)} : {error}", at=value.at
                )
            return SubjectMapping(source=source, destinations=(MappingDestination(subject=destination),))
        case dict():
            elements = [value]
        case list():
            elements = value.data
        case _:
            raise OptionError("Expected an entry for the mapping destination", at=value.at)
    errors_before = context.diagnostics.error_count
    destinations = tuple(_destination(element, context) for element in elements)
    if context.diagnostics.error_count > errors_before:
        return SubjectMapping(source=source, destinations=())
    error = find_mapping_error(source=source, destinations=destinations)
    if error is not None:
        raise OptionError(f"Error adding mapping for {quote(source)} : {error}", at=value.at)
    return SubjectMapping(source=source, destinations=destinations)


def _destination(value: Value, context: SchemaContext) -> MappingDestination:
    if not isinstance(value.data, dict):
        raise OptionError("Expected an entry for the mapping destination", at=value.at)
    fields = read_block(value.data, _RULES, context, unknown=unknown_field_in("for mapping destination"))
    subject = fields.get("subject", "")
    if "weight" not in fields and "weight" not in {key.lower() for key in value.data}:
        raise OptionError(f"Missing weight for mapping destination {quote(str(subject))}", at=value.at)
    return apply_fields(MappingDestination(subject=""), fields)


def _subject(entry: Entry) -> str:
    return _expand(string(entry), entry.value, entry.context)


def _weight(entry: Entry) -> int:
    data = entry.value.data
    if isinstance(data, str):
        text = data.removesuffix("%")
        if not _WEIGHT.fullmatch(text):
            raise entry.error(f"Invalid weight {quote(text)} for mapping destination")
        weight = int(text)
    elif isinstance(data, int) and not isinstance(data, bool):
        weight = data
    else:
        raise entry.error(f"Unknown entry type for weight of {format_value(data)}")
    if not 0 <= weight <= WEIGHT_MAX:
        raise entry.error(f"Invalid weight {weight} for mapping destination")
    return weight


_RULES: Final = table(
    ("destination dest", "subject", _subject),
    ("weight", "weight", _weight),
    ("cluster", "cluster", string),
)
