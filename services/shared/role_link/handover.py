"""Engine settings for role link connections."""

from __future__ import annotations

from typing import Final

from services.shared.engine.handover import Admission, ConnKind
from services.shared.engine.handover import ConnectOptions as ProtocolOptions
from services.shared.engine.limits import UNLIMITED_PAYLOAD, UNLIMITED_SUBSCRIPTIONS

FIRST_LINK_CID: Final = 1 << 62
"""First connection ID for role links, far above any client ID."""


def is_link(cid: int) -> bool:
    """Return whether `cid` belongs to a role link."""
    return cid >= FIRST_LINK_CID


def link_handover(cid: int, *, kind: ConnKind, account: int = 0) -> Admission:
    """Build the handover for a role link: authenticated, trusted and without pings."""
    return Admission(
        cid=cid,
        account=account,
        permissions=None,
        options=ProtocolOptions(headers=True, no_responders=True),
        payload_max=UNLIMITED_PAYLOAD,
        subs_max=UNLIMITED_SUBSCRIPTIONS,
        ping_interval_ns=0,
        system=True,
        auth_timeout_ns=None,
        kind=kind,
    )
