"""Options of the MQTT and WebSocket listeners."""

from collections.abc import Mapping
from types import MappingProxyType
from typing import TYPE_CHECKING, Annotated

from msgspec import Struct

from natsfleet.shared.config.options.fields import Derived, Logged, Option, Reload, Restart
from natsfleet.shared.telemetry.redaction import repr_without

if TYPE_CHECKING:
    from natsfleet.shared.config.options.tls import TlsOptions


class MqttOptions(Struct, frozen=True, kw_only=True):
    """The `mqtt` block. A number or duration of 0 selects the default."""

    host: Annotated[str, Option("host net", "listeners.listen_host", Restart())] = "0.0.0.0"
    port: Annotated[int, Option("port", "integer", Restart())] = 0
    tls: Annotated["TlsOptions | None", Option("tls", "tls.parse_tls", Reload.OWN_RULE)] = None
    no_auth_user: Annotated[str, Option("no_auth_user", "string", Restart())] = ""
    user: Annotated[str, Derived(Restart())] = ""
    password: Annotated[str, Derived(Restart(style="hidden"))] = ""
    token: Annotated[str, Derived(Restart(style="hidden"))] = ""
    auth_timeout_ns: Annotated[int | None, Derived(Restart())] = None
    ack_wait_ns: Annotated[int, Option("ack_wait ackwait", "listeners.parse_ack_wait", Logged())] = 0
    js_api_timeout_ns: Annotated[
        int, Option("js_api_timeout api_timeout", "listeners.parse_js_api_timeout", Restart())
    ] = 0
    max_ack_pending: Annotated[
        int, Option("max_ack_pending max_pending max_inflight", "listeners.parse_max_ack_pending", Logged())
    ] = 0
    js_domain: Annotated[str, Option("js_domain", "string", Restart())] = ""
    stream_replicas: Annotated[int, Option("stream_replicas", "integer", Logged())] = 0
    consumer_memory_storage: Annotated[bool, Option("consumer_memory_storage", "boolean", Logged())] = False
    consumer_inactive_threshold_ns: Annotated[
        int, Option("consumer_inactive_threshold consumer_auto_cleanup", "listeners.parse_inactive_threshold", Logged())
    ] = 0
    reject_qos2_publish: Annotated[bool, Option("reject_qos2_publish", "boolean", Restart())] = False
    downgrade_qos2_subscribe: Annotated[bool, Option("downgrade_qos2_subscribe", "boolean", Restart())] = False

    __repr__ = repr_without("password", "token")


class WebsocketOptions(Struct, frozen=True, kw_only=True):
    """The `websocket` block."""

    host: Annotated[str, Option("host net", "listeners.listen_host")] = "0.0.0.0"
    port: Annotated[int, Option("port", "integer")] = 0
    advertise: Annotated[str, Option("advertise", "string")] = ""
    no_tls: Annotated[bool, Option("no_tls", "boolean")] = False
    tls: Annotated["TlsOptions | None", Option("tls", "tls.parse_tls")] = None
    same_origin: Annotated[bool, Option("same_origin", "boolean")] = False
    allowed_origins: Annotated[
        tuple[str, ...],
        Option(
            "allowed_origins allowed_origin allow_origins allow_origin origins origin",
            "listeners.parse_allowed_origins",
        ),
    ] = ()
    compression: Annotated[bool, Option("compression compress", "boolean")] = False
    handshake_timeout_ns: Annotated[int, Option("handshake_timeout", "listeners.parse_handshake_timeout")] = 0
    no_auth_user: Annotated[str, Option("no_auth_user", "string")] = ""
    jwt_cookie: Annotated[str, Option("jwt_cookie", "string")] = ""
    user_cookie: Annotated[str, Option("user_cookie", "string")] = ""
    pass_cookie: Annotated[str, Option("pass_cookie", "string")] = ""
    token_cookie: Annotated[str, Option("token_cookie", "string")] = ""
    user: Annotated[str, Derived()] = ""
    password: Annotated[str, Derived()] = ""
    token: Annotated[str, Derived()] = ""
    auth_timeout_ns: Annotated[int | None, Derived()] = None
    headers: Annotated[Mapping[str, str], Option("headers", "listeners.parse_headers")] = MappingProxyType({})
    ping_interval_ns: Annotated[int, Option("ping_interval", "duration")] = 0
    proxy_protocol: Annotated[bool, Option("proxy_protocol", "boolean")] = False
    """Separate from the top-level option, because a client that reaches this port directly could forge its address."""

    __repr__ = repr_without("password", "token")
