"""Rate limits and connections per user from the tags of a JWT, such as `natsfleet:max-msgs-per-sec:1000`."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Final

from services.shared.config.errors import ParseError
from services.shared.config.nested_fields import Fields, apply_fields
from services.shared.config.options.accounts import AccountLimits
from services.shared.config.options.usage_limits import NO_USER_USAGE, UserUsage
from services.shared.config.units import parse_integer
from services.shared.identity.errors import ClaimsRuleError
from services.shared.wire.quote import quote

_NAMESPACE: Final = "natsfleet:"
_PREFIXES: Final = (f"{_NAMESPACE}max-", f"{_NAMESPACE}user-max-")
_MODE_PREFIX: Final = f"{_NAMESPACE}over-rate:"
_NUMBER: Final = re.compile(r"[0-9]{1,18}(?:[kmg](?:b|i|ib)?)?")
_RATE_FIELDS: Final = {"max-msgs-per-sec": "rates.msgs_per_s", "max-bytes-per-sec": "rates.bytes_per_s"}
_USER_FIELDS: Final = {**_RATE_FIELDS, "max-connections": "max_connections"}
_ACCOUNT_FIELDS: Final = _RATE_FIELDS | {f"user-{name}": f"per_user.{field}" for name, field in _USER_FIELDS.items()}


def with_tagged_limits(limits: AccountLimits, tags: Iterable[str]) -> AccountLimits:
    """Add the limits in an account's tags. Raise ClaimsRuleError for a malformed one."""
    return apply_fields(limits, _read_tags(tags, _ACCOUNT_FIELDS))


def tagged_user_usage(tags: Iterable[str]) -> UserUsage:
    """Return the limits in a user's tags. Raise ClaimsRuleError for a malformed one."""
    fields = _read_tags(tags, _USER_FIELDS)
    return apply_fields(NO_USER_USAGE, fields) if fields else NO_USER_USAGE


def _read_tags(tags: Iterable[str], known: Mapping[str, str]) -> Fields:
    fields: Fields = {}
    for tag in (tag for tag in map(str.lower, tags) if tag.startswith((*_PREFIXES, _MODE_PREFIX))):
        if tag.startswith(_MODE_PREFIX):
            if tag != f"{_MODE_PREFIX}refuse":
                raise ClaimsRuleError(f"tag {quote(tag)} must end in refuse; without the tag, a publisher waits")
            fields["rates.refuses"] = True
            continue
        name, _, text = tag.removeprefix(_NAMESPACE).partition(":")
        if name not in known:
            raise ClaimsRuleError(f"tag {quote(tag)} names an unknown limit, expected one of {', '.join(known)}")
        value, lowest = _parse_number(text), 0 if name.endswith("connections") else 1
        if value is None or value < lowest:
            raise ClaimsRuleError(
                f"tag {quote(tag)} must end in a whole number of at least {lowest}, such as 500 or 2k"
            )
        if fields.setdefault(known[name], value) != value:
            raise ClaimsRuleError(f"tag {quote(tag)} contradicts another {name} tag; remove one of them")
    return fields


def _parse_number(text: str) -> int | None:
    try:
        return parse_integer(text) if _NUMBER.fullmatch(text) else None
    except ParseError:
        return None
