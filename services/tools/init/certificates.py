"""A private CA, and the certificate of the hub's leafnode listener."""

from __future__ import annotations

import ipaddress
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from typing import Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID

from natsfleet.tools.init.directory import SecretsDirectory

CA_LIFETIME: Final = timedelta(days=3650)
HUB_LIFETIME: Final = timedelta(days=730)
CLOCK_SKEW: Final = timedelta(days=1)
_PEM: Final = serialization.Encoding.PEM
_CA_NAME: Final = x509.Name.from_rfc4514_string("CN=natsfleet leafnode CA")


def issue_hub_certificate(directory: SecretsDirectory, hosts: Sequence[str]) -> None:
    """Issue `hub.pem` for these hosts, unless it has half of its lifetime left."""
    ca_key = _load_or_create_key(directory, "ca")

    def sign(builder: x509.CertificateBuilder, lifetime: timedelta) -> str:
        now = datetime.now(UTC)
        builder = builder.issuer_name(_CA_NAME).serial_number(x509.random_serial_number())
        builder = builder.not_valid_before(now - CLOCK_SKEW).not_valid_after(now + lifetime)
        return builder.sign(ca_key, hashes.SHA256()).public_bytes(_PEM).decode()

    ca = x509.CertificateBuilder().subject_name(_CA_NAME).public_key(ca_key.public_key())
    ca = ca.add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
    hub = x509.CertificateBuilder().subject_name(x509.Name.from_rfc4514_string("CN=natsfleet hub"))
    key = _load_or_create_key(directory, "hub").public_key()
    names = x509.SubjectAlternativeName(map(_host_name, dict.fromkeys(hosts)))
    hub = hub.public_key(key).add_extension(names, critical=False)
    hub = hub.add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
    ca_pem = directory.read_or_create("ca.pem", lambda: sign(ca, CA_LIFETIME))
    if not directory.has("hub.pem") or not _is_current(directory.read("hub.pem"), key, names, ca_pem):
        directory.write("hub.pem", sign(hub, HUB_LIFETIME))


def _is_current(pem: str, key: ec.EllipticCurvePublicKey, names: x509.SubjectAlternativeName, ca_pem: str) -> bool:
    try:
        certificate = x509.load_pem_x509_certificate(pem.encode())
        certificate.verify_directly_issued_by(x509.load_pem_x509_certificate(ca_pem.encode()))
        has_names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value == names
    except (ValueError, TypeError, InvalidSignature, x509.ExtensionNotFound):
        return False
    is_fresh = certificate.not_valid_after_utc - datetime.now(UTC) > HUB_LIFETIME / 2
    return has_names and is_fresh and certificate.public_key() == key


def _load_or_create_key(directory: SecretsDirectory, name: str) -> ec.EllipticCurvePrivateKey:
    def generate() -> str:
        key = ec.generate_private_key(ec.SECP256R1())
        return key.private_bytes(_PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()).decode()

    key = serialization.load_pem_private_key(directory.read_or_create(f"{name}-key.pem", generate).encode(), None)
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise ValueError(f"{name}-key.pem is not an EC key")
    return key


def _host_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)
