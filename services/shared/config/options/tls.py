"""The `tls` blocks: certificates, and what is asked of the other side."""

from __future__ import annotations

from msgspec import Struct

from services.shared.config.units import SECOND


class TlsCertificate(Struct, frozen=True, kw_only=True):
    """A certificate chain and its key, as paths."""

    cert_file: str
    key_file: str


class TlsOptions(Struct, frozen=True, kw_only=True):
    """One `tls` block. `handshake_first_delay_ns`: None = INFO first; 0 = handshake first; >0 = wait, then fall back.

    `certificates_listed`: they came from a `certs` array. `insecure` only matters to a side that dials. `check_known_urls`:
    between servers, only those hosts may come that are dialled, too.
    """

    certificates: tuple[TlsCertificate, ...] = ()
    certificates_listed: bool = False
    ca_file: str = ""
    verify: bool = False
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
    files_digest: str = ""
    """Over the content of all files named here, so that renewed certificates make a difference on reload."""
