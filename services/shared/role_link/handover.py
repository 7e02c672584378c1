"""Engine settings for role link connections."""

from __future__ import annotations

from typing import Final

from services.shared.engine.handover import ConnectionKind, Handover
from services.shared.engine.limits import UNLIMITED_PAYLOAD, UNLIMITED_SUBSCRIPTIONS

FIRST_LINK_CID: Final = 1 << 62
"""First connection ID for role links, far above any client ID."""


def is_link(cid: int) -> bool:
    """Return whether `cid` belongs to a role link."""
    return cid >= FIRST_LINK_CID


def link_handover(cid: int, *, kind: ConnectionKind, account: int = 0) -> Handover:
    """Build the handover for a role link: authenticated, trusted and without pings."""
    return Handover(
        cid=cid,
        account=account,
        permissions=None,
        verbose=False,
        pedantic=False,
        echo=False,
        headers=True,
        no_responders=True,
        payload_max=UNLIMITED_PAYLOAD,
        subs_max=UNLIMITED_SUBSCRIPTIONS,
        ping_interval_ns=0,
        first_pong_info=b"",
        metadata=b"",
        system=True,
        auth_timeout_ns=None,
        kind=kind,
    )
