"""Replaces zero-valued options with nats-server's defaults."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from msgspec.structs import replace

from services.shared.config.options.node import Options

if TYPE_CHECKING:
    from services.shared.config.options.tls import TlsOptions

_ZERO_IS_DEFAULT: Final = (
    "host",
    "port",
    "max_control_line_bytes",
    "max_payload_bytes",
    "max_pending_bytes",
    "max_closed_clients",
    "ping_interval_ns",
    "ping_max",
    "write_deadline_ns",
    "lame_duck_duration_ns",
    "lame_duck_grace_ns",
    "connect_error_reports",
    "reconnect_error_reports",
)


def with_defaults(options: Options) -> Options:
    defaults = Options()
    changed: dict[str, Any] = {name: getattr(defaults, name) for name in _ZERO_IS_DEFAULT if not getattr(options, name)}
    if options.tls is not None:
        changed["tls"] = _tls_with_defaults(options.tls)
    if options.websocket is not None and options.websocket.tls is not None:
        changed["websocket"] = replace(options.websocket, tls=_tls_with_defaults(options.websocket.tls))
    if options.mqtt is not None and options.mqtt.tls is not None:
        changed["mqtt"] = replace(options.mqtt, tls=_tls_with_defaults(options.mqtt.tls))
    return replace(options, **changed) if changed else options


def _tls_with_defaults(tls: TlsOptions) -> TlsOptions:
    if tls.timeout_ns:
        return tls
    from services.shared.config.options.tls import TlsOptions

    return replace(tls, timeout_ns=TlsOptions().timeout_ns)
