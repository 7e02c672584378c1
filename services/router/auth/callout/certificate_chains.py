"""Rebuild the chain of a client certificate that the TLS handshake has verified.

A client may send certificates that the handshake never used. The service must not mistake those for issuers, so the
chain holds only certificates whose signatures lead to a trusted root.
"""

from __future__ import annotations

import base64
import textwrap
from collections.abc import Sequence
from typing import Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import Encoding

INTERMEDIATES_MAX: Final = 8
"""The number of presented certificates that are considered as issuers."""


def verified_chain(presented: Sequence[bytes], *, roots: Sequence[x509.Certificate]) -> tuple[str, ...]:
    """Return the chain in PEM from the client's certificate to a root, or that certificate alone if none is found.

    `presented` is in DER and starts with the client's certificate.
    """
    try:
        leaf = x509.load_der_x509_certificate(presented[0])
        unused = [x509.load_der_x509_certificate(der) for der in presented[1 : 1 + INTERMEDIATES_MAX]]
        chain = _find_chain(leaf, unused, roots)
    except (ValueError, x509.InvalidVersion, x509.DuplicateExtension, x509.UnsupportedGeneralNameType):
        chain = []
    return tuple(_pem(link.public_bytes(Encoding.DER)) for link in chain) or (_pem(presented[0]),)


def _find_chain(
    certificate: x509.Certificate, unused: list[x509.Certificate], roots: Sequence[x509.Certificate]
) -> list[x509.Certificate]:
    """Search depth first. Each intermediate is removed from `unused` when it is tried, which bounds the work."""
    if certificate in roots:
        return [certificate]
    for root in roots:
        if _is_issued_by(certificate, root):
            return [certificate, root]
    for issuer in tuple(unused):
        if issuer in unused and _is_authority(issuer) and _is_issued_by(certificate, issuer):
            unused.remove(issuer)
            if rest := _find_chain(issuer, unused, roots):
                return [certificate, *rest]
    return []


def _is_authority(certificate: x509.Certificate) -> bool:
    return any(isinstance(item.value, x509.BasicConstraints) and item.value.ca for item in certificate.extensions)


def _is_issued_by(certificate: x509.Certificate, issuer: x509.Certificate) -> bool:
    try:
        certificate.verify_directly_issued_by(issuer)
    except (ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm):
        return False
    return True


def _pem(der: bytes) -> str:
    lines = textwrap.fill(base64.b64encode(der).decode(), width=64)
    return f"-----BEGIN CERTIFICATE-----\n{lines}\n-----END CERTIFICATE-----\n"
