"""Fetch a connection's certificate chain for an auth callout request.

A client may send certificates that the handshake never used. The service must not mistake those for issuers, so the
TLS verifier builds the chain again.
"""

from __future__ import annotations

import ssl
from functools import lru_cache

from natsfleet.router.auth.directory import ConnectionType
from natsfleet.router.auth.result import AuthContext
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.options.tls import TlsOptions
from natsfleet.shared.engine.native import ForwardingEngine, TlsError
from natsfleet.shared.net.tls import build_tls_server
from natsfleet.shared.telemetry.log import Logger

_build_verifier = lru_cache(maxsize=4)(build_tls_server)
"""The options include a digest of their files, so a reload reads renewed ones."""


def client_chain(engine: ForwardingEngine, context: AuthContext, *, options: Options, log: Logger) -> tuple[str, ...]:
    """Return the chain in PEM from the client's certificate to a root, or nothing if the listener asks for none."""
    tls = _listener_tls(context.connection_type, options)
    if tls is None or not (tls.verify or tls.verify_and_map or tls.verify_if_given):
        return ()
    presented = engine.peer_certificates([context.cid])[0]
    try:
        chain = _build_verifier(tls).verified_chain(presented)
    except (ValueError, TlsError) as error:
        # The files have changed since the listener loaded them. The handshake has verified the certificate itself.
        log.warn(f"cid:{context.cid} - Auth callout request omits the issuers of the client certificate: {error}")
        chain = presented[:1]
    return tuple(map(ssl.DER_cert_to_PEM_cert, chain))


def _listener_tls(connection_type: ConnectionType, options: Options) -> TlsOptions | None:
    if connection_type is ConnectionType.STANDARD:
        return options.tls
    own = {ConnectionType.LEAFNODE: options.leafnodes, ConnectionType.MQTT: options.mqtt}
    block = own.get(connection_type, options.websocket)
    return None if block is None else block.tls
