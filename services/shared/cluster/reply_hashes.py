"""Cluster and server hashes in `_GR_` gateway reply subjects."""

from __future__ import annotations

import hashlib
from typing import Final

_DIGITS: Final = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
_CHARS: Final = 6


def reply_hash(name: str) -> bytes:
    """Hash a cluster name or server ID."""
    return bytes(_DIGITS[byte % len(_DIGITS)] for byte in hashlib.sha256(name.encode()).digest()[:_CHARS])


def gateway_reply_prefix(*, cluster: str, server_id: str) -> bytes:
    """Return the reply subject prefix that routes responses back to a server."""
    return b"_GR_." + reply_hash(cluster) + b"." + reply_hash(server_id) + b"."
