"""Fetch a connection's certificate chain for an auth callout request."""

from __future__ import annotations

import re
import ssl
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import Final

from cryptography import x509

from services.router.auth.authenticate import AuthContext
from services.router.auth.callout.certificate_chains import verified_chain
from services.router.auth.directory import ConnectionType
from services.shared.config.options.node import Options
from services.shared.config.options.tls import TlsOptions
from services.shared.engine.forwarding import ForwardingEngine

_CERTIFICATE: Final = re.compile(rb"-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----", re.DOTALL)


def client_chain(engine: ForwardingEngine, context: AuthContext, options: Options) -> tuple[str, ...]:
    """Return the verified chain in PEM, or nothing if the listener does not ask for a certificate."""
    tls = _listener_tls(context.connection_type, options)
    if tls is None or not (tls.verify or tls.verify_and_map):
        return ()
    presented = engine.views.peer_certificates([context.cid])[0]
    return verified_chain(presented, roots=_load_roots(tls)) if presented else ()


def _listener_tls(connection_type: ConnectionType, options: Options) -> TlsOptions | None:
    if connection_type is ConnectionType.STANDARD:
        return options.tls
    block = options.leafnodes if connection_type is ConnectionType.LEAFNODE else options.websocket
    return None if block is None else block.tls


@lru_cache(maxsize=4)
def _load_roots(tls: TlsOptions) -> tuple[x509.Certificate, ...]:
    """Load the trusted certificates. `tls` includes a digest of the file, so a reload reads it again.

    Without its root a chain is reported as the client's certificate alone, so read errors do not fail the login.
    """
    roots = []
    with suppress(OSError):
        for pem in _CERTIFICATE.findall(Path(tls.ca_file or ssl.get_default_verify_paths().cafile or "").read_bytes()):
            with suppress(ValueError, x509.InvalidVersion):
                roots.append(x509.load_pem_x509_certificate(pem))
    return tuple(roots)
