"""Maps the claims of a token to a rule, and fills the rule's permissions with them."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final
from urllib.parse import quote as percent_encode

from msgspec.structs import replace

from natsfleet.router.auth.directory import ConnectionType, parse_connection_types
from natsfleet.router.auth.issuers.tokens import (
    REPLACEMENT_CHARACTER,
    Claims,
    TokenError,
    as_list,
    find_claim,
    names_only_its_client,
    show,
)
from natsfleet.router.auth.user_template import expand_lists
from natsfleet.shared.config.options.issuers import (
    PLACEHOLDER,
    ClaimCondition,
    IssuerOptions,
    IssuerRule,
    format_claim_path,
    parse_claim_path,
)
from natsfleet.shared.identity.errors import ClaimsError
from natsfleet.shared.identity.permissions import Permissions, SubjectPermission

_ALSO_LITERAL: Final = ":@=|"
"""These are common in user names, and have no meaning in a subject or an MQTT topic."""
_SCOPE_CLAIMS: Final = (("scope",), ("scp",))
"""Each is one text with spaces between its values (RFC 8693, section 4.2)."""
_ACCESS_TOKEN_CLAIMS: Final = (("token_use",), ("client_id",))


def find_rule(claims: Claims, issuer: IssuerOptions, connection_type: ConnectionType) -> IssuerRule:
    """Return the first rule that matches. Raise TokenError if none does, or if one refuses the token."""
    for rule in issuer.rules:
        if matches(rule, claims, connection_type):
            return rule
    raise TokenError(f"no rule of {issuer.url} matches the token; `natsfleet token` tells why")


def matches(rule: IssuerRule, claims: Claims, connection_type: ConnectionType) -> bool:
    """Return whether the rule decides this token. Raise TokenError if neither it nor a later rule may."""
    if not _allows(rule, connection_type):
        return False
    left_out = None
    for condition in rule.conditions:
        if _meets(condition, claims):
            continue
        if not _is_left_out(condition.path[0], claims):
            return False
        left_out = condition.path[0]
    if left_out is not None:
        raise TokenError(f"the provider has left the claim {left_out} out of the token, and a rule depends on it")
    # An access token lacks most claims of an ID token, so a rule that was written for those must not admit it.
    if names_only_its_client(claims) and not any(each.path in _ACCESS_TOKEN_CLAIMS for each in rule.conditions):
        raise TokenError("the token has no claim aud, so the rule that matches it must test token_use or client_id")
    return True


def explain_mismatch(rule: IssuerRule, claims: Claims, connection_type: ConnectionType) -> str:
    """Return why a rule does not match the token."""
    for condition in rule.conditions:
        if not _meets(condition, claims):
            found, wanted = show(find_claim(claims, condition.path)), " or ".join(map(show, condition.values))
            return f"the claim {format_claim_path(condition.path)} is {found}, and the rule needs {wanted}"
    return f"the rule is not for connections of type {connection_type.value}"


def _meets(condition: ClaimCondition, claims: Claims) -> bool:
    claim = find_claim(claims, condition.path)
    if condition.path in _SCOPE_CLAIMS and isinstance(claim, str):
        granted = set(claim.split(" "))
        return any(isinstance(value, str) and granted.issuperset(value.split(" ")) for value in condition.values)
    found = _list_roles(claim) if isinstance(claim, dict) else as_list(claim)
    # To Python, true equals 1.
    return any(each == value and type(each) is type(value) for value in condition.values for each in found)


def _list_roles(claim: dict[str, object]) -> list[object]:
    """Return the keys that grant a role. One with a value such as false or an empty list does not."""
    return [name for name, value in claim.items() if value and isinstance(value, dict | list | bool)]


def _is_left_out(name: str, claims: Claims) -> bool:
    """Return whether the provider keeps the claim elsewhere, as Entra ID does with too many groups."""
    if name == "groups" and claims.get("hasgroups") in (True, "true"):
        return True
    return find_claim(claims, ("_claim_names", name)) is not None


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
        path = parse_claim_path(placeholder[1])
        claim = find_claim(self._claims, path)
        if path in _SCOPE_CLAIMS and isinstance(claim, str):
            claim = claim.split(" ")
        found = [each for each in as_list(claim) if each not in ("", None)]
        texts = [str(each) for each in found if type(each) in (str, int)]
        if len(texts) < len(found) or any(REPLACEMENT_CHARACTER in text for text in texts):
            return ()  # Leaving out only some values would weaken a deny list.
        return list(map(encode_subject_token, texts))
