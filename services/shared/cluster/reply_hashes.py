"""Cluster and server hashes in the reply subjects of gateways."""

from __future__ import annotations

from typing import Final

from services.shared.wire.base62 import short_hash

_CHARS: Final = 6


def reply_hash(name: str) -> bytes:
    """Hash a cluster name or server ID."""
    return short_hash(name, chars=_CHARS).encode()


def gateway_reply_prefix(*, cluster: str, server_id: str) -> bytes:
    """Return the reply subject prefix that routes responses back to a server."""
    return b"_GR_." + reply_hash(cluster) + b"." + reply_hash(server_id) + b"."
