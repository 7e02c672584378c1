"""Extracts identities from a peer certificate that the TLS layer has already verified.

Subjects are formatted as in Go, because configured usernames, monitoring output and logs depend on that format.
"""

from __future__ import annotations

import warnings
from typing import TYPE_CHECKING, Final, TypeAlias

from msgspec import Struct

from natsfleet.shared.identity.distinguished_names import ATTRIBUTE_TYPES, DistinguishedName
from natsfleet.shared.identity.errors import CertificateError
from natsfleet.shared.identity.teletex import recode_teletex_strings

if TYPE_CHECKING:
    from cryptography.x509 import Certificate, Name

# Some public roots have the serial number 0. The TLS library accepts them, and `cryptography` would warn on stderr.
warnings.filterwarnings("ignore", message="Parsed a .*serial number", module=r"natsfleet\.")

Attribute: TypeAlias = tuple[str, str | bytes]
"""A subject attribute: dotted OID and value."""

_DOMAIN_COMPONENT: Final = "0.9.2342.19200300.100.1.25"
_NAMED: Final = {oid: name for oid, name in ATTRIBUTE_TYPES.items() if oid != _DOMAIN_COMPONENT}
_ORDER: Final = (
    "2.5.4.6",
    "2.5.4.10",
    "2.5.4.11",
    "2.5.4.8",
    "2.5.4.7",
    "2.5.4.9",
    "2.5.4.17",
    "2.5.4.3",
    "2.5.4.5",
)
"""The order in which Go reassembles a parsed subject. It is printed in reverse."""
_SINGLE: Final = frozenset({"2.5.4.3", "2.5.4.5"})


class PeerCertificate(Struct, frozen=True, kw_only=True):
    """The identities in a peer certificate.

    `verify_and_map` tries `emails`, `dns_names`, `uris`, `name`, `subject_with_domain` and `mapped_subject`, in that
    order. `subject` and the lowercase hex digests are used for monitoring and pinning.
    """

    emails: tuple[str, ...] = ()
    dns_names: tuple[str, ...] = ()
    uris: tuple[str, ...] = ()
    name: DistinguishedName | None = None
    subject_with_domain: str = ""
    mapped_subject: str = ""
    subject: str = ""
    spki_sha256: str = ""
    cert_sha256: str = ""

    @property
    def has_identity(self) -> bool:
        """Whether the certificate has a subject or an alternative name."""
        return bool(self.emails or self.dns_names or self.uris or self.subject)


def malformed_errors() -> tuple[type[Exception], ...]:
    """Return what `cryptography` raises for malformed input. It parses fields only when they are read."""
    from cryptography import x509
    from cryptography.exceptions import UnsupportedAlgorithm

    return (
        ValueError,
        TypeError,
        KeyError,  # an unknown value of an enumeration, such as a TLS feature
        UnsupportedAlgorithm,
        x509.InvalidVersion,
        x509.DuplicateExtension,
        x509.UnsupportedGeneralNameType,
    )


def with_readable_names(certificate: Certificate) -> Certificate:
    """Return a certificate to read names and extensions from. It may be a copy whose signature is not valid.

    Raise one of `malformed_errors` if the certificate is malformed.
    """
    from cryptography.hazmat.primitives.serialization import Encoding
    from cryptography.x509 import load_der_x509_certificate

    try:
        _ = certificate.subject, certificate.issuer, certificate.extensions
    except malformed_errors():
        return load_der_x509_certificate(recode_teletex_strings(certificate.public_bytes(Encoding.DER)))
    return certificate


def parse_certificate(der: bytes) -> PeerCertificate:
    """Parse a DER certificate. Raise CertificateError if it is malformed."""
    # Imported lazily: these are slow to load and needed only for client certificates.
    from hashlib import sha256

    from cryptography import x509
    from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

    try:
        certificate = with_readable_names(x509.load_der_x509_certificate(der))
        subject = _attributes(certificate.subject)
        emails, dns_names, uris = _alternative_names(certificate)
        key = certificate.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    except malformed_errors() as error:
        raise CertificateError(f"cannot read the peer certificate: {error}") from error
    mapped = _format_subject(_group_attributes(subject))
    return PeerCertificate(
        emails=emails,
        dns_names=dns_names,
        uris=uris,
        name=_distinguished_name(subject),
        subject_with_domain=mapped + "".join(f",DC={value}" for value in _domain(subject)),
        mapped_subject=mapped,
        subject=_format_subject(_unnamed_attributes(subject) + _group_attributes(subject)),
        spki_sha256=sha256(key).hexdigest(),
        cert_sha256=sha256(der).hexdigest(),
    )


def format_name(name: Name) -> str:
    """Format a subject or issuer as Go does, without the attributes that it has no name for."""
    return _format_subject(_group_attributes(_attributes(name)))


def _attributes(name: Name) -> list[list[Attribute]]:
    return [[(attribute.oid.dotted_string, attribute.value) for attribute in rdn] for rdn in name.rdns]


def _alternative_names(certificate: Certificate) -> tuple[tuple[str, ...], tuple[str, ...], tuple[str, ...]]:
    from cryptography import x509

    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return (), (), ()
    return (
        tuple(names.get_values_for_type(x509.RFC822Name)),
        tuple(names.get_values_for_type(x509.DNSName)),
        tuple(names.get_values_for_type(x509.UniformResourceIdentifier)),
    )


def _distinguished_name(subject: list[list[Attribute]]) -> DistinguishedName | None:
    names = []
    for rdn in reversed(subject):
        pairs = [(ATTRIBUTE_TYPES.get(oid), value) for oid, value in rdn]
        if any(kind is None or not isinstance(value, str) for kind, value in pairs):
            return None
        names.append(frozenset((str(kind), str(value)) for kind, value in pairs))
    return tuple(names)


def _domain(subject: list[list[Attribute]]) -> list[str]:
    return [str(value) for rdn in subject for oid, value in rdn if oid == _DOMAIN_COMPONENT]


def _unnamed_attributes(subject: list[list[Attribute]]) -> list[list[Attribute]]:
    return [[(oid, value)] for rdn in subject for oid, value in rdn if oid not in _NAMED]


def _group_attributes(subject: list[list[Attribute]]) -> list[list[Attribute]]:
    values: dict[str, list[Attribute]] = {}
    for rdn in subject:
        for oid, value in rdn:
            if isinstance(value, str):
                values.setdefault(oid, []).append((oid, value))
    groups = []
    for oid in _ORDER:
        found = values.get(oid, [])
        if oid in _SINGLE:
            found = [attribute for attribute in found[-1:] if attribute[1]]
        if found:
            groups.append(found)
    return groups


def _format_subject(groups: list[list[Attribute]]) -> str:
    return ",".join("+".join(map(_attribute_text, group)) for group in reversed(groups))


def _attribute_text(attribute: Attribute) -> str:
    oid, value = attribute
    text = _escape(value) if isinstance(value, str) else f"#{value.hex()}"
    return f"{_NAMED.get(oid, oid)}={text}"


def _escape(value: str) -> str:
    escaped = []
    for index, char in enumerate(value):
        edge_space = char == " " and index in (0, len(value) - 1)
        if char in ',+"\\<>;' or edge_space or (char == "#" and index == 0):
            escaped.append("\\")
        escaped.append(char)
    return "".join(escaped)
