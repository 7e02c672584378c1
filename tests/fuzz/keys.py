"""Keys, JWTs and certificates that are the same in every run, so that a case number always means the same input."""

from __future__ import annotations

import base64
import json
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from natsfleet.shared.identity import nkeys
from natsfleet.shared.identity.nkeys import KeyKind

NOW_S: Final = 1_800_000_000
NOW_NS: Final = NOW_S * 10**9
NOW: Final = datetime.fromtimestamp(NOW_S, UTC)
JWT_HEADER: Final = b'{"typ":"JWT","alg":"ed25519-nkey"}'

PrivateKey = ed25519.Ed25519PrivateKey | ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey


def encode(value: object) -> bytes:
    return json.dumps(value, separators=(",", ":")).encode()


def base64url(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


class Nkey:
    """A key pair that is derived from a name."""

    def __init__(self, kind: KeyKind, name: str) -> None:
        entropy = sha256(name.encode()).digest()
        self.seed = nkeys.generate(kind, entropy=entropy)
        self.public = nkeys.public_key(self.seed)
        self._key = ed25519.Ed25519PrivateKey.from_private_bytes(entropy)

    def sign(self, data: bytes) -> str:
        return base64url(self._key.sign(data))

    def claims(self, subject: Nkey, nats: dict[str, object], **top_level: object) -> bytes:
        """Return the payload of a JWT that this key issues."""
        shared = {"jti": "J", "iat": NOW_S - 10, "iss": self.public, "sub": subject.public}
        return encode({**shared, **top_level, "nats": {"version": 2, **nats}})

    def token(self, payload: bytes) -> str:
        """Sign any bytes as the payload of a JWT. One that starts with its type is signed as version 1."""
        header, body = base64url(JWT_HEADER), base64url(payload)
        signed = body if payload.startswith(b'{"type"') else f"{header}.{body}"
        return f"{header}.{body}.{self.sign(signed.encode())}"


ED25519_KEY: Final = ed25519.Ed25519PrivateKey.from_private_bytes(bytes(range(32)))
EC_KEY: Final = ec.derive_private_key(31, ec.SECP256R1())


def rsa_key() -> rsa.RSAPrivateKey:
    """Build a key from two Mersenne primes."""
    p, q, e = (1 << 2203) - 1, (1 << 1279) - 1, 65537
    d = pow(e, -1, (p - 1) * (q - 1))
    numbers = rsa.RSAPrivateNumbers(p, q, d, d % (p - 1), d % (q - 1), pow(q, -1, p), rsa.RSAPublicNumbers(e, p * q))
    return numbers.private_key(unsafe_skip_rsa_key_validation=True)


def certify(subject: str, key: PrivateKey, *extensions: x509.ExtensionType) -> x509.Certificate:
    """Issue a certificate from `CN=ca`, whose key is ED25519_KEY. Ed25519 signatures are deterministic."""
    builder = x509.CertificateBuilder(
        issuer_name=x509.Name.from_rfc4514_string("CN=ca"),
        subject_name=x509.Name.from_rfc4514_string(subject),
        public_key=key.public_key(),
        serial_number=len(subject),
        not_valid_before=NOW - timedelta(days=3650),
        not_valid_after=NOW + timedelta(days=3650),
    )
    for extension in extensions:
        builder = builder.add_extension(extension, critical=False)
    return builder.sign(ED25519_KEY, None)


def key_bytes(key: PrivateKey, encoding: Encoding, form: PrivateFormat = PrivateFormat.PKCS8) -> bytes:
    return key.private_bytes(encoding, form, NoEncryption())
