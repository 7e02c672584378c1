"""Checks that a certificate matches its private key, without loading a TLS library.

`-t` must report bad files with nats-server's messages, so this module parses just enough PEM and DER to compare public
keys. Trust, validity dates and signatures are left to the TLS library. A private key that omits its public key (some EC
keys) is assumed to match.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

_PEM_BEGIN = re.compile(r"-----BEGIN ([A-Z0-9 ]+)-----[ \t]*\r?\n")
_PEM_HEADER = re.compile(r"[^\n]*:[^\n]*\n")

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
    certificates = _parse_pem(certificate_pem)
    chain = [der for kind, der in certificates if kind == "CERTIFICATE"]
    if not chain:
        raise KeyPairError(_no_certificate([kind for kind, _ in certificates]))
    key = _find_key(_parse_pem(key_pem))
    public_keys = [_certificate_public_key(der) for der in chain]
    private = _derive_public_key(key)
    if public_keys[0].algorithm != private.algorithm:
        raise KeyPairError("tls: private key type does not match public key type")
    if private.material is not None and private.material != public_keys[0].material:
        raise KeyPairError("tls: private key does not match public key")


def contains_certificate(pem: bytes) -> bool:
    """Return whether the PEM bundle contains at least one well-formed certificate."""
    for kind, der in _parse_pem(pem):
        if kind == "CERTIFICATE":
            try:
                _certificate_public_key(der)
            except KeyPairError:
                continue
            return True
    return False


def _no_certificate(skipped: list[str]) -> str:
    if not skipped:
        return "tls: failed to find any PEM data in certificate input"
    if len(skipped) == 1 and skipped[0].endswith("PRIVATE KEY"):
        return (
            "tls: failed to find certificate PEM data in certificate input, but did find a private key; "
            "PEM inputs may have been switched"
        )
    return (
        'tls: failed to find "CERTIFICATE" PEM block in certificate input after skipping PEM blocks of the following '
        f"types: [{' '.join(skipped)}]"
    )


def _find_key(blocks: list[tuple[str, bytes]]) -> bytes:
    for kind, der in blocks:
        if kind == "PRIVATE KEY" or kind.endswith(" PRIVATE KEY"):
            return der
    skipped = [kind for kind, _ in blocks]
    if not skipped:
        raise KeyPairError("tls: failed to find any PEM data in key input")
    if skipped == ["CERTIFICATE"]:
        raise KeyPairError("tls: found a certificate rather than a key in the PEM for the private key")
    raise KeyPairError(
        'tls: failed to find PEM block with type ending in "PRIVATE KEY" in key input after skipping PEM blocks of the '
        f"following types: [{' '.join(skipped)}]"
    )


def _parse_pem(pem: bytes) -> list[tuple[str, bytes]]:
    """Return the PEM blocks. Like Go, skip blocks with invalid base64."""
    from binascii import Error, a2b_base64

    blocks: list[tuple[str, bytes]] = []
    text = pem.decode("latin-1")
    offset = 0
    while (match := _PEM_BEGIN.search(text, offset)) is not None:
        end = text.find(f"-----END {match[1]}-----", match.end())
        if end < 0:
            break
        body, offset = text[match.end() : end], end
        while (header := _PEM_HEADER.match(body)) is not None:
            body = body[header.end() :]
        try:
            blocks.append((match[1], a2b_base64("".join(body.split()), strict_mode=True)))
        except Error:
            continue
    return blocks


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


def _certificate_public_key(der: bytes) -> _PublicKey:
    try:
        certificate, _ = _expect(der, 0, _SEQUENCE)
        body, _ = _expect(certificate, 0, _SEQUENCE)
        tag, _, end = _read(body, 0)
        offset = end if tag == _CONTEXT_0 else 0
        _, offset = _expect(body, offset, _INTEGER)
        for _ in ("signature", "issuer", "validity", "subject"):
            _, offset = _expect(body, offset, _SEQUENCE)
        key_info, _ = _expect(body, offset, _SEQUENCE)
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
            return _PublicKey("EC", bits[1:])
    return _PublicKey("EC", None)


def _ed25519_public(seed: bytes) -> bytes | None:
    from nacl.bindings import crypto_sign_seed_keypair  # Imported lazily because it loads libsodium.

    if len(seed) != 32:
        raise _DerError
    public: bytes = crypto_sign_seed_keypair(seed)[0]
    return public
