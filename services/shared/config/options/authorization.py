"""Options for users and their limits, and for the `authorization` and `proxies` blocks."""

from typing import TYPE_CHECKING, Annotated, Final

from msgspec import Struct

from natsfleet.shared.config.options.fields import Derived, Group, Logged, Option, Reload, Restart
from natsfleet.shared.telemetry.redaction import repr_without

if TYPE_CHECKING:
    from natsfleet.shared.identity.permissions import Permissions


class Rates(Struct, frozen=True, kw_only=True):
    """How much an account or a user may publish, on all nodes together."""

    msgs_per_s: Annotated[int, Option("max_msgs_per_sec", "usage_limits.parse_rate")] = -1
    bytes_per_s: Annotated[int, Option("max_bytes_per_sec", "usage_limits.parse_rate")] = -1
    refuses: Annotated[bool, Option("over_rate", "usage_limits.parse_refuses")] = False
    """Messages above any of a connection's rates are refused instead of delayed."""


class UserUsage(Struct, frozen=True, kw_only=True):
    """The limits on all connections of one user."""

    rates: Annotated[Rates, Group()] = Rates()
    max_connections: Annotated[int, Option("max_connections max_conn", "usage_limits.parse_connections")] = -1


NO_RATES: Final = Rates()
NO_USER_USAGE: Final = UserUsage()


class UserOptions(Struct, frozen=True, kw_only=True):
    """A user, identified by `user` and `password` or by `nkey`. Default permissions are already applied."""

    user: Annotated[str, Option("user username", "string")] = ""
    password: Annotated[str, Option("password pass", "string")] = ""
    nkey: Annotated[str, Option("nkey", "string")] = ""
    permissions: Annotated[
        "Permissions | None", Option("permissions permission authorization", "permissions.parse_permissions")
    ] = None
    connection_types: Annotated[
        tuple[str, ...],
        Option("allowed_connection_types connection_types clients", "authorization.parse_connection_types"),
    ] = ()
    proxy_required: Annotated[bool, Option("proxy_required", "boolean")] = False
    usage: Annotated[UserUsage, Option("limits", "usage_limits.parse_user_usage")] = NO_USER_USAGE

    __repr__ = repr_without("password")


class CalloutOptions(Struct, frozen=True, kw_only=True):
    """The `auth_callout` block. The service runs in `account`, logs in as one of `auth_users` and signs with `issuer`.

    Requests are sealed for `xkey`, if set. Configured users outside a non-empty `allowed_accounts` are not delegated.
    """

    issuer: Annotated[str, Option("issuer", "authorization.parse_issuer")] = ""
    account: Annotated[str, Option("account acc", "string")] = "$G"
    auth_users: Annotated[tuple[str, ...], Option("auth_users users", "authorization.parse_names")] = ()
    xkey: Annotated[str, Option("xkey key", "authorization.parse_xkey")] = ""
    allowed_accounts: Annotated[tuple[str, ...], Option("allowed_accounts", "authorization.parse_names")] = ()


class AuthorizationOptions(Struct, frozen=True, kw_only=True):
    """The `authorization` block. A single user, a token and a user list are mutually exclusive.

    `defined` is True even for an empty block, which stops the server from creating an implicit no-auth user.
    """

    defined: Annotated[bool, Derived(Reload.SILENT)] = False
    user: Annotated[str, Option("user username", "string", Logged("authorization username", style="hidden"))] = ""
    password: Annotated[str, Option("password pass", "string", Logged(style="hidden"))] = ""
    token: Annotated[str, Option("token", "string", Logged(style="hidden"))] = ""
    timeout_ns: Annotated[int | None, Option("timeout", "authorization.parse_timeout", Reload.OWN_RULE)] = None
    users: Annotated[tuple[UserOptions, ...], Option("users", "authorization.parse_users", Reload.SILENT)] = ()
    permissions: Annotated[
        "Permissions | None",
        Option("default_permissions default_permission permissions", "permissions.parse_permissions", Reload.SILENT),
    ] = None
    proxy_required: Annotated[bool, Option("proxy_required", "boolean", Restart("ProxyRequired"))] = False
    callout: Annotated[
        CalloutOptions | None,
        Option("auth_callout auth_hook", "authorization.parse_auth_callout", Restart("AuthCallout")),
    ] = None

    __repr__ = repr_without("password", "token")


class ProxiesOptions(Struct, frozen=True, kw_only=True):
    """The `proxies` block. `trusted` lists the public nkeys of trusted proxies."""

    trusted: Annotated[tuple[str, ...], Option("trusted", "authorization.parse_trusted")] = ()
