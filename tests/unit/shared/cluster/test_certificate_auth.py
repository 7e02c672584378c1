"""Certificate authentication between servers."""

from __future__ import annotations

import pytest

from natsfleet.shared.cluster.certificate_auth import CertificateAuth
from natsfleet.shared.identity.certificates import PeerCertificate
from natsfleet.shared.identity.distinguished_names import parse_name

HOSTS = CertificateAuth(hosts=("n1.east.example", "10.0.0.1"))


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("n1.east.example", True),
        ("N1.East.Example", True),
        ("*.east.example", True),
        ("10.0.0.1", True),
        ("n2.east.example", False),
        ("east.example", False),
        ("*.n1.east.example", False),
        ("*.*.example", False),
        ("*", False),
        ("", False),
    ],
)
def test_dns_name_matches_known_host(name: str, expected: bool) -> None:
    assert HOSTS.authorizes(PeerCertificate(dns_names=("other.example", name))) == expected


def test_only_dns_names_match_hosts() -> None:
    certificate = PeerCertificate(emails=("n1.east.example",), uris=("n1.east.example",), subject="CN=n1.east.example")
    assert not HOSTS.authorizes(certificate)


@pytest.mark.parametrize(
    "certificate",
    [
        PeerCertificate(emails=("route@example",)),
        PeerCertificate(dns_names=("x", "route@example")),
        PeerCertificate(uris=("route@example",)),
        PeerCertificate(subject="x", mapped_subject="route@example"),
        PeerCertificate(subject="x", subject_with_domain="route@example"),
    ],
)
def test_user_matches_any_certificate_identity(certificate: PeerCertificate) -> None:
    assert CertificateAuth(user="route@example").authorizes(certificate)
    assert not CertificateAuth(user="somebody").authorizes(certificate)


def test_subject_is_compared_as_distinguished_name() -> None:
    certificate = PeerCertificate(name=parse_name("CN=route,O=example"), subject="CN=route,O=example")
    assert CertificateAuth(user="O=example, CN=route").authorizes(certificate)
    assert not CertificateAuth(user="CN=route").authorizes(certificate)
    assert not CertificateAuth(user="no name").authorizes(certificate)


def test_empty_rules_reject_all() -> None:
    assert not CertificateAuth().authorizes(PeerCertificate(dns_names=("",), emails=("",)))
