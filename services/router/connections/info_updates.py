"""Asynchronous INFO for connected clients: changed `connect_urls` or `max_payload`, and lame duck mode."""

from __future__ import annotations

from natsfleet.router.connections.connect_handler import RouterConfig
from natsfleet.router.connections.metadata import ConnectionMetadata, decode_metadata
from natsfleet.shared.engine.native import ForwardingEngine


def broadcast_info(engine: ForwardingEngine, config: RouterConfig, *, lame_duck: bool = False) -> None:
    """Send the current INFO to every authenticated client that supports asynchronous INFO."""
    for view in engine.connections():
        if view.metadata:
            info = encode_info_update(decode_metadata(view.metadata), cid=view.cid, config=config, lame_duck=lame_duck)
            if info is not None:
                engine.send_info([view.cid], info)


def encode_info_update(
    metadata: ConnectionMetadata, *, cid: int, config: RouterConfig, lame_duck: bool = False
) -> bytes | None:
    """Encode an INFO update, or return None if the client does not support asynchronous INFO."""
    if metadata.protocol < 1:
        return None
    limit = advertised_payload_bytes(metadata, config)
    return config.templates[metadata.listener].update(
        client_id=cid, client_ip=metadata.ip, max_payload_bytes=limit, lame_duck=lame_duck
    )


def advertised_payload_bytes(metadata: ConnectionMetadata, config: RouterConfig) -> int:
    """Return the `max_payload` of a client's INFO, against which its library checks each message."""
    account = config.directory.accounts.get(metadata.account)
    limit = config.directory.max_payload_bytes
    if account is not None and 0 <= account.max_payload_bytes < limit:
        limit = account.max_payload_bytes
    if metadata.max_payload_bytes is not None:
        limit = min(limit, metadata.max_payload_bytes)
    return limit
