"""Builds OCSP requests and verifies responses (RFC 6960). Does no I/O; times are Unix nanoseconds."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Callable
from datetime import datetime
from hashlib import sha256
from typing import Final, Literal, TypeAlias, TypeVar

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding, rsa
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509 import ocsp
from cryptography.x509.oid import AuthorityInformationAccessOID, ExtendedKeyUsageOID
from msgspec import Struct

from natsfleet.shared.config.options.tls import OcspPeerOptions
from natsfleet.shared.config.units import SECOND
from natsfleet.shared.identity.certificates import format_name, malformed_errors, with_readable_names

Status: TypeAlias = Literal["good", "revoked", "unknown"]
_Extension = TypeVar("_Extension", bound=x509.ExtensionType)
_Result = TypeVar("_Result")

_STATUSES: Final[dict[ocsp.OCSPCertStatus, Status]] = {
    ocsp.OCSPCertStatus.GOOD: "good",
    ocsp.OCSPCertStatus.REVOKED: "revoked",
    ocsp.OCSPCertStatus.UNKNOWN: "unknown",
}
_MALFORMED: Final = malformed_errors()


class OcspError(ValueError):
    """A certificate's status cannot be determined."""


class DelegationError(OcspError):
    """A response is signed by a certificate of the right CA that may not sign OCSP responses."""


class Response(Struct, frozen=True, kw_only=True):
    """A verified statement about one certificate."""

    der: bytes
    status: Status
    this_update_ns: int
    next_update_ns: int | None

    def is_current(self, options: OcspPeerOptions, *, now_ns: int) -> bool:
        """Return whether the response may be used for a peer at `now_ns`."""
        return self.this_update_ns - options.clock_skew_ns <= now_ns <= self.current_until_ns(options)

    def current_until_ns(self, options: OcspPeerOptions) -> int:
        end_ns = self.next_update_ns or self.this_update_ns + options.default_ttl_ns
        return end_ns + options.clock_skew_ns


class CertificateInfo(Struct, frozen=True, kw_only=True):
    """A certificate as system events show it. `fingerprint` is the base64 SHA-256 of `raw`, which is its DER."""

    subject: str
    issuer: str
    fingerprint: str
    raw: bytes


class ChainLink:
    """A certificate and the CA certificate that signed it. Raise OcspError if either is malformed."""

    def __init__(self, certificate: bytes, *, issuer: bytes) -> None:
        self._certificate, self._issuer = _load(certificate), _load(issuer)
        self.info = describe(certificate)
        self.responders = _parsing(lambda: _responders(self._certificate))
        """The HTTP URLs at which the certificate says that its status is available."""

    def request(self) -> bytes:
        """Return the DER request. Its identifiers use SHA-1, the only hash that all responders support."""
        return self._request(hashes.SHA1()).public_bytes(Encoding.DER)

    def verify(self, der: bytes, *, now_ns: int) -> Response:
        """Check a response's signature, signer and subject, but not its dates. Raise OcspError if it is invalid."""
        return _parsing(lambda: self._verify(der, now_ns))

    def _request(self, algorithm: hashes.HashAlgorithm) -> ocsp.OCSPRequest:
        return ocsp.OCSPRequestBuilder().add_certificate(self._certificate, self._issuer, algorithm).build()

    def _verify(self, der: bytes, now_ns: int) -> Response:
        response = ocsp.load_der_ocsp_response(der)
        if response.response_status is not ocsp.OCSPResponseStatus.SUCCESSFUL:
            raise OcspError(f"the responder answered: {response.response_status.name.lower().replace('_', ' ')}")
        self._check_signer(response, now_ns)
        for single in response.responses:
            if single.serial_number != self._certificate.serial_number:
                continue
            own = self._request(single.hash_algorithm)
            if (single.issuer_name_hash, single.issuer_key_hash) == (own.issuer_name_hash, own.issuer_key_hash):
                return Response(
                    der=der,
                    status=_STATUSES[single.certificate_status],
                    this_update_ns=_unix_ns(single.this_update_utc),
                    next_update_ns=None if single.next_update_utc is None else _unix_ns(single.next_update_utc),
                )
        raise OcspError("the response is about another certificate")

    def _check_signer(self, response: ocsp.OCSPResponse, now_ns: int) -> None:
        if _is_signed_by(response, self._issuer):
            return
        signer = next((delegate for delegate in response.certificates if _is_signed_by(response, delegate)), None)
        if signer is None or not _is_issued_by(signer, self._issuer):
            raise OcspError("the response is signed neither by the certificate's CA nor by a delegate of it")
        if ExtendedKeyUsageOID.OCSP_SIGNING not in (_extension(signer, x509.ExtendedKeyUsage) or ()):
            raise DelegationError("the response's signer lacks the extended key usage OCSPSigning")
        if not _unix_ns(signer.not_valid_before_utc) <= now_ns <= _unix_ns(signer.not_valid_after_utc):
            raise DelegationError("the certificate of the response's signer has expired or is not yet valid")


