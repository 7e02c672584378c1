"""Closes the connections whose token was signed with a key that its identity provider has withdrawn."""

from __future__ import annotations

from collections.abc import Set

from natsfleet.router.connections.metadata import decode_metadata
from natsfleet.router.lifecycle.core import RouterCore
from natsfleet.shared.wire.close_reasons import CloseReason
from natsfleet.shared.wire.plurals import counted


def close_with_withdrawn_keys(core: RouterCore, issuer: str, fingerprints: Set[str]) -> None:
    """They get no error, so that a client that has a newer token logs in again."""
    closed = 0
    for view in core.engine.connections():
        if not view.metadata:
            continue
        metadata = decode_metadata(view.metadata)
        if metadata.issuer == issuer and metadata.token_key in fingerprints:
            core.engine.close(view.cid, CloseReason.CREDENTIALS_REVOKED)
            closed += 1
    if closed:
        core.log.warn(f"Closed {counted(closed, 'connection')}, because the issuer {issuer} has withdrawn their key")
