"""TLS contexts for the HTTPS port, which requires no client certificates, and for HTTP clients.

A context offers a subset of the configured versions, cipher suites and curves. `ssl` accepts only one curve, so the
first supported one is used.
"""

from __future__ import annotations

import ssl
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from natsfleet.shared.config.options.tls import TlsOptions
from natsfleet.shared.config.pem import CERTIFICATE, PemBlock
from natsfleet.shared.linux.process import create_memory_file, format_descriptor_path
from natsfleet.shared.net.tls_files import CertificatePair, load_pairs, load_roots

_VERSIONS: Final = {"1.2": ssl.TLSVersion.TLSv1_2, "1.3": ssl.TLSVersion.TLSv1_3}
_SUITES: Final = {
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256": "ECDHE-ECDSA-AES128-GCM-SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384": "ECDHE-ECDSA-AES256-GCM-SHA384",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256": "ECDHE-ECDSA-CHACHA20-POLY1305",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256": "ECDHE-RSA-AES128-GCM-SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384": "ECDHE-RSA-AES256-GCM-SHA384",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256": "ECDHE-RSA-CHACHA20-POLY1305",
}
"""OpenSSL names of TLS 1.2 suites. As in nats-server, TLS 1.3 suites are not configurable."""
_CURVES: Final = {"CurveP256": "prime256v1", "CurveP384": "secp384r1", "CurveP521": "secp521r1"}
"""Curves that have different names in OpenSSL."""
_WEAK_CHAIN_ERRORS: Final = ("CA_MD_TOO_WEAK", "CA_KEY_TOO_SMALL")


def build_tls_context(options: TlsOptions) -> ssl.SSLContext:
    """Build a server context. Raise OSError or ValueError if the files or settings are unusable."""
    return _build(ssl.PROTOCOL_TLS_SERVER, options)


class ServerContexts:
    """The contexts for a port's connections. Raise OSError or ValueError if the files or settings are unusable.

    With `verify`, clients need a certificate, and cannot resume a session, because OpenSSL would not verify it again.
    """

    def __init__(self, options: TlsOptions, *, verify: bool = False) -> None:
        self._options = options
        self._roots = load_roots(options) if verify else None
        self._context = self._build()

    def next(self) -> ssl.SSLContext:
        """Return the context for a new connection."""
        # `ssl` can neither turn off nor empty the cache of TLS 1.2 sessions.
        if self._roots is not None and self._context.session_stats()["number"]:
            self._context = self._build()
        return self._context

    def _build(self) -> ssl.SSLContext:
        context = build_tls_context(self._options)
        if self._roots is not None:
            _verify_peers(context, self._roots)
            context.options |= ssl.OP_NO_TICKET
            context.num_tickets = 0
        return context


def build_client_context(options: TlsOptions) -> ssl.SSLContext:
    """Build a client context. Raise OSError or ValueError if the files or settings are unusable."""
    if options.ocsp_peer is not None:
        raise ValueError("'ocsp_peer' is not supported for HTTP clients such as the URL resolver")
    # `ssl.create_default_context` is strict from Python 3.13 on, and rejects certificates that nats-server accepts.
    context = _build(ssl.PROTOCOL_TLS_CLIENT, options)
    if options.insecure:
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        return context
    context.hostname_checks_common_name = False
    _verify_peers(context, load_roots(options))
    return context


def _verify_peers(context: ssl.SSLContext, roots: Sequence[bytes]) -> None:
    """Require a certificate that chains to one of the roots."""
    context.verify_mode = ssl.CERT_REQUIRED
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    for root in roots:
        with suppress(ssl.SSLError):  # As on the other ports, a malformed root is skipped.
            context.load_verify_locations(cadata=root)


def describe_http_error(error: BaseException) -> str:
    """Return the first message in a chain of exceptions. On trio, httpx gives a failed handshake none of its own."""
    cause: BaseException | None = error
    while cause is not None and not str(cause):
        cause = cause.__cause__ or cause.__context__
    return type(error).__name__ if cause is None else str(cause)


def _build(protocol: int, options: TlsOptions) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)
    context.minimum_version = _VERSIONS.get(options.min_version, ssl.TLSVersion.TLSv1_2)
    if options.cipher_suites:
        _choose_suites(context, options.cipher_suites)
    if options.curve_preferences:
        _choose_curve(context, options.curve_preferences)
    for pair in load_pairs(options):
        _use_pair(context, pair)
    return context


def _use_pair(context: ssl.SSLContext, pair: CertificatePair) -> None:
    # `ssl` loads keys only from a path, and only in strict PEM. A file in memory keeps the key off the disk.
    with open(create_memory_file("secret"), "wb", buffering=0) as file:
        file.write(b"".join(PemBlock(kind=CERTIFICATE, der=der).encode() for der in pair.chain))
        file.write(pair.key_block.encode())
        path = format_descriptor_path(file.fileno())
        try:
            context.load_cert_chain(path)
        except ssl.SSLError as error:
            if error.reason not in _WEAK_CHAIN_ERRORS or context.protocol != ssl.PROTOCOL_TLS_SERVER:
                raise
            # The client port serves such a chain too and leaves the verdict to the client.
            suites = [suite["name"] for suite in context.get_ciphers()]
            context.set_ciphers(":".join(("@SECLEVEL=0", *suites)))
            context.load_cert_chain(path)


def _choose_suites(context: ssl.SSLContext, suites: Sequence[str]) -> None:
    named = [_SUITES[suite] for suite in suites if suite in _SUITES]
    if named:
        context.set_ciphers(":".join(named))
    else:
        # No usable TLS 1.2 suite is configured, so disable TLS 1.2.
        context.minimum_version = ssl.TLSVersion.TLSv1_3


def _choose_curve(context: ssl.SSLContext, curves: Sequence[str]) -> None:
    for curve in curves:
        try:
            context.set_ecdh_curve(_CURVES.get(curve, curve))
        except ValueError:
            continue
        return
    raise ValueError(f"curve_preferences has no curve supported for HTTPS: {', '.join(curves)}")
