"""Finds the cluster of a requesting client. Gateways put its hash into the reply subject of stream requests."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from services.shared.cluster.reply_hashes import reply_hash

_PREFIX: Final = "_GR_."


def find_client_cluster(reply: bytes, clusters: Iterable[str], *, local: str) -> str:
    """Return the one of `clusters` from which a request crossed a gateway, otherwise `local`."""
    return next((name for name in clusters if reply.startswith(_PREFIX.encode() + reply_hash(name))), local)
