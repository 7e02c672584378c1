"""Lame duck mode: INFO updates for clients and the eviction rate."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from services.router.auth.directory import ListenerKind
from services.router.connections.connect_handler import RouterConfig

PAUSE_MAX_NS: Final = 1_000_000_000
WINDOW_MIN_NS: Final = 1_000_000_000


def eviction_pause_ns(*, clients: int, window_ns: int) -> int:
    """Return the maximum delay between evictions: the window divided by the client count, capped at one second."""
    window_ns = window_ns if window_ns > 0 else WINDOW_MIN_NS
    return min(window_ns // max(clients, 1), PAUSE_MAX_NS)


def lame_duck_info(metadata: Mapping[str, Any], *, cid: int, config: RouterConfig) -> bytes | None:
    """Encode the INFO with `ldm` set, or return None if the client does not support asynchronous INFO."""
    return update_info(metadata, cid=cid, config=config, lame_duck=True)


def update_info(
    metadata: Mapping[str, Any], *, cid: int, config: RouterConfig, lame_duck: bool = False
) -> bytes | None:
    """Encode an INFO update, or return None if the client does not support asynchronous INFO."""
    if metadata.get("proto", 0) < 1:
        return None
    account = config.directory.accounts.get(metadata["account"])
    limit = config.directory.max_payload_bytes
    if account is not None and 0 <= account.max_payload_bytes < limit:
        limit = account.max_payload_bytes
    limit = min(limit, metadata.get("payload_max", limit))
    return config.templates[ListenerKind(metadata["listener"])].update(
        client_id=cid, client_ip=metadata["ip"], max_payload_bytes=limit, lame_duck=lame_duck
    )
