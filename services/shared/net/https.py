"""TLS contexts for the HTTPS ports. Client certificates are not required.

The context offers a subset of the configured versions, cipher suites and curves. `ssl` accepts only one curve, so the
first supported one is used.
"""

from __future__ import annotations

import ssl
from collections.abc import Sequence
from typing import Final

from services.shared.config.options.tls import TlsOptions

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


def build_tls_context(options: TlsOptions) -> ssl.SSLContext:
    """Build a server context. Raise OSError or ValueError if the files or settings are unusable."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = _VERSIONS.get(options.min_version, ssl.TLSVersion.TLSv1_2)
    if options.cipher_suites:
        _choose_suites(context, options.cipher_suites)
    if options.curve_preferences:
        _choose_curve(context, options.curve_preferences)
    for certificate in options.certificates:
        context.load_cert_chain(certificate.cert_file, certificate.key_file)
    return context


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
    raise ValueError(f"curve_preferences has no curve supported by the HTTPS listener: {', '.join(curves)}")
