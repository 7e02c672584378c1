"""Replaces zero-valued options with nats-server's defaults."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from msgspec.structs import asdict, replace

from services.shared.config.options.node import Options

if TYPE_CHECKING:
    from services.shared.config.options.tls import TlsOptions

_ZERO_IS_A_VALUE: Final = frozenset({"max_connections"})


def with_defaults(options: Options) -> Options:
    """Return the options with the default of each top-level number or text that is zero or empty."""
    changed: dict[str, object] = {
        name: default
        for name, default in asdict(Options()).items()
        if default and type(default) in (int, str) and not getattr(options, name) and name not in _ZERO_IS_A_VALUE
    }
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
