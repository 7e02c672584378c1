"""Native TLS configurations, sans-IO sessions and their errors (`engine/drive/src/tls`)."""

from services.shared.engine._native import (
    NotTlsError,
    TlsClient,
    TlsConfigError,
    TlsError,
    TlsServer,
    TlsSession,
    spki_sha256,
)

__all__ = ["NotTlsError", "TlsClient", "TlsConfigError", "TlsError", "TlsServer", "TlsSession", "spki_sha256"]
