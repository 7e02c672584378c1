"""Options for the identity providers whose tokens log in: `fleet { issuers }`."""

import re
from typing import Annotated, Final, TypeAlias

from msgspec import Struct

from natsfleet.shared.config.options.fields import Group, Option
from natsfleet.shared.config.units import SECOND
from natsfleet.shared.identity.permissions import Permissions

TOKEN_BYTES_MAX: Final = 16 << 10
CONTROL_LINE_BYTES: Final = TOKEN_BYTES_MAX + 4096
"""The default of `max_control_line` on a server with issuers, because the token is part of the CONNECT line."""
PLACEHOLDER: Final = re.compile(r"\{\{([^\s{}()]+)\}\}")
"""Stands for a claim in a subject."""

ClaimPath: TypeAlias = tuple[str, ...]
"""The names that lead to a claim, from the outermost."""


def parse_claim_path(text: str) -> ClaimPath:
    """Split at each `/`. As in a JSON pointer, `~1` is a slash within a name and `~0` is a tilde."""
    return tuple(name.replace("~1", "/").replace("~0", "~") for name in text.split("/"))


def format_claim_path(path: ClaimPath) -> str:
    return "/".join(name.replace("~", "~0").replace("/", "~1") for name in path)


class ClaimCondition(Struct, frozen=True):
    """The claim must be one of `values`, or have one among its elements, roles or scopes."""

    path: ClaimPath
    values: tuple[str | int | bool, ...]


class IssuerRule(Struct, frozen=True, kw_only=True):
    """What a token gets if it meets all `conditions`. The subjects in `permissions` may have placeholders."""

    conditions: Annotated[tuple[ClaimCondition, ...], Option("claims", "issuers.parse_claims")] = ()
    account: Annotated[str, Option("account", "issuers.parse_text")] = ""
    permissions: Annotated[Permissions | None, Option("permissions", "issuers.parse_rule_permissions")] = None
    connection_types: Annotated[tuple[str, ...], Option("allowed_connection_types", "issuers.parse_texts")] = ()


class KeySource(Struct, frozen=True, kw_only=True):
    """Where an issuer's keys come from. Without `file` and `url`, its discovery document names their address."""

    file: Annotated[str, Option("keys_file", "issuers.parse_text")] = ""
    url: Annotated[str, Option("keys_url", "issuers.parse_https_url")] = ""
    ca_file: Annotated[str, Option("ca_file", "issuers.parse_text")] = ""
    bearer_token_file: Annotated[str, Option("bearer_token_file", "issuers.parse_text")] = ""
    refresh_ns: Annotated[int, Option("keys_refresh", "issuers.parse_refresh")] = 300 * SECOND


class IssuerOptions(Struct, frozen=True, kw_only=True):
    """One identity provider. `url` is the `iss` claim of its tokens, and `token_type` their `typ` header if it is set.

    If `keys` has a file or an address, `url` is only a name.
    """

    url: Annotated[str, Option("issuer", "issuers.parse_issuer_name")] = ""
    audiences: Annotated[tuple[str, ...], Option("audience", "issuers.parse_texts")] = ()
    user_claim: Annotated[ClaimPath, Option("user_claim", "issuers.parse_user_claim")] = ("sub",)
    token_type: Annotated[str, Option("token_type", "issuers.parse_text")] = ""
    keys: Annotated[KeySource, Group()] = KeySource()
    rules: Annotated[tuple[IssuerRule, ...], Option("rules", "issuers.parse_rules")] = ()
