"""Identify the trusted proxy that forwarded a CONNECT.

The proxy signs the INFO nonce with a trusted key and adds the signature to CONNECT. This is unrelated to the PROXY
protocol, which carries an address and is unauthenticated.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec import Struct

from natsfleet.shared.identity.nkeys import decode_raw_url, verify


class UntrustedProxy(Struct, frozen=True, kw_only=True):
    """The signature matches no trusted proxy. `debug_texts` are logged."""

    debug_texts: tuple[str, ...]


def verify_proxy_signature(signature: str, *, nonce: bytes, trusted: Sequence[str]) -> str | UntrustedProxy:
    """Return the trusted key that signed `nonce`. An empty nonce never verifies."""
    decoded = decode_raw_url(signature)
    if decoded is None:
        return UntrustedProxy(debug_texts=("Proxy signature not valid base64", "proxy is not trusted"))
    if nonce:
        for key in trusted:
            if verify(key, message=nonce, signature=decoded):
                return key
    return UntrustedProxy(debug_texts=("proxy is not trusted",))
