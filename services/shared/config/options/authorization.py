"""Who may connect, and through whom: the `authorization` block, users wherever they stand, and proxies."""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec import Struct

from services.shared.telemetry.redaction import repr_without

if TYPE_CHECKING:
    from services.shared.identity.permissions import Permissions


class UserOptions(Struct, frozen=True, kw_only=True):
    """One user: either `user` with `password`, or `nkey`. `permissions` already has the defaults filled in."""

    user: str = ""
    password: str = ""
    nkey: str = ""
    permissions: Permissions | None = None
    connection_types: tuple[str, ...] = ()
    proxy_required: bool = False

    __repr__ = repr_without("password")


class AuthorizationOptions(Struct, frozen=True, kw_only=True):
    """The `authorization` block: a single user, a token, or a list of users (they exclude each other).

    `defined` tells an empty block from no block: the former keeps the server from inventing a user (security 1.8).
    """

    defined: bool = False
    user: str = ""
    password: str = ""
    token: str = ""
    timeout_ns: int | None = None
    users: tuple[UserOptions, ...] = ()
    permissions: Permissions | None = None
    proxy_required: bool = False

    __repr__ = repr_without("password", "token")


class ProxiesOptions(Struct, frozen=True, kw_only=True):
    """The `proxies` block. `trusted` are public nkeys: who signs with one of them may stand before clients."""

    trusted: tuple[str, ...] = ()
