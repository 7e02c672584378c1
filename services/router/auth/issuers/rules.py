"""Maps the claims of a token to a rule, and fills the rule's permissions with them."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final
from urllib.parse import quote as percent_encode

from msgspec.structs import replace

from services.router.auth.directory import ConnectionType, parse_connection_types
from services.router.auth.issuers.tokens import REPLACEMENT_CHARACTER, Claims, TokenError, as_list, find_claim, show
from services.router.auth.user_template import expand_lists
from services.shared.config.options.issuers import (
    PLACEHOLDER,
    IssuerOptions,
    IssuerRule,
    format_claim_path,
    parse_claim_path,
)
from services.shared.identity.errors import ClaimsError
from services.shared.identity.permissions import Permissions, SubjectPermission

_ALSO_LITERAL: Final = ":@=|"
"""These are common in user names, and have no meaning in a subject or an MQTT topic."""


def find_rule(claims: Claims, issuer: IssuerOptions, connection_type: ConnectionType) -> IssuerRule:
    """Return the first rule that matches. Raise TokenError if none does."""
    for rule in issuer.rules:
        if _find_failed_condition(rule, claims) is None and _allows(rule, connection_type):
            return rule
    raise TokenError(f"no rule of {issuer.url} matches the token; `natsfleet token` tells why")


def explain_mismatch(rule: IssuerRule, claims: Claims, connection_type: ConnectionType) -> str:
    """Return why a rule does not match, or an empty string if it does."""
    if (at := _find_failed_condition(rule, claims)) is not None:
        path, wanted = rule.conditions[at].path, " or ".join(map(show, rule.conditions[at].values))
        return f"the claim {format_claim_path(path)} is {show(find_claim(claims, path))}, and the rule needs {wanted}"
    return "" if _allows(rule, connection_type) else f"the rule is not for connections of type {connection_type.value}"


def _find_failed_condition(rule: IssuerRule, claims: Claims) -> int | None:
    for at, condition in enumerate(rule.conditions):
        found = as_list(find_claim(claims, condition.path))
        # To Python, true equals 1.
        if not any(each == value and type(each) is type(value) for value in condition.values for each in found):
            return at
    return None


def _allows(rule: IssuerRule, connection_type: ConnectionType) -> bool:
    return not rule.connection_types or connection_type in parse_connection_types(rule.connection_types)


def fill_permissions(template: Permissions | None, claims: Claims) -> Permissions | None:
    """Substitute the claims. Raise TokenError if a deny list names a missing one, or if a list gets too long."""
    if template is None:
        return None
    values = _ClaimValues(claims)

    def fill(side: SubjectPermission | None) -> SubjectPermission | None:
        if side is None:
            return None
        allow, deny = expand_lists(side.allow or (), side.deny, values)
        return SubjectPermission(allow=None if side.allow is None else tuple(allow), deny=tuple(deny))

    try:
        return replace(template, publish=fill(template.publish), subscribe=fill(template.subscribe))
    except ClaimsError as error:
        raise TokenError(str(error)) from None


def encode_subject_token(value: str) -> str:
    """Return one literal token of a subject. Different values give different tokens."""
    return percent_encode(value, safe=_ALSO_LITERAL).replace(".", "%2E")


class _ClaimValues:
    """Implements `TemplateValues`. A claim that is a list has several values."""

    syntax = PLACEHOLDER
    origin = "the token"
    noun = "claim"

    def __init__(self, claims: Claims) -> None:
        self._claims = claims

    def evaluate(self, placeholder: re.Match[str]) -> Sequence[str]:
        claim = find_claim(self._claims, parse_claim_path(placeholder[1]))
        found = [each for each in as_list(claim) if each not in ("", None)]
        texts = [str(each) for each in found if type(each) in (str, int)]
        if len(texts) < len(found) or any(REPLACEMENT_CHARACTER in text for text in texts):
            return ()  # Leaving out only some values would weaken a deny list.
        return list(map(encode_subject_token, texts))
