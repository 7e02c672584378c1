"""What a leafnode's login needs of the hub's agreement on who has a name. `system/clones.py` implements it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from natsfleet.router.auth.result import Rejected
from natsfleet.router.leafnodes.duplicates import Site
from natsfleet.router.leafnodes.registry import LeafPeer


class NameClaims(Protocol):
    """A connection claims its name before it is admitted, and keeps it until it closes."""

    def has_claimed(self, cid: int) -> bool: ...

    def release(self, cid: int) -> None: ...

    async def claim(self, peer: LeafPeer) -> Rejected | None:
        """Return the refusal if another server has the name."""

    def start_claim(self, peer: LeafPeer, on_result: Callable[[Rejected | None], None]) -> None:
        """Run `claim` in the background."""

    def on_both_admitted(self, own: LeafPeer, other: Site) -> None:
        """Close one of two servers that nodes have admitted while they could not reach each other."""
