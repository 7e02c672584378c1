"""Cluster and server hashes in the reply subjects of gateways."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from natsfleet.shared.wire.base62 import short_hash

_CHARS: Final = 6
_PREFIX: Final = b"_GR_."


def reply_hash(name: str) -> bytes:
    """Hash a cluster name or server ID."""
    return short_hash(name, chars=_CHARS).encode()


def gateway_reply_prefix(*, cluster: str, server_id: str) -> bytes:
    """Return the reply subject prefix that routes responses back to a server."""
    return _PREFIX + reply_hash(cluster) + b"." + reply_hash(server_id) + b"."


def find_client_cluster(reply: bytes, clusters: Iterable[str], *, local: str) -> str:
    """Return that one of `clusters` from which a request has crossed a gateway, otherwise `local`."""
    return next((name for name in clusters if reply.startswith(_PREFIX + reply_hash(name))), local)
