"""Verification of OCSP responses."""

from __future__ import annotations

import time
from contextlib import suppress

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509 import ocsp
from cryptography.x509.oid import ExtendedKeyUsageOID

from natsfleet.router.ocsp.responses import ChainLink, OcspError
from tests.kit.ocsp_responder import Answer, build_response
from tests.kit.pki import CA, Issued, issue


def link_of(leaf: Issued) -> ChainLink:
    certificate, issuer = (issued.certificate.public_bytes(Encoding.DER) for issued in (leaf, leaf.root))
    return ChainLink(certificate, issuer=issuer)


@pytest.mark.parametrize("signer", ["RSA issuer", "delegate"])
def test_no_changed_byte_alters_the_statement(signer: str) -> None:
    root = issue("root", CA, key=rsa.generate_private_key(65537, 2048) if signer == "RSA issuer" else None)
    delegate = issue("delegate", x509.ExtendedKeyUsage([ExtendedKeyUsageOID.OCSP_SIGNING]), issuer=root)
    leaf = issue("leaf", issuer=root)
    der = build_response(leaf, Answer(status="revoked", signer=delegate if signer == "delegate" else None))
    link, now_ns = link_of(leaf), time.time_ns()
    assert link.verify(der, now_ns=now_ns).status == "revoked"
    signed = ocsp.load_der_ocsp_response(der).tbs_response_bytes
    for index in range(len(der)):
        changed = der[:index] + bytes([der[index] ^ 1 << index % 8]) + der[index + 1 :]
        with suppress(OcspError):
            assert link.verify(changed, now_ns=now_ns).status == "revoked"
            assert signed in changed


def test_unsuccessful_response_names_its_status() -> None:
    response = ocsp.OCSPResponseBuilder.build_unsuccessful(ocsp.OCSPResponseStatus.TRY_LATER)
    with pytest.raises(OcspError, match="the responder answered: try later"):
        link_of(issue("leaf", issuer=issue("root", CA))).verify(response.public_bytes(Encoding.DER), now_ns=0)
