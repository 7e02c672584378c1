"""Cluster and server hashes in the reply subjects of gateways and latency tracking."""

from __future__ import annotations

import hashlib
from typing import Final

_DIGITS: Final = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
_CHARS: Final = 6
_SERVER_CHARS: Final = 8


def reply_hash(name: str) -> bytes:
    """Hash a cluster name or server ID."""
    return _hash(name, _CHARS)


def server_hash(server_name: str) -> bytes:
    """Return the hash under which a server receives latency measurements."""
    return _hash(server_name, _SERVER_CHARS)


def _hash(name: str, chars: int) -> bytes:
    return bytes(_DIGITS[byte % len(_DIGITS)] for byte in hashlib.sha256(name.encode()).digest()[:chars])


def gateway_reply_prefix(*, cluster: str, server_id: str) -> bytes:
    """Return the reply subject prefix that routes responses back to a server."""
    return b"_GR_." + reply_hash(cluster) + b"." + reply_hash(server_id) + b"."
