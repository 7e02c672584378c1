"""Checks for values that the syntax allows, but with which the engine or a timer cannot work."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from natsfleet.shared.config.errors import ValidationError
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.wire.quote import quote

if TYPE_CHECKING:
    from natsfleet.shared.config.options.tls import TlsOptions


class _Quantity(NamedTuple):
    option: str
    value: int | None


def check_values(options: Options) -> None:
    """Raise ValidationError for a negative limit or timeout, or for a name or subject that is not UTF-8."""
    for option, value in _quantities(options):
        if value is not None and value < 0:
            raise ValidationError(f"{option} cannot be negative")
    try:
        msgspec.json.encode(list(_names_and_subjects(options)))
    except UnicodeEncodeError as error:
        raise ValidationError(f"{quote(error.object)} is not valid UTF-8; save the file as UTF-8") from None


def _quantities(options: Options) -> Iterator[_Quantity]:
    """Yield the options in use for which a negative value has no meaning."""
    yield _Quantity("max_control_line", options.max_control_line_bytes)
    yield _Quantity("max_connect_line", options.max_connect_line_bytes)
    yield _Quantity("max_pending", options.max_pending_bytes)
    yield _Quantity("ping_interval", options.ping_interval_ns)
    yield _Quantity("ping_max", options.ping_max)
    yield _Quantity("write_deadline", options.write_deadline_ns)
    if _has_credentials(options):
        yield _Quantity("authorization timeout", options.authorization.timeout_ns)
    yield from _tls_timeout("tls", options.tls)
    if options.jetstream is not None:
        yield _Quantity("jetstream sync_interval", options.jetstream.sync_interval_ns)
    if (websocket := options.websocket) is not None and websocket.port:
        yield _Quantity("websocket handshake_timeout", websocket.handshake_timeout_ns)
        yield _Quantity("websocket ping_interval", websocket.ping_interval_ns)
    for name in ("websocket", "mqtt", "cluster", "gateway", "leafnodes"):
        if (listener := getattr(options, name)) is not None and listener.port:
            yield _Quantity(f"{name} authorization timeout", listener.auth_timeout_ns)
            yield from _tls_timeout(f"{name} tls", listener.tls)
    if options.gateway is not None:
        yield _Quantity("gateway ping_interval", options.gateway.ping_interval_ns)
        yield _Quantity("gateway ping_max", options.gateway.ping_max)
        for gateway in options.gateway.gateways:
            yield from _tls_timeout("remote gateway tls", gateway.tls)
    if options.leafnodes is not None:
        yield _Quantity("leafnodes ping_interval", options.leafnodes.ping_interval_ns)
        yield _Quantity("leafnodes ping_max", options.leafnodes.ping_max)
        for remote in options.leafnodes.remotes:
            yield _Quantity("leafnodes reconnect", options.leafnodes.reconnect_ns)
            yield _Quantity("remote leafnode dial_timeout", remote.dial_timeout_ns)
            yield _Quantity("remote leafnode first_info_timeout", remote.first_info_timeout_ns)
            yield _Quantity("remote leafnode proxy timeout", remote.proxy.timeout_ns)
            yield from _tls_timeout("remote leafnode tls", remote.tls)


def _has_credentials(options: Options) -> bool:
    """Return whether any login is checked. The authorization timeout has no effect otherwise."""
    block = options.authorization
    listeners = (listener for listener in (options.websocket, options.mqtt) if listener is not None)
    return bool(
        block.token
        or block.user
        or block.users
        or block.callout
        or options.operators.enabled
        or options.fleet.client_token
        or any(account.users for account in options.accounts)
        or any(listener.token or listener.user for listener in listeners)
    )


def _tls_timeout(block: str, tls: TlsOptions | None) -> Iterator[_Quantity]:
    if tls is not None:
        yield _Quantity(f"{block} timeout", tls.timeout_ns)


def _names_and_subjects(options: Options) -> Iterator[object]:
    """Yield the options that the engine or other servers receive. Paths and passwords may have any bytes."""
    yield options.server_name, options.system_account, options.js_domain.name, options.mappings
    yield list(options.default_js_domain.items())
    yield [user.permissions for user in options.authorization.users]
    for account in options.accounts:
        if account.claims is None:  # A JWT is always UTF-8.
            yield account.name, account.mappings, account.trace, [user.permissions for user in account.users]
            yield account.stream_imports, account.service_imports, account.stream_exports, account.service_exports
    if options.cluster is not None:
        yield options.cluster.name, options.cluster.permissions, options.cluster.accounts
    if options.gateway is not None:
        yield options.gateway.name, [gateway.name for gateway in options.gateway.gateways]
    if options.leafnodes is not None:
        yield [(remote.deny_imports, remote.deny_exports) for remote in options.leafnodes.remotes]
    if options.mqtt is not None:
        yield options.mqtt.js_domain
