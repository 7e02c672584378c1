"""Certificate authentication between servers (`verify_and_map`, `verify_cert_and_check_known_urls`)."""

from __future__ import annotations

from msgspec import Struct

from natsfleet.shared.identity.certificates import PeerCertificate
from natsfleet.shared.identity.distinguished_names import parse_name, same_relative_names
from natsfleet.shared.identity.errors import NameSyntaxError


class CertificateAuth(Struct, frozen=True, kw_only=True):
    """Authorizes certificates that map to `user` or have a DNS name in `hosts`. Empty values match nothing."""

    user: str = ""
    hosts: tuple[str, ...] = ()

    def authorizes(self, certificate: PeerCertificate) -> bool:
        if any(_matches_host(dns_name, host) for dns_name in certificate.dns_names for host in self.hosts):
            return True
        if not self.user or not certificate.has_identity:
            return False
        candidates = (
            *certificate.emails,
            *certificate.dns_names,
            *certificate.uris,
            certificate.subject_with_domain,
            certificate.mapped_subject,
        )
        return self.user in candidates or _is_subject(self.user, certificate)


def _matches_host(dns_name: str, host: str) -> bool:
    """Return whether a certificate's DNS name, whose first label may be `*`, matches `host`."""
    labels, host_labels = dns_name.lower().split("."), host.lower().split(".")
    if len(labels) != len(host_labels):
        return False
    return labels == host_labels or (labels[0] == "*" and labels[1:] == host_labels[1:])


def _is_subject(user: str, certificate: PeerCertificate) -> bool:
    if certificate.name is None:
        return False
    try:
        name = parse_name(user)
    except NameSyntaxError:
        return False
    return name == certificate.name or same_relative_names(name, certificate.name)
