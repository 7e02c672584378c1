"""Options of routes and gateways, and the compression of connections between servers."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from msgspec import Struct

from services.shared.config.units import SECOND
from services.shared.telemetry.redaction import repr_without

if TYPE_CHECKING:
    from services.shared.config.options.tls import TlsOptions
    from services.shared.config.urls import RouteUrl
    from services.shared.identity.permissions import Permissions

DEFAULT_RTT_THRESHOLDS_NS: Final = (10_000_000, 50_000_000, 100_000_000)
"""RTT limits up to which `s2_auto` selects `s2_uncompressed`, `s2_fast` and `s2_better`."""
DIAL_TIMEOUT_NS: Final = 4 * SECOND
"""The time for a TCP connection to another server. It covers a satellite link, and two lost SYN packets elsewhere."""
ROUTE_PING_INTERVAL_MAX_NS: Final = 30 * SECOND
"""Upper limit on the route ping interval, regardless of configuration."""


class RemoteGatewayOptions(Struct, frozen=True, kw_only=True):
    """A remote cluster and its seed URLs."""

    name: str = ""
    urls: tuple[str, ...] = ()
    tls: TlsOptions | None = None

    __repr__ = repr_without("urls")


class GatewayOptions(Struct, frozen=True, kw_only=True):
    """The `gateway` block. `name` is the cluster name; an `auth_timeout_ns` of None selects the default.

    `connect_backoff` doubles the reconnect delay. A write deadline of 0 inherits from the top level. `write_timeout`
    controls whether a slow connection is closed (by default it is not).
    """

    name: str = ""
    host: str = "0.0.0.0"
    port: int = 0
    advertise: str = ""
    user: str = ""
    password: str = ""
    auth_timeout_ns: int | None = None
    connect_retries: int = 0
    connect_backoff: bool = False
    ping_interval_ns: int = 0
    ping_max: int = 0
    """0 inherits from the top level, as it does for the interval."""
    write_deadline_ns: int = 0
    write_timeout: str = "default"
    reject_unknown: bool = False
    gateways: tuple[RemoteGatewayOptions, ...] = ()
    tls: TlsOptions | None = None

    __repr__ = repr_without("password")


class CompressionOptions(Struct, frozen=True, kw_only=True):
    """A compression mode as sent in INFO. The thresholds apply to `s2_auto`."""

    mode: str
    rtt_thresholds_ns: tuple[int, ...] = DEFAULT_RTT_THRESHOLDS_NS


class ClusterOptions(Struct, frozen=True, kw_only=True):
    """The `cluster` block. A `port` of 0 disables clustering; an `auth_timeout_ns` of None selects the default.

    `pool_size` is the number of routes per peer, plus one dedicated route for each of `accounts`; a negative value
    disables pooling. `connect_backoff` doubles the reconnect delay for configured routes. Ping and write deadline
    values of 0 inherit from the top level. `write_timeout` controls whether a slow route is closed (by default it is
    not).
    """

    name: str = ""
    host: str = "0.0.0.0"
    port: int = 0
    advertise: str = ""
    no_advertise: bool = False
    user: str = ""
    password: str = ""
    alternate_password: str = ""
    """Is accepted too, so that the password can be replaced on one node at a time."""
    auth_timeout_ns: int | None = None
    routes: tuple[str, ...] = ()
    connect_retries: int = 0
    connect_backoff: bool = False
    ping_interval_ns: int = 0
    ping_max: int = 0
    write_deadline_ns: int = 0
    write_timeout: str = "default"
    pool_size: int = 3
    accounts: tuple[str, ...] = ()
    compression: CompressionOptions = CompressionOptions(mode="accept")
    tls: TlsOptions | None = None
    permissions: Permissions | None = None
    """`publish` restricts imports from other servers; `subscribe` restricts exports to them."""

    __repr__ = repr_without("password", "alternate_password", "routes")

    def choose_login(self, url: RouteUrl) -> tuple[str, str]:
        """Return the user and password for a configured route: those of its URL, or else this server's own."""
        from services.shared.identity.passwords import is_bcrypt

        if url.user or url.password or not self.password or is_bcrypt(self.password):
            return url.user, url.password
        return self.user, self.password
