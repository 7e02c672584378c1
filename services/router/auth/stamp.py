"""Encodes the value of the `Natsfleet-Publisher` header, which is a URL query string.

The engine joins the account's part and the login's part. Both have only what this server has verified.
"""

from __future__ import annotations

from typing import Final
from urllib.parse import quote

from natsfleet.router.auth.directory import UserKind
from natsfleet.router.auth.result import Authorized

VIA_LEAFNODE: Final = b"&via=leafnode"
"""The message came through a leafnode connection, and any user in the stamp is that connection's login."""


def encode_account(name: str) -> bytes:
    return _encode_field("account", name).removeprefix(b"&")


def encode_login(authorized: Authorized) -> bytes:
    """Encode the user. The name that a client merely claims, as beside a token, is not one."""
    user = authorized.user
    if user is None or user.is_synthetic:
        return b""
    # The subject of an auth callout's JWT is a key that the server made up for this one connection.
    given = user.credentials.name if user.kind is UserKind.CALLOUT and user.credentials is not None else ""
    return _encode_field("user", given or user.name) + _encode_field("issuer", authorized.issuer)


def encode_site(name: str) -> bytes:
    return _encode_field("site", name)


def _encode_field(name: str, value: str) -> bytes:
    return f"&{name}={quote(value, safe='$@', errors='surrogatepass')}".encode() if value else b""
