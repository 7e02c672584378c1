"""Checks a certificate against `pinned_certs` after its TLS handshake, because a reload can change the pins."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from services.shared.engine.native import spki_sha256

UNPINNED_TEXT: Final = "a reload has removed the certificate from pinned_certs during the handshake"


def matches_pins(certificate_der: bytes | None, pins: Collection[str]) -> bool:
    """Return whether the pins allow a peer's certificate. An empty list allows every peer."""
    return not pins or (certificate_der is not None and (spki_sha256(certificate_der) or b"").hex() in pins)
