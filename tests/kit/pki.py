"""Certificates of any shape, including those that `CertificateAuthority` would never issue."""

from __future__ import annotations

import datetime
import ipaddress
import ssl
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TypeAlias

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding, rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import NameOID

PrivateKey: TypeAlias = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey | ed25519.Ed25519PrivateKey

CA = x509.BasicConstraints(ca=True, path_length=None)
LOOPBACK = x509.SubjectAlternativeName([x509.DNSName("localhost"), x509.IPAddress(ipaddress.ip_address("127.0.0.1"))])

_CRITICAL = (x509.BasicConstraints, x509.NameConstraints, x509.UnrecognizedExtension)
_VERSION_3 = bytes.fromhex("a003020102")
_ECDSA_SHA256 = bytes.fromhex("300a06082a8648ce3d040302")
_ECDSA_SHA1 = bytes.fromhex("300906072a8648ce3d0401")


@dataclass(frozen=True, slots=True, kw_only=True)
class Issued:
    """A certificate with its key. `issuer` is None if it is self-signed."""

    certificate: x509.Certificate
    key: PrivateKey
    issuer: Issued | None

    @property
    def root(self) -> Issued:
        return self if self.issuer is None else self.issuer.root

    @property
    def pem(self) -> bytes:
        return self.certificate.public_bytes(Encoding.PEM)

    @property
    def chain_pem(self) -> bytes:
        """This certificate and its intermediates."""
        return self.pem + (self.issuer.chain_pem if self.issuer and self.issuer.issuer else b"")

    def key_pem(self, form: PrivateFormat = PrivateFormat.PKCS8) -> bytes:
        return self.key.private_bytes(Encoding.PEM, form, NoEncryption())

    def write(self, directory: Path) -> Path:
        """Write the chain and the key to one file, and return its path."""
        path = directory / f"{self.certificate.serial_number}.pem"
        path.write_bytes(self.chain_pem + self.key_pem())
        return path

    def write_root(self, directory: Path) -> Path:
        path = directory / f"{self.root.certificate.serial_number}-root.pem"
        path.write_bytes(self.root.pem)
        return path

    def tls_block(self, directory: Path, more: str = "") -> str:
        """Return a `tls` block that uses this certificate and trusts its root."""
        path, root = self.write(directory), self.write_root(directory)
        return f'tls {{ cert_file: "{path}", key_file: "{path}", ca_file: "{root}", timeout: 10\n{more} }}'

    def context(self, directory: Path, protocol: int = ssl.PROTOCOL_TLS_CLIENT) -> ssl.SSLContext:
        """Return a context that presents this certificate, however weak, and does not verify its peer."""
        context = ssl.SSLContext(protocol)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        context.set_ciphers("DEFAULT:@SECLEVEL=0")
        context.load_cert_chain(self.write(directory))
        return context


def issue(
    name: str,
    *extensions: x509.ExtensionType,
    issuer: Issued | None = None,
    key: PrivateKey | None = None,
    digest: hashes.SHA256 | hashes.SHA384 | hashes.SHA512 | None = None,
    pss: bool = False,
    days: Sequence[int] = (-2, 2),
) -> Issued:
    """Issue a certificate with exactly these extensions, valid between `days` from now. The default key is P-256."""
    key = key or ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    start, end = (datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=count) for count in days)
    builder = x509.CertificateBuilder(
        issuer_name=issuer.certificate.subject if issuer else subject,
        subject_name=subject,
        public_key=key.public_key(),
        serial_number=x509.random_serial_number(),
        not_valid_before=start,
        not_valid_after=end,
    )
    for extension in extensions:
        builder = builder.add_extension(extension, critical=isinstance(extension, _CRITICAL))
    signer, digest = issuer.key if issuer else key, digest or hashes.SHA256()
    certificate = builder.sign(
        signer,
        None if isinstance(signer, ed25519.Ed25519PrivateKey) else digest,
        rsa_padding=padding.PSS(padding.MGF1(digest), padding.PSS.DIGEST_LENGTH) if pss else None,
    )
    return Issued(certificate=certificate, key=key, issuer=issuer)


def as_version_1(issued: Issued) -> Issued:
    """Sign a certificate without extensions again as X.509 version 1, like `openssl x509 -req` before OpenSSL 3.2."""
    return _sign_again(issued, _signed_fields(issued).removeprefix(_VERSION_3), hashes.SHA256(), _ECDSA_SHA256)


def signed_with_sha1(issued: Issued) -> Issued:
    """Sign a certificate again with ECDSA and SHA-1."""
    return _sign_again(issued, _signed_fields(issued).replace(_ECDSA_SHA256, _ECDSA_SHA1), hashes.SHA1(), _ECDSA_SHA1)


def in_latin_1(issued: Issued) -> Issued:
    """Sign a certificate again with each name `Z?rich` as the TeletexString `Zürich`, as older CAs write it."""
    fields = _signed_fields(issued).replace(b"\x0c\x06Z?rich", b"\x14\x06Z\xfcrich")
    return _sign_again(issued, fields, hashes.SHA256(), _ECDSA_SHA256)


def _signed_fields(issued: Issued) -> bytes:
    der = issued.certificate.tbs_certificate_bytes
    return der[2 + (der[1] & 0x7F) :]


def _sign_again(issued: Issued, fields: bytes, digest: hashes.HashAlgorithm, algorithm: bytes) -> Issued:
    signer = (issued.issuer or issued).key
    assert isinstance(signer, ec.EllipticCurvePrivateKey)
    signed = _element(0x30, fields)
    signature = _element(0x03, b"\0" + signer.sign(signed, ec.ECDSA(digest)))
    return replace(issued, certificate=x509.load_der_x509_certificate(_element(0x30, signed + algorithm + signature)))


def _element(tag: int, content: bytes) -> bytes:
    length = len(content).to_bytes((len(content).bit_length() + 7) // 8, "big")
    return bytes([tag, *([0x80 | len(length)] if len(content) > 0x7F else [])]) + length + content