def describe(der: bytes) -> CertificateInfo:
    """Describe a certificate. Raise OcspError if it is malformed."""
    certificate = _parsing(lambda: with_readable_names(_load(der)))
    subject, issuer = _parsing(lambda: (format_name(certificate.subject), format_name(certificate.issuer)))
    return CertificateInfo(
        subject=subject, issuer=issuer, fingerprint=b64encode(sha256(der).digest()).decode(), raw=der
    )


def must_staple(der: bytes) -> bool:
    """Return whether a certificate has the must-staple extension. Raise OcspError if it is malformed."""
    features = _parsing(lambda: _extension(_load(der), x509.TLSFeature))
    return x509.TLSFeatureType.status_request in (features or ())


def find_issuer(der: bytes, candidates: list[bytes]) -> bytes | None:
    """Return the first candidate that signed the certificate."""
    certificate = _load(der)
    for candidate in candidates:
        try:
            if _is_issued_by(certificate, _load(candidate)):
                return candidate
        except OcspError:
            continue
    return None


def _parsing(read: Callable[[], _Result]) -> _Result:
    try:
        return read()
    except OcspError:
        raise
    except _MALFORMED as error:
        raise OcspError(f"malformed certificate or OCSP response: {error}") from error


def _load(der: bytes) -> x509.Certificate:
    return _parsing(lambda: x509.load_der_x509_certificate(der))


def _extension(certificate: x509.Certificate, kind: type[_Extension]) -> _Extension | None:
    try:
        return with_readable_names(certificate).extensions.get_extension_for_class(kind).value
    except x509.ExtensionNotFound:
        return None


def _responders(certificate: x509.Certificate) -> tuple[str, ...]:
    return tuple(
        access.access_location.value
        for access in _extension(certificate, x509.AuthorityInformationAccess) or ()
        if access.access_method == AuthorityInformationAccessOID.OCSP
        and isinstance(access.access_location, x509.UniformResourceIdentifier)
        and access.access_location.value.lower().startswith(("http://", "https://"))
    )


def _is_issued_by(certificate: x509.Certificate, issuer: x509.Certificate) -> bool:
    try:
        certificate.verify_directly_issued_by(issuer)
    except InvalidSignature:
        return False
    except _MALFORMED:
        return False
    return True


def _is_signed_by(response: ocsp.OCSPResponse, signer: x509.Certificate) -> bool:
    key, digest = signer.public_key(), response.signature_hash_algorithm
    signature, signed = response.signature, response.tbs_response_bytes
    try:
        if isinstance(key, ed25519.Ed25519PublicKey):
            key.verify(signature, signed)
        elif digest is None or isinstance(digest, hashes.MD5):
            return False
        elif isinstance(key, rsa.RSAPublicKey):
            key.verify(signature, signed, padding.PKCS1v15(), digest)
        elif isinstance(key, ec.EllipticCurvePublicKey):
            key.verify(signature, signed, ec.ECDSA(digest))
        else:
            return False
    except InvalidSignature:
        return False
    return True


def _unix_ns(moment: datetime) -> int:
    return int(moment.timestamp()) * SECOND
