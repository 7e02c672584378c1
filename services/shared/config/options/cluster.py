"""The `cluster` block: the other servers of the cluster, and the routes to them."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from msgspec import Struct

from services.shared.config.options.compression import CompressionOptions
from services.shared.config.units import SECOND
from services.shared.telemetry.redaction import repr_without

if TYPE_CHECKING:
    from services.shared.config.options.tls import TlsOptions
    from services.shared.identity.permissions import Permissions


ROUTE_PING_INTERVAL_MAX_NS: Final = 30 * SECOND
"""Between servers silence is noticed after this time, whatever is configured (reference: wire protocol 2.13)."""


class ClusterOptions(Struct, frozen=True, kw_only=True):
    """The `cluster` block. `port` 0 means that there is no cluster; `auth_timeout_ns` of None is the default.

    `pool_size` is how many connections there are to each other server, beside one for each of the `accounts`; negative is a
    single one for everything. With `connect_backoff` configured routes are dialled again after twice as long each time. What
    is 0 of pings and of the write deadline is as at the top level; `write_timeout` says whether a route that is late is
    closed, which by default it is not.
    """

    name: str = ""
    host: str = "0.0.0.0"
    port: int = 0
    advertise: str = ""
    no_advertise: bool = False
    user: str = ""
    password: str = ""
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
    """To publish is what is imported from other servers, to subscribe what is exported to them."""

    __repr__ = repr_without("password", "routes")
