"""Options of routes and gateways, and the compression of connections between servers."""

from typing import TYPE_CHECKING, Annotated, Final

from msgspec import Struct

from natsfleet.shared.config.options.fields import Derived, Option
from natsfleet.shared.config.units import SECOND
from natsfleet.shared.telemetry.redaction import repr_without

if TYPE_CHECKING:
    from natsfleet.shared.config.options.tls import TlsOptions
    from natsfleet.shared.config.urls import RouteUrl
    from natsfleet.shared.identity.permissions import Permissions

DEFAULT_RTT_THRESHOLDS_NS: Final = (10_000_000, 50_000_000, 100_000_000)
"""RTT limits up to which `s2_auto` selects `s2_uncompressed`, `s2_fast` and `s2_better`."""
DIAL_TIMEOUT_NS: Final = 4 * SECOND
"""The time for a TCP connection to another server. It covers a satellite link, and two lost SYN packets elsewhere."""
ROUTE_PING_INTERVAL_MAX_NS: Final = 30 * SECOND
"""Upper limit on the route ping interval, regardless of configuration."""


class RemoteGatewayOptions(Struct, frozen=True, kw_only=True):
    """A remote cluster and its seed URLs."""

    name: Annotated[str, Option("name", "string")] = ""
    urls: Annotated[tuple[str, ...], Option("urls", "gateway.parse_urls")] = ()
    tls: Annotated["TlsOptions | None", Option("tls", "links.tls_between_servers")] = None

    __repr__ = repr_without("urls")


class GatewayOptions(Struct, frozen=True, kw_only=True):
    """The `gateway` block. `name` is the cluster name; an `auth_timeout_ns` of None selects the default.

    `connect_backoff` doubles the reconnect delay. A write deadline of 0 inherits from the top level. `write_timeout`
    controls whether a slow connection is closed (by default it is not).
    """

    name: Annotated[str, Option("name", "gateway.parse_name")] = ""
    host: Annotated[str, Option("host net", "string")] = "0.0.0.0"
    port: Annotated[int, Option("port", "integer")] = 0
    advertise: Annotated[str, Option("advertise", "string")] = ""
    user: Annotated[str, Derived()] = ""
    password: Annotated[str, Derived()] = ""
    auth_timeout_ns: Annotated[int | None, Derived()] = None
    connect_retries: Annotated[int, Option("connect_retries", "links.connect_retries")] = 0
    connect_backoff: Annotated[bool, Option("connect_backoff", "boolean")] = False
    ping_interval_ns: Annotated[int, Option("ping_interval", "duration")] = 0
    ping_max: Annotated[int, Option("ping_max", "integer")] = 0
    """0 inherits from the top level, as it does for the interval."""
    write_deadline_ns: Annotated[int, Option("write_deadline", "duration")] = 0
    write_timeout: Annotated[str, Option("write_timeout", "write_timeout")] = "default"
    reject_unknown: Annotated[bool, Option("reject_unknown reject_unknown_cluster", "boolean")] = False
    gateways: Annotated[tuple[RemoteGatewayOptions, ...], Option("gateways", "gateway.parse_gateways")] = ()
    tls: Annotated["TlsOptions | None", Option("tls", "links.tls_between_servers")] = None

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

    name: Annotated[str, Option("name", "cluster.parse_name")] = ""
    host: Annotated[str, Option("host net", "string")] = "0.0.0.0"
    port: Annotated[int, Option("port", "integer")] = 0
    advertise: Annotated[str, Option("cluster_advertise advertise", "string")] = ""
    no_advertise: Annotated[bool, Option("no_advertise", "boolean")] = False
    user: Annotated[str, Derived()] = ""
    password: Annotated[str, Derived()] = ""
    alternate_password: Annotated[str, Derived()] = ""
    """Is accepted too, so that the password can be replaced on one node at a time."""
    auth_timeout_ns: Annotated[int | None, Derived()] = None
    routes: Annotated[tuple[str, ...], Option("routes", "cluster.parse_routes")] = ()
    connect_retries: Annotated[int, Option("connect_retries", "links.connect_retries")] = 0
    connect_backoff: Annotated[bool, Option("connect_backoff", "boolean")] = False
    ping_interval_ns: Annotated[int, Option("ping_interval", "cluster.parse_ping_interval")] = 0
    ping_max: Annotated[int, Option("ping_max", "integer")] = 0
    write_deadline_ns: Annotated[int, Option("write_deadline", "duration")] = 0
    write_timeout: Annotated[str, Option("write_timeout", "write_timeout")] = "default"
    pool_size: Annotated[int, Option("pool_size", "cluster.parse_pool_size")] = 3
    accounts: Annotated[tuple[str, ...], Option("accounts", "cluster.parse_accounts")] = ()
    compression: Annotated[CompressionOptions, Option("compression", "cluster.parse_route_compression")] = (
        CompressionOptions(mode="accept")
    )
    tls: Annotated["TlsOptions | None", Option("tls", "links.tls_between_servers")] = None
    permissions: Annotated["Permissions | None", Option("permissions", "cluster.parse_route_permissions")] = None
    """`publish` restricts imports from other servers; `subscribe` restricts exports to them."""

    __repr__ = repr_without("password", "alternate_password", "routes")

    def choose_login(self, url: "RouteUrl") -> tuple[str, str]:
        """Return the user and password for a configured route: those of its URL, or else this server's own."""
        from natsfleet.shared.identity.passwords import is_bcrypt

        if url.user or url.password or not self.password or is_bcrypt(self.password):
            return url.user, url.password
        return self.user, self.password
