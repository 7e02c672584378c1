"""TLS options."""

from typing import Annotated

from msgspec import Struct

from natsfleet.shared.config.options.fields import Derived, Option
from natsfleet.shared.config.units import SECOND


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

    mode: Annotated[str, Option("mode", "ocsp.parse_mode")] = "auto"
    urls: Annotated[tuple[str, ...], Option("url urls", "ocsp.parse_urls")] = ()
    clock_skew_ns: Annotated[int, Option("allowed_clockskew", "ocsp.parse_staple_clock_skew")] = 30 * SECOND


class OcspPeerOptions(Struct, frozen=True, kw_only=True):
    """An enabled `ocsp_peer` block. `default_ttl_ns` is the validity of a response that names no next update."""

    timeout_ns: Annotated[int, Option("ca_timeout", "ocsp.parse_timeout")] = 2 * SECOND
    clock_skew_ns: Annotated[int, Option("allowed_clockskew", "ocsp.parse_clock_skew")] = 30 * SECOND
    default_ttl_ns: Annotated[int, Option("cache_ttl_when_next_update_unset", "ocsp.parse_default_ttl")] = 3600 * SECOND
    warn_only: Annotated[bool, Option("warn_only", "boolean")] = False
    unknown_is_good: Annotated[bool, Option("unknown_is_good", "boolean")] = False
    allow_when_ca_unreachable: Annotated[bool, Option("allow_when_ca_unreachable", "boolean")] = False


class OcspCacheOptions(Struct, frozen=True, kw_only=True):
    """The `ocsp_cache` block, for the responses about peers. `kind` is local or none."""

    kind: Annotated[str, Option("type", "ocsp.parse_cache_type")] = "local"
    directory: Annotated[str, Option("local_store", "ocsp.parse_directory")] = "_rc_"
    preserve_revoked: Annotated[bool, Option("preserve_revoked", "boolean")] = False
    save_interval_ns: Annotated[int, Option("save_interval", "ocsp.parse_save_interval")] = 300 * SECOND


class TlsOptions(Struct, frozen=True, kw_only=True):
    """A `tls` block.

    `handshake_first_delay_ns` is None to send INFO first, 0 to handshake first, or the delay before falling back to
    INFO. `certificates_listed` means a `certs` array was used. `insecure` applies only to outbound connections.
    `verify_if_given` is `verify: optional`. `check_known_urls` accepts only servers whose certificate matches a
    configured URL.
    """

    certificates: Annotated[tuple[TlsCertificate, ...], Derived()] = ()
    certificates_listed: Annotated[bool, Derived()] = False
    ca_file: Annotated[str, Option("ca_file", "tls.parse_file")] = ""
    verify: Annotated[bool, Derived()] = False
    verify_if_given: Annotated[bool, Derived()] = False
    verify_and_map: Annotated[bool, Derived()] = False
    insecure: Annotated[bool, Option("insecure", "tls.parse_boolean")] = False
    check_known_urls: Annotated[bool, Derived()] = False
    timeout_ns: Annotated[int, Option("timeout", "tls.parse_timeout")] = 2 * SECOND
    cipher_suites: Annotated[tuple[str, ...], Option("cipher_suites", "tls.parse_cipher_suites")] = ()
    curve_preferences: Annotated[tuple[str, ...], Option("curve_preferences", "tls.parse_curves")] = ()
    min_version: Annotated[str, Option("min_version", "tls.parse_min_version")] = "1.2"
    pinned_certs: Annotated[tuple[str, ...], Option("pinned_certs", "tls.parse_pinned_certs")] = ()
    connection_rate_limit: Annotated[int, Option("connection_rate_limit", "tls.parse_rate_limit")] = 0
    handshake_first_delay_ns: Annotated[
        int | None, Option("handshake_first first immediate", "tls.parse_handshake_first")
    ] = None
    ocsp_peer: Annotated[OcspPeerOptions | None, Option("ocsp_peer", "ocsp.parse_ocsp_peer")] = None
    files: Annotated[tuple[TlsFile, ...], Derived()] = ()
    """The referenced files as they were checked. A role uses these, so it can restart while those on disk are bad."""
