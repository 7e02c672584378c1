"""Certificate identities, formatted as nats-server formats them."""

from __future__ import annotations

import datetime
import hashlib
import subprocess
import sys

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from cryptography.x509.oid import NameOID as Oid

from natsfleet.router.ocsp.responses import describe, must_staple
from natsfleet.shared.identity.certificates import PeerCertificate, parse_certificate
from natsfleet.shared.identity.distinguished_names import parse_name
from natsfleet.shared.identity.errors import CertificateError
from tests.kit.pki import LOOPBACK, in_latin_1, issue
from tests.kit.servers import REPOSITORY

KEY = ec.generate_private_key(ec.SECP256R1())
Rdn = tuple[tuple[x509.ObjectIdentifier, str], ...]


def der(*rdns: Rdn, names: tuple[x509.GeneralName, ...] = ()) -> bytes:
    """Build a certificate with the given RDNs (in encoded order) and alternative names."""
    now = datetime.datetime(2026, 1, 1, tzinfo=datetime.UTC)
    subject = x509.Name(
        [x509.RelativeDistinguishedName([x509.NameAttribute(oid, value) for oid, value in rdn]) for rdn in rdns]
    )
    builder = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(x509.Name([x509.NameAttribute(Oid.COMMON_NAME, "ca")]))
        .public_key(KEY.public_key())
        .serial_number(7)
        .not_valid_before(now)
        .not_valid_after(now + datetime.timedelta(days=1))
    )
    if names:
        builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
    return builder.sign(KEY, hashes.SHA256()).public_bytes(Encoding.DER)


def read(*rdns: Rdn, names: tuple[x509.GeneralName, ...] = ()) -> PeerCertificate:
    return parse_certificate(der(*rdns, names=names))


def test_alternative_names_keep_their_order() -> None:
    certificate = read(
        names=(
            x509.RFC822Name("m@x.y"),
            x509.DNSName("d.x"),
            x509.UniformResourceIdentifier("spiffe://h/p"),
            x509.RFC822Name("m2@x.y"),
        )
    )
    assert certificate.emails == ("m@x.y", "m2@x.y")
    assert certificate.dns_names == ("d.x",)
    assert certificate.uris == ("spiffe://h/p",)
    assert certificate.subject == ""
    assert certificate.has_identity


def test_certificate_without_names_has_no_identity() -> None:
    assert not read().has_identity


def test_subject_is_reversed_and_escaped() -> None:
    certificate = read(
        ((Oid.COUNTRY_NAME, "US"),), ((Oid.ORGANIZATION_NAME, "zeta, inc"),), ((Oid.COMMON_NAME, ' #x"<é> '),)
    )
    assert certificate.subject == certificate.mapped_subject == 'CN=\\ #x\\"\\<é\\>\\ ,O=zeta\\, inc,C=US'


def test_subject_order_matches_go() -> None:
    certificate = read(
        ((Oid.SERIAL_NUMBER, "7"),),
        ((Oid.COMMON_NAME, "one"),),
        ((Oid.COMMON_NAME, "two"),),
        ((Oid.STREET_ADDRESS, "s"),),
        ((Oid.POSTAL_CODE, "1"),),
        ((Oid.LOCALITY_NAME, "L"),),
        ((Oid.STATE_OR_PROVINCE_NAME, "ST"),),
        ((Oid.USER_ID, "uid1"),),
    )
    assert certificate.mapped_subject == "SERIALNUMBER=7,CN=two,POSTALCODE=1,STREET=s,L=L,ST=ST"
    assert certificate.subject == certificate.mapped_subject + ",0.9.2342.19200300.100.1.1=uid1"
    assert certificate.name is None, "UID is not a comparable attribute"


def test_attributes_of_same_type_are_grouped() -> None:
    certificate = read(
        ((Oid.COMMON_NAME, "Jim"), (Oid.ORGANIZATION_NAME, "o")),
        ((Oid.ORGANIZATIONAL_UNIT_NAME, "b"),),
        ((Oid.ORGANIZATIONAL_UNIT_NAME, "a"),),
    )
    assert certificate.mapped_subject == "CN=Jim,OU=b+OU=a,O=o"
    assert certificate.name == parse_name("OU=a,OU=b,CN=Jim+O=o")


def test_domain_components_keep_encoded_order() -> None:
    certificate = read(
        ((Oid.DOMAIN_COMPONENT, "com"),),
        ((Oid.DOMAIN_COMPONENT, "example"),),
        ((Oid.ORGANIZATIONAL_UNIT_NAME, "Users"),),
        ((Oid.COMMON_NAME, "Bob"),),
    )
    assert certificate.subject_with_domain == "CN=Bob,OU=Users,DC=com,DC=example"
    assert certificate.mapped_subject == "CN=Bob,OU=Users"
    assert certificate.name == parse_name("CN=Bob,OU=Users,DC=example,DC=com")


def test_key_and_certificate_digests() -> None:
    encoded = der(((Oid.COMMON_NAME, "a"),))
    key = KEY.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    certificate = parse_certificate(encoded)
    assert certificate.cert_sha256 == hashlib.sha256(encoded).hexdigest()
    assert certificate.spki_sha256 == hashlib.sha256(key).hexdigest()


@pytest.mark.parametrize("encoded", [b"", b"x", der(((Oid.COMMON_NAME, "a"),))[:-1]])
def test_malformed_certificate_is_rejected(encoded: bytes) -> None:
    with pytest.raises(CertificateError, match="cannot read the peer certificate"):
        parse_certificate(encoded)


def test_latin_1_names_are_read_also_in_extensions() -> None:
    name = x509.DirectoryName(x509.Name([x509.NameAttribute(Oid.COMMON_NAME, "Z?rich")]))
    issued = in_latin_1(issue("Z?rich", LOOPBACK, x509.AuthorityKeyIdentifier(b"\x30\x99", [name], 1)))
    encoded = issued.certificate.public_bytes(Encoding.DER)
    certificate = parse_certificate(encoded)
    assert (certificate.subject, certificate.dns_names) == ("CN=Zürich", ("localhost",))
    assert certificate.cert_sha256 == hashlib.sha256(encoded).hexdigest()
    assert describe(encoded).issuer == "CN=Zürich" and not must_staple(encoded)


def test_serial_number_zero_puts_no_python_warning_into_the_log():
    """Some public roots have that number."""
    name, day = x509.Name([x509.NameAttribute(Oid.COMMON_NAME, "root")]), datetime.datetime(2020, 1, 1)
    builder = x509.CertificateBuilder(name, name, KEY.public_key(), 1, day, day)
    version_and_serial = bytes.fromhex("a003020102 0201")
    der = builder.sign(KEY, hashes.SHA256()).public_bytes(Encoding.DER)
    der = der.replace(version_and_serial + b"\1", version_and_serial + b"\0")
    script = f"from {parse_certificate.__module__} import parse_certificate; print(parse_certificate({der!r}).subject)"
    result = subprocess.run([sys.executable, "-c", script], cwd=REPOSITORY, capture_output=True, text=True, check=True)
    assert (result.stdout, result.stderr) == ("CN=root\n", "")
