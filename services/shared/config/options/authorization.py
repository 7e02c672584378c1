"""Options for users and their limits, and for the `authorization` and `proxies` blocks."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from msgspec import Struct

from services.shared.telemetry.redaction import repr_without

if TYPE_CHECKING:
    from services.shared.identity.permissions import Permissions


class Rates(Struct, frozen=True, kw_only=True):
    """How much an account or a user may publish, on all nodes together."""

    msgs_per_s: int = -1
    bytes_per_s: int = -1
    refuses: bool = False
    """Messages above any of a connection's rates are refused instead of delayed."""


class UserUsage(Struct, frozen=True, kw_only=True):
    """The limits on all connections of one user."""

    rates: Rates = Rates()
    max_connections: int = -1


NO_RATES: Final = Rates()
NO_USER_USAGE: Final = UserUsage()


class UserOptions(Struct, frozen=True, kw_only=True):
    """A user, identified by `user` and `password` or by `nkey`. Default permissions are already applied."""

    user: str = ""
    password: str = ""
    nkey: str = ""
    permissions: Permissions | None = None
    connection_types: tuple[str, ...] = ()
    proxy_required: bool = False
    usage: UserUsage = NO_USER_USAGE

    __repr__ = repr_without("password")


class CalloutOptions(Struct, frozen=True, kw_only=True):
    """The `auth_callout` block. The service runs in `account`, logs in as one of `auth_users` and signs with `issuer`.

    Requests are sealed for `xkey`, if set. Configured users outside a non-empty `allowed_accounts` are not delegated.
    """

    issuer: str = ""
    account: str = "$G"
    auth_users: tuple[str, ...] = ()
    xkey: str = ""
    allowed_accounts: tuple[str, ...] = ()


class AuthorizationOptions(Struct, frozen=True, kw_only=True):
    """The `authorization` block. A single user, a token and a user list are mutually exclusive.

    `defined` is True even for an empty block, which stops the server from creating an implicit no-auth user.
    """

    defined: bool = False
    user: str = ""
    password: str = ""
    token: str = ""
    timeout_ns: int | None = None
    users: tuple[UserOptions, ...] = ()
    permissions: Permissions | None = None
    proxy_required: bool = False
    callout: CalloutOptions | None = None

    __repr__ = repr_without("password", "token")


class ProxiesOptions(Struct, frozen=True, kw_only=True):
    """The `proxies` block. `trusted` lists the public nkeys of trusted proxies."""

    trusted: tuple[str, ...] = ()
