"""Schema of an account's `msg_trace` option."""

from __future__ import annotations

import re

from services.shared.config.nested_fields import apply_fields
from services.shared.config.options.accounts import AccountTrace
from services.shared.config.schema.rules import Entry, go_type, read_block, table
from services.shared.subjects.tokens import has_wildcard, is_valid_subject
from services.shared.wire.quote import quote


def parse_account_trace(entry: Entry) -> AccountTrace | None:
    """Parse a destination subject, or a map with `dest` and `sampling`."""
    data = entry.value.data
    if isinstance(data, str):
        return AccountTrace(destination=_destination(entry))
    if not isinstance(data, dict):
        raise entry.error(
            f"Expected account message trace {quote(entry.key)} to be a string or a map/struct, got {go_type(data)}"
        )

    def unknown(field: Entry) -> None:
        if not field.value.referenced:
            raise field.error(
                f"Unknown field {quote(field.key)} parsing account message trace map/struct {quote(entry.key)}"
            )

    rules = table(("dest", "destination", _destination), ("sampling", "sampling", _sampling))
    fields = read_block(data, rules, entry.context, unknown=unknown)
    if "destination" in fields:
        return apply_fields(AccountTrace(destination=""), fields)
    if fields and len(fields) == len(data):
        reason = "Trace destination sampling ignored since no destination was set"
        entry.context.diagnostics.warn_value(reason, at=entry.value.at)
    return None


def _destination(entry: Entry) -> str:
    data = entry.value.data
    if not isinstance(data, str):
        raise entry.error(f"Field {quote(entry.key)} should be a string, got {go_type(data)}")
    if not is_valid_subject(data) or has_wildcard(data):
        raise entry.error(f"Trace destination {quote(data)} is not valid")
    return data


def _sampling(entry: Entry) -> int:
    data = entry.value.data
    if isinstance(data, str):
        if not re.fullmatch(r"[+-]?[0-9]{1,18}%?", data):
            raise entry.error(f"Invalid trace destination sampling value {quote(data)}")
        data = int(data.removesuffix("%"))
    if not isinstance(data, int) or isinstance(data, bool):
        raise entry.error(
            f"Trace destination sampling field {quote(entry.key)} should be an integer or a percentage, "
            f"got {go_type(data)}"
        )
    if not 1 <= data <= 100:
        raise entry.error(f"Trace destination sampling value {data} is invalid, needs to be [1..100]")
    return data
