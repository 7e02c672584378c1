"""Checks that a certificate matches its private key, so that a bad file is reported with its line in the configuration.

Key strength, trust and signatures are left to the TLS library. So is a private key that `cryptography` cannot read,
because the TLS library accepts more encodings, such as version 2 of PKCS 8.
"""

from __future__ import annotations

import warnings

from cryptography import x509
from cryptography.hazmat.primitives.serialization import load_der_private_key

from natsfleet.shared.config.pem import PemError, parse_certificates, parse_chain, parse_key
from natsfleet.shared.identity.certificates import malformed_errors


class KeyPairError(Exception):
    """An unusable certificate or key. The message matches Go's."""


def check_key_pair(*, certificate_pem: bytes, key_pem: bytes) -> None:
    """Raise KeyPairError if a certificate is malformed, or if the key is that of another one."""
    try:
        chain, key = parse_chain(certificate_pem), parse_key(key_pem).der
    except PemError as error:
        raise KeyPairError(str(error)) from None
    certificates = [_load_certificate(der) for der in chain]
    try:
        certified = certificates[0].public_key()
        # Only the public half is used, and the test of the primes takes up to seconds.
        derived = load_der_private_key(key, password=None, unsafe_skip_rsa_key_validation=True).public_key()
    except malformed_errors():
        return
    if type(derived) is not type(certified):
        raise KeyPairError("tls: private key type does not match public key type")
    if derived != certified:
        raise KeyPairError("tls: private key does not match public key")


def contains_certificate(pem: bytes) -> bool:
    """Return whether the PEM bundle contains a well-formed certificate. Raise PemError if it is not text."""
    for der in parse_certificates(pem):
        try:
            _load_certificate(der)
        except KeyPairError:
            continue
        return True
    return False


def _load_certificate(der: bytes) -> x509.Certificate:
    try:
        with warnings.catch_warnings(action="ignore"):  # Some roots in use have the serial number 0.
            return x509.load_der_x509_certificate(der)
    except malformed_errors():
        raise KeyPairError("x509: malformed certificate") from None
