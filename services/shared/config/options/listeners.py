"""Options of the MQTT and WebSocket listeners."""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType
from typing import TYPE_CHECKING

from msgspec import Struct

from services.shared.telemetry.redaction import repr_without

if TYPE_CHECKING:
    from services.shared.config.options.tls import TlsOptions


class MqttOptions(Struct, frozen=True, kw_only=True):
    """The `mqtt` block. A number or duration of 0 selects the default."""

    host: str = "0.0.0.0"
    port: int = 0
    tls: TlsOptions | None = None
    no_auth_user: str = ""
    user: str = ""
    password: str = ""
    token: str = ""
    auth_timeout_ns: int | None = None
    ack_wait_ns: int = 0
    js_api_timeout_ns: int = 0
    max_ack_pending: int = 0
    js_domain: str = ""
    stream_replicas: int = 0
    consumer_memory_storage: bool = False
    consumer_inactive_threshold_ns: int = 0
    reject_qos2_publish: bool = False
    downgrade_qos2_subscribe: bool = False

    __repr__ = repr_without("password", "token")


class WebsocketOptions(Struct, frozen=True, kw_only=True):
    """The `websocket` block."""

    host: str = "0.0.0.0"
    port: int = 0
    advertise: str = ""
    no_tls: bool = False
    tls: TlsOptions | None = None
    same_origin: bool = False
    allowed_origins: tuple[str, ...] = ()
    compression: bool = False
    handshake_timeout_ns: int = 0
    no_auth_user: str = ""
    jwt_cookie: str = ""
    user_cookie: str = ""
    pass_cookie: str = ""
    token_cookie: str = ""
    user: str = ""
    password: str = ""
    token: str = ""
    auth_timeout_ns: int | None = None
    headers: Mapping[str, str] = MappingProxyType({})
    ping_interval_ns: int = 0
    proxy_protocol: bool = False
    """Separate from the top-level option, because a client that reaches this port directly could forge its address."""

    __repr__ = repr_without("password", "token")
