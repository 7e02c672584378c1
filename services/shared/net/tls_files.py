"""Reads the certificates, keys and roots of a `tls` block. Every TLS library gets them from here."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Final

from msgspec import Struct

from natsfleet.shared.config.errors import describe_os_error
from natsfleet.shared.config.options.tls import TlsOptions
from natsfleet.shared.config.pem import PemBlock, PemError, parse_certificates, parse_chain, parse_key

_SYSTEM_BUNDLES: Final = (
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/pki/tls/cacert.pem",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/cert.pem",
)
"""CA bundle paths on Linux and BSD, most common first."""


class CertificatePair(Struct, frozen=True, kw_only=True):
    """A DER certificate chain, leaf first, and its private key."""

    chain: list[bytes]
    key_block: PemBlock

    @property
    def key(self) -> bytes:
        """The key in DER."""
        return self.key_block.der


def load_pairs(options: TlsOptions) -> list[CertificatePair]:
    """Read the certificates and keys. Raise PemError (a ValueError) if a file is unreadable or invalid."""
    pairs: list[CertificatePair] = []
    for number, files in enumerate(options.certificates, start=1):
        try:
            chain = load_chain(options, files.cert_file)
            pairs.append(CertificatePair(chain=chain, key_block=parse_key(read_file(options, files.key_file))))
        except PemError as error:
            which = f" {number}/{len(options.certificates)}" if options.certificates_listed else ""
            raise PemError(f"error parsing X509 certificate/key pair{which}: {error}") from None
    return pairs


def load_chain(options: TlsOptions, cert_file: str) -> list[bytes]:
    """Return the DER certificates of a file, leaf first. Raise PemError if it is unreadable or has none."""
    return parse_chain(read_file(options, cert_file))


def load_roots(options: TlsOptions) -> list[bytes]:
    """Return the DER certificates of `ca_file`, or else the system's, which may be none. May raise PemError."""
    if path := options.ca_file or os.environ.get("SSL_CERT_FILE"):
        return parse_certificates(read_file(options, path))
    for path in _SYSTEM_BUNDLES:
        with suppress(PemError):
            if roots := parse_certificates(read_file(options, path)):
                return roots
    return []


def read_file(options: TlsOptions, path: str) -> bytes:
    """Return a file as the configuration has loaded it, or else from the disk. Raise PemError if it is unreadable."""
    for loaded in options.files:
        if loaded.path == path:
            return loaded.content
    try:
        with open(path, "rb") as file:
            return file.read()
    except OSError as error:
        raise PemError(describe_os_error(error, path)) from None
