"""The certificate chain in an auth callout request."""

from __future__ import annotations

import datetime

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding

from services.router.auth.callout.certificate_chains import verified_chain

KEYS = {name: ec.generate_private_key(ec.SECP256R1()) for name in ("root", "middle", "device", "stranger")}


def issue(subject: str, *, issuer: str, signer: str = "") -> x509.Certificate:
    names = [x509.Name.from_rfc4514_string(f"CN={name}") for name in (issuer, subject)]
    start = datetime.datetime(2020, 1, 1)
    builder = x509.CertificateBuilder(*names, KEYS[subject].public_key(), 1, start, start.replace(year=2090))
    constraints = x509.BasicConstraints(ca=subject != "device", path_length=None)
    return builder.add_extension(constraints, critical=True).sign(KEYS[signer or issuer], hashes.SHA256())


ROOT, MIDDLE, DEVICE = issue("root", issuer="root"), issue("middle", issuer="root"), issue("device", issuer="middle")


def chain_of(*presented: x509.Certificate, roots: list[x509.Certificate]) -> list[x509.Certificate]:
    chain = verified_chain([certificate.public_bytes(Encoding.DER) for certificate in presented], roots=roots)
    return [x509.load_pem_x509_certificate(pem.encode()) for pem in chain]


def test_chain_omits_certificates_that_do_not_lead_to_a_root() -> None:
    forged, unrelated = issue("middle", issuer="root", signer="stranger"), issue("stranger", issuer="root")
    assert chain_of(DEVICE, forged, unrelated, MIDDLE, roots=[ROOT]) == [DEVICE, MIDDLE, ROOT]


def test_chain_ends_at_a_trusted_intermediate() -> None:
    assert chain_of(DEVICE, MIDDLE, roots=[MIDDLE]) == [DEVICE, MIDDLE]


def test_without_a_root_only_the_client_certificate_is_reported() -> None:
    assert chain_of(DEVICE, MIDDLE, ROOT, ROOT, roots=[]) == [DEVICE]
