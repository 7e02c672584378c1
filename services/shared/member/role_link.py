"""How the engine holds a role link."""

from __future__ import annotations

from typing import Final

from services.shared.engine.handover import ConnectionKind, Handover
from services.shared.member.engine_limits import UNLIMITED_PAYLOAD, UNLIMITED_SUBSCRIPTIONS

FIRST_LINK_CID: Final = 1 << 62
"""Links are numbered from here, far from what clients ever get."""


def is_link(cid: int) -> bool:
    """True for the client id of a link."""
    return cid >= FIRST_LINK_CID


def link_handover(cid: int, *, kind: ConnectionKind, account: int = 0) -> Handover:
    """How the engine holds a link: admitted, trusted, without pings."""
    return Handover(
        cid=cid,
        account=account,
        permit=None,
        verbose=False,
        pedantic=False,
        echo=False,
        headers=True,
        no_responders=True,
        payload_max=UNLIMITED_PAYLOAD,
        subs_max=UNLIMITED_SUBSCRIPTIONS,
        ping_interval_ns=0,
        first_pong_info=b"",
        about=b"",
        system=True,
        connect_within_ns=None,
        kind=kind,
    )
