"""Checks changed certificate files as a client would, before a running server uses them. Does no I/O.

A server cannot know which roots its clients trust. It therefore compares the new files with those in use: what a client
could verify before, it must still be able to verify. Names are not compared, because a renewal may correct them.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from typing import NamedTuple

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.x509.oid import ExtendedKeyUsageOID

from natsfleet.shared.config.options.tls import TlsOptions
from natsfleet.shared.config.pem import has_broken_block, parse_certificates
from natsfleet.shared.identity.certificates import malformed_errors, with_readable_names


class RenewalError(Exception):
    """The message names the file and what a client would find wrong with it."""


class _Certificate(NamedTuple):
    """A certificate as it was signed, and its names."""

    signed: x509.Certificate
    subject: x509.Name
    issuer: x509.Name


class _Paths(NamedTuple):
    """The leaf and each valid certificate that a client can reach from it, and whether a root has issued one of them."""

    certificates: list[_Certificate]
    is_trusted: bool

    @property
    def issuers(self) -> list[x509.Name]:
        """A client that trusts one of these can verify the leaf."""
        return [each.issuer for each in self.certificates]

    @property
    def intermediates(self) -> set[x509.Name]:
        """A root does not count, because a client uses only its own copy of one."""
        return {each.subject for each in self.certificates[1:] if each.subject != each.issuer}

    @property
    def ends(self) -> list[x509.Name]:
        """The issuers at which the paths end."""
        return [name for name in self.issuers if name not in self.intermediates]


def check_renewal(
    new: TlsOptions,
    *,
    roles: Sequence[str],
    in_use: Sequence[TlsOptions],
    now_s: int,
    system_roots: Callable[[], list[bytes]],
) -> None:
    """Raise RenewalError if a file of `new` is unfit for the `roles` of server or client.

    Contents that a block `in_use` has already are not checked.
    """
    now, contents = datetime.fromtimestamp(now_s, UTC), {file.path: file.content for file in new.files}
    used = {file.content for tls in in_use for file in tls.files}
    for path in filter(None, (new.ca_file, *(pair.cert_file for pair in new.certificates))):
        if contents[path] in used:
            continue
        try:
            if has_broken_block(contents[path]):
                raise RenewalError("the file is cut off, or one of its blocks is damaged")
            if path == new.ca_file:
                _check_bundle(_load(contents[path]), now)
            earlier = next((tls for tls in in_use if _is_same_block(tls, new)), None)
            # The other nodes have certificates like this one's, and check them against the same bundle.
            for pair in new.certificates if path == new.ca_file and len(roles) > 1 else ():
                _check_chain(pair.cert_file, new, earlier, now, system_roots)
            if any(pair.cert_file == path for pair in new.certificates):
                _check_chain(path, new, earlier, now, system_roots)
                if lost := _list_lost_roles(roles, new=_read(new, path), old=_read(earlier, path) if earlier else []):
                    raise RenewalError(f"its extended key usage no longer allows {lost[0]} authentication")
        except RenewalError as error:
            raise RenewalError(f"{path}: {error}") from None


def is_verified_by(tls: TlsOptions, ca: bytes, *, at_s: int) -> bool:
    """Return whether a client that trusts only `ca`, in DER, accepts a certificate of `tls` at that time."""
    now = datetime.fromtimestamp(at_s, UTC)
    for pair in tls.certificates:
        chain = _read(tls, pair.cert_file)
        if chain and now <= chain[0].signed.not_valid_after_utc and _build_paths(chain, _parse([ca]), now).is_trusted:
            return True
    return False


def _is_same_block(old: TlsOptions, new: TlsOptions) -> bool:
    """Another path is a decision of the operator, and not a renewal."""
    return (old.certificates, old.ca_file) == (new.certificates, new.ca_file)


def _load(pem: bytes) -> list[_Certificate]:
    return _parse(parse_certificates(pem))


def _parse(ders: Sequence[bytes]) -> list[_Certificate]:
    """Leave out those that this library finds irregular, because the TLS library may accept them."""
    certificates = []
    for der in ders:
        try:
            readable = with_readable_names(signed := x509.load_der_x509_certificate(der))
            certificates.append(_Certificate(signed, readable.subject, readable.issuer))
        except malformed_errors():
            continue
    return certificates


def _read(tls: TlsOptions, path: str) -> list[_Certificate]:
    return _load(next((file.content for file in tls.files if file.path == path), b""))


def _find_invalidity(certificate: _Certificate, now: datetime) -> str:
    if now > certificate.signed.not_valid_after_utc:
        return f"expired at {certificate.signed.not_valid_after_utc:%Y-%m-%dT%H:%M:%SZ}"
    if now < certificate.signed.not_valid_before_utc:
        return f"is not valid before {certificate.signed.not_valid_before_utc:%Y-%m-%dT%H:%M:%SZ}"
    return ""


def _check_bundle(bundle: Sequence[_Certificate], now: datetime) -> None:
    if bundle and all(_find_invalidity(each, now) for each in bundle):
        raise RenewalError(f"no CA certificate is valid now; the first {_find_invalidity(bundle[0], now)}")


def _has_issued(issuer: _Certificate, certificate: _Certificate) -> bool:
    if issuer.subject != certificate.issuer:
        return False
    try:
        certificate.signed.verify_directly_issued_by(issuer.signed)
    except InvalidSignature:
        return False
    except (UnsupportedAlgorithm, TypeError, ValueError):
        return True  # only the names can be compared
    return True


def _build_paths(chain: Sequence[_Certificate], roots: Sequence[_Certificate], now: datetime) -> _Paths:
    """Follow every valid issuer in any order, and ignore the other certificates, as a client does (RFC 8446, 4.4.2)."""
    reached, valid = [chain[0]], [each for each in chain[1:] if not _find_invalidity(each, now)]
    for certificate in reached:  # grows meanwhile
        reached += [each for each in valid if each not in reached and _has_issued(each, certificate)]
    is_trusted = any(_has_issued(root, each) and not _find_invalidity(root, now) for root in roots for each in reached)
    return _Paths(reached, is_trusted)


def _allows(certificate: _Certificate, role: str) -> bool:
    try:
        usages = with_readable_names(certificate.signed).extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    except x509.ExtensionNotFound:
        return True
    except malformed_errors():
        return True
    wanted = ExtendedKeyUsageOID.SERVER_AUTH if role == "server" else ExtendedKeyUsageOID.CLIENT_AUTH
    return wanted in usages or ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE in usages


def _list_lost_roles(roles: Sequence[str], *, new: Sequence[_Certificate], old: Sequence[_Certificate]) -> list[str]:
    return [role for role in roles if new and old and _allows(old[0], role) and not _allows(new[0], role)]


def _check_chain(
    file: str, new: TlsOptions, old: TlsOptions | None, now: datetime, system_roots: Callable[[], list[bytes]]
) -> None:
    if not (chain := _read(new, file)):
        return
    if invalidity := _find_invalidity(chain[0], now):
        raise RenewalError(f"the certificate {invalidity}")
    # Only the file in use shows which of the further certificates the clients need.
    if old is None or not (old_chain := _read(old, file)):
        return
    public_roots = _parse(system_roots())
    paths = _build_paths(chain, [*_read(new, new.ca_file), *public_roots], now)
    if paths.is_trusted:
        return
    old_paths = _build_paths(old_chain, [*_read(old, old.ca_file), *public_roots], now)
    reaches_as_far = all(name in paths.issuers for name in old_paths.ends)
    if (old_paths.is_trusted or not reaches_as_far) and (gap := _find_gap(chain, paths, now)):
        raise RenewalError(gap)
    for name in paths.ends or paths.issuers:
        if old_paths.is_trusted or name in old_paths.intermediates:
            raise RenewalError(f"its chain lacks {name.rfc4514_string()}, which is not a trusted CA either")
    if chain[0].issuer == chain[0].subject and old_chain[0].issuer != old_chain[0].subject:
        raise RenewalError("it is self-signed, and the certificate in use is not")


def _find_gap(chain: Sequence[_Certificate], paths: _Paths, now: datetime) -> str:
    """Return why the paths end before the file does, or nothing if the file simply leads to another CA."""
    tops = [each for each in paths.certificates if each.issuer in paths.ends]
    for each in chain[1:]:
        is_needed = each.subject != each.issuer and any(_has_issued(each, top) for top in tops)
        if is_needed and (invalidity := _find_invalidity(each, now)):
            return f"the intermediate certificate {invalidity}"
    leaf = chain[0]
    if len(chain) > 1 and leaf.issuer != leaf.subject and not any(_has_issued(each, leaf) for each in chain[1:]):
        return f"no other certificate in the file is its issuer, {leaf.issuer.rfc4514_string()}"
    return ""
