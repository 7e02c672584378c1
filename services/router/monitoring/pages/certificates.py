"""Certificate details for monitoring: listener certificate expiry and peer certificates."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec import Struct

from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.options.tls import TlsOptions
from natsfleet.shared.identity.certificates import parse_certificate
from natsfleet.shared.identity.errors import CertificateError
from natsfleet.shared.net.tls_files import load_chain
from natsfleet.shared.process.role_plan import (
    CLUSTER_LISTENER,
    GATEWAY_LISTENER,
    LEAF_LISTENER,
    MQTT_LISTENER,
    NATS_LISTENER,
    WEBSOCKET_LISTENER,
)


class CertificateInfo(Struct, frozen=True):
    subject: str = ""
    spki_sha256: str = ""
    cert_sha256: str = ""


def certificate_expiries(options: Options) -> dict[str, int]:
    """Return the expiry of each TLS listener's first certificate, in Unix nanoseconds. Unreadable files are skipped."""
    websocket = options.websocket
    blocks = {NATS_LISTENER: options.tls}
    if websocket is not None and websocket.port and not websocket.no_tls:
        blocks[WEBSOCKET_LISTENER] = websocket.tls
    if options.mqtt is not None and options.mqtt.port:
        blocks[MQTT_LISTENER] = options.mqtt.tls
    if options.cluster is not None and options.cluster.port:
        blocks[CLUSTER_LISTENER] = options.cluster.tls
    if options.gateway is not None and options.gateway.port:
        blocks[GATEWAY_LISTENER] = options.gateway.tls
    if options.leafnodes is not None and options.leafnodes.port:
        blocks[LEAF_LISTENER] = options.leafnodes.tls
    expiries = {name: _read_expiry(tls) for name, tls in blocks.items() if tls is not None}
    return {name: expiry for name, expiry in expiries.items() if expiry is not None}


def _read_expiry(tls: TlsOptions) -> int | None:
    # Lazy import: the X.509 library is large and only needed with TLS.
    from cryptography.x509 import load_der_x509_certificate

    if not tls.certificates:
        return None
    try:
        leaf = load_der_x509_certificate(load_chain(tls, tls.certificates[0].cert_file)[0])
    except ValueError:
        return None
    return int(leaf.not_valid_after_utc.timestamp()) * 1_000_000_000


def render_certificates(chain: Sequence[bytes]) -> list[CertificateInfo]:
    """Render `tls_peer_certs`. A certificate that cannot be parsed gets empty fields."""
    return [_render(der) for der in chain]


def _render(der: bytes) -> CertificateInfo:
    try:
        certificate = parse_certificate(der)
    except CertificateError:
        return CertificateInfo()
    return CertificateInfo(certificate.subject, certificate.spki_sha256, certificate.cert_sha256)
