"""TLS options."""

from __future__ import annotations

from msgspec import Struct

from services.shared.config.units import SECOND


class TlsCertificate(Struct, frozen=True, kw_only=True):
    """Paths of a certificate chain and its private key."""

    cert_file: str
    key_file: str


class TlsFile(Struct, frozen=True):
    """The content of a certificate, key or CA file."""

    path: str
    content: bytes

    def __repr__(self) -> str:
        return f"TlsFile({self.path!r})"  # The content may be a private key.


class OcspOptions(Struct, frozen=True, kw_only=True):
    """The `ocsp` block, for stapling. `mode` is auto, must, always or never. `urls` override a certificate's own.

    `clock_skew_ns` applies to this server's responses and to those about its routes and gateways.
    """

    mode: str = "auto"
    urls: tuple[str, ...] = ()
    clock_skew_ns: int = 30 * SECOND


class OcspPeerOptions(Struct, frozen=True, kw_only=True):
    """An enabled `ocsp_peer` block. `default_ttl_ns` is the validity of a response that names no next update."""

    timeout_ns: int = 2 * SECOND
    clock_skew_ns: int = 30 * SECOND
    default_ttl_ns: int = 3600 * SECOND
    warn_only: bool = False
    unknown_is_good: bool = False
    allow_when_ca_unreachable: bool = False


class OcspCacheOptions(Struct, frozen=True, kw_only=True):
    """The `ocsp_cache` block, for the responses about peers. `kind` is local or none."""

    kind: str = "local"
    directory: str = "_rc_"
    preserve_revoked: bool = False
    save_interval_ns: int = 300 * SECOND


class TlsOptions(Struct, frozen=True, kw_only=True):
    """A `tls` block.

    `handshake_first_delay_ns` is None to send INFO first, 0 to handshake first, or the delay before falling back to
    INFO. `certificates_listed` means a `certs` array was used. `insecure` applies only to outbound connections.
    `verify_if_given` is `verify: optional`. `check_known_urls` accepts only servers whose certificate matches a
    configured URL.
    """

    certificates: tuple[TlsCertificate, ...] = ()
    certificates_listed: bool = False
    ca_file: str = ""
    verify: bool = False
    verify_if_given: bool = False
    verify_and_map: bool = False
    insecure: bool = False
    check_known_urls: bool = False
    timeout_ns: int = 2 * SECOND
    cipher_suites: tuple[str, ...] = ()
    curve_preferences: tuple[str, ...] = ()
    min_version: str = "1.2"
    pinned_certs: tuple[str, ...] = ()
    connection_rate_limit: int = 0
    handshake_first_delay_ns: int | None = None
    ocsp_peer: OcspPeerOptions | None = None
    files: tuple[TlsFile, ...] = ()
    """The referenced files as they were checked. A role uses these, so it can restart while those on disk are bad."""
