"""Gateway options."""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec import Struct

from services.shared.telemetry.redaction import repr_without

if TYPE_CHECKING:
    from services.shared.config.options.tls import TlsOptions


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
