"""Checks that a certificate matches its private key, without loading a TLS library.

Bad files are reported with their line in the configuration and nats-server's messages, so this module parses just enough
DER to compare public keys. Key strength, trust and signatures are left to the TLS library. A private
key that omits or compresses its public key (some EC keys) is assumed to match.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from services.shared.config.pem import PemError, parse_certificates, parse_chain, parse_key

_SEQUENCE: Final = 0x30
_INTEGER: Final = 0x02
_BIT_STRING: Final = 0x03
_OCTET_STRING: Final = 0x04
_OBJECT_ID: Final = 0x06
_CONTEXT_0: Final = 0xA0
_CONTEXT_1: Final = 0xA1

_ALGORITHMS: Final = {
    bytes.fromhex("2a864886f70d010101"): "RSA",
    bytes.fromhex("2a8648ce3d0201"): "EC",
    bytes.fromhex("2b6570"): "Ed25519",
}


class KeyPairError(Exception):
    """An unusable certificate or key. The message matches Go's."""


class _PublicKey(NamedTuple):
    """A public key. `material` is None if the private key does not include it."""

    algorithm: str
    material: bytes | None


def check_key_pair(*, certificate_pem: bytes, key_pem: bytes) -> None:
    """Raise KeyPairError unless the certificate and key are well formed and match."""
    try:
        chain, key = parse_chain(certificate_pem), parse_key(key_pem).der
    except PemError as error:
        raise KeyPairError(str(error)) from None
    public_keys = [_certificate_public_key(der) for der in chain]
    private = _derive_public_key(key)
    if public_keys[0].algorithm != private.algorithm:
        raise KeyPairError("tls: private key type does not match public key type")
    if private.material is not None and private.material != public_keys[0].material:
        raise KeyPairError("tls: private key does not match public key")


def contains_certificate(pem: bytes) -> bool:
    """Return whether the PEM bundle contains a well-formed certificate. Raise PemError if it is not text."""
    for der in parse_certificates(pem):
        try:
            _certificate_public_key(der)
        except KeyPairError:
            continue
        return True
    return False


# Minimal DER parsing.


class _DerError(Exception):
    """The DER data is malformed or has an unexpected structure."""


def _read(data: bytes, offset: int) -> tuple[int, bytes, int]:
    """Return the tag, content and end offset of the element at `offset`."""
    if offset + 2 > len(data):
        raise _DerError
    tag, length, start = data[offset], data[offset + 1], offset + 2
    if length & 0x80:
        width = length & 0x7F
        if not 1 <= width <= 4 or start + width > len(data):
            raise _DerError
        length = int.from_bytes(data[start : start + width], "big")
        start += width
    if start + length > len(data):
        raise _DerError
    return tag, data[start : start + length], start + length


def _expect(data: bytes, offset: int, expected_tag: int) -> tuple[bytes, int]:
    tag, content, end = _read(data, offset)
    if tag != expected_tag:
        raise _DerError
    return content, end


def _algorithm_of(identifier: bytes) -> str:
    oid, _ = _expect(identifier, 0, _OBJECT_ID)
    return _ALGORITHMS.get(oid, oid.hex())


def _public_key_info(der: bytes) -> bytes:
    certificate, _ = _expect(der, 0, _SEQUENCE)
    body, _ = _expect(certificate, 0, _SEQUENCE)
    tag, _, end = _read(body, 0)
    content, offset = _expect(body, end if tag == _CONTEXT_0 else 0, _INTEGER)
    for _ in ("signature", "issuer", "validity", "subject", "key"):  # These follow the serial number.
        content, offset = _expect(body, offset, _SEQUENCE)
    return content


def _certificate_public_key(der: bytes) -> _PublicKey:
    try:
        key_info = _public_key_info(der)
        identifier, offset = _expect(key_info, 0, _SEQUENCE)
        bits, _ = _expect(key_info, offset, _BIT_STRING)
        algorithm, material = _algorithm_of(identifier), bits[1:]
        if algorithm == "RSA":
            numbers, _ = _expect(material, 0, _SEQUENCE)
            material, _ = _expect(numbers, 0, _INTEGER)
        return _PublicKey(algorithm, material)
    except _DerError:
        raise KeyPairError("x509: malformed certificate") from None


def _derive_public_key(der: bytes) -> _PublicKey:
    """Return the public key of a PKCS #8, PKCS #1 or SEC 1 private key."""
    for form in (_from_pkcs8, _from_pkcs1, _from_sec1):
        try:
            return form(der)
        except _DerError:
            continue
    raise KeyPairError("tls: failed to parse private key")


def _from_pkcs8(der: bytes) -> _PublicKey:
    body, _ = _expect(der, 0, _SEQUENCE)
    _, offset = _expect(body, 0, _INTEGER)
    identifier, offset = _expect(body, offset, _SEQUENCE)
    inner, _ = _expect(body, offset, _OCTET_STRING)
    algorithm = _algorithm_of(identifier)
    if algorithm == "RSA":
        return _from_pkcs1(inner)
    if algorithm == "EC":
        return _from_sec1(inner)
    if algorithm == "Ed25519":
        seed, _ = _expect(inner, 0, _OCTET_STRING)
        return _PublicKey(algorithm, _ed25519_public(seed))
    return _PublicKey(algorithm, None)


def _from_pkcs1(der: bytes) -> _PublicKey:
    body, _ = _expect(der, 0, _SEQUENCE)
    _, offset = _expect(body, 0, _INTEGER)
    modulus, offset = _expect(body, offset, _INTEGER)
    _expect(body, offset, _INTEGER)
    return _PublicKey("RSA", modulus)


def _from_sec1(der: bytes) -> _PublicKey:
    body, _ = _expect(der, 0, _SEQUENCE)
    _, offset = _expect(body, 0, _INTEGER)
    _, offset = _expect(body, offset, _OCTET_STRING)
    while offset < len(body):
        tag, content, offset = _read(body, offset)
        if tag == _CONTEXT_1:
            bits, _ = _expect(content, 0, _BIT_STRING)
            is_uncompressed = bits[1:2] == b"\x04"
            return _PublicKey("EC", bits[1:] if is_uncompressed else None)
    return _PublicKey("EC", None)


def _ed25519_public(seed: bytes) -> bytes | None:
    from nacl.bindings import crypto_sign_seed_keypair  # Imported lazily because it loads libsodium.

    if len(seed) != 32:
        raise _DerError
    public: bytes = crypto_sign_seed_keypair(seed)[0]
    return public
