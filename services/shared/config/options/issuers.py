"""Options for the identity providers whose tokens log in: `fleet { issuers }`."""

from __future__ import annotations

import re
from typing import Final, TypeAlias

from msgspec import Struct

from services.shared.config.units import SECOND
from services.shared.identity.permissions import Permissions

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

    conditions: tuple[ClaimCondition, ...] = ()
    account: str = ""
    permissions: Permissions | None = None
    connection_types: tuple[str, ...] = ()


class KeySource(Struct, frozen=True, kw_only=True):
    """Where an issuer's keys come from. Without `file` and `url`, its discovery document names their address."""

    file: str = ""
    url: str = ""
    ca_file: str = ""
    bearer_token_file: str = ""
    refresh_ns: int = 300 * SECOND


class IssuerOptions(Struct, frozen=True, kw_only=True):
    """One identity provider. `url` is the `iss` claim of its tokens, and `token_type` their `typ` header if it is set.

    If `keys` has a file or an address, `url` is only a name.
    """

    url: str = ""
    audiences: tuple[str, ...] = ()
    user_claim: ClaimPath = ("sub",)
    token_type: str = ""
    keys: KeySource = KeySource()
    rules: tuple[IssuerRule, ...] = ()
