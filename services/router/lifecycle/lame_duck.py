"""Lame duck mode: INFO updates for clients and the eviction rate."""

from __future__ import annotations

from typing import Final

from services.router.connections.connect_handler import RouterConfig
from services.router.connections.metadata import ConnectionMetadata

PAUSE_MAX_NS: Final = 1_000_000_000
WINDOW_MIN_NS: Final = 1_000_000_000


def eviction_pause_ns(*, clients: int, window_ns: int) -> int:
    """Return the maximum delay between evictions: the window divided by the client count, capped at one second."""
    window_ns = window_ns if window_ns > 0 else WINDOW_MIN_NS
    return min(window_ns // max(clients, 1), PAUSE_MAX_NS)


def lame_duck_info(metadata: ConnectionMetadata, *, cid: int, config: RouterConfig) -> bytes | None:
    """Encode the INFO with `ldm` set, or return None if the client does not support asynchronous INFO."""
    return update_info(metadata, cid=cid, config=config, lame_duck=True)


def update_info(
    metadata: ConnectionMetadata, *, cid: int, config: RouterConfig, lame_duck: bool = False
) -> bytes | None:
    """Encode an INFO update, or return None if the client does not support asynchronous INFO."""
    if metadata.protocol < 1:
        return None
    account = config.directory.accounts.get(metadata.account)
    limit = config.directory.max_payload_bytes
    if account is not None and 0 <= account.max_payload_bytes < limit:
        limit = account.max_payload_bytes
    if metadata.max_payload_bytes is not None:
        limit = min(limit, metadata.max_payload_bytes)
    return config.templates[metadata.listener].update(
        client_id=cid, client_ip=metadata.ip, max_payload_bytes=limit, lame_duck=lame_duck
    )
