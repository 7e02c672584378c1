"""Let a leafnode use the streams of a hub with which it shares the JetStream domain and the system account.

Normally `$JS.API.>`, `$KV.>` and `$OBJ.>` are denied on a leafnode connection. The leafnode asks for sharing on its
system account connection. The hub then lifts the incoming deny on all connections of that server and says so on each;
only then does the leafnode lift its outgoing deny, so it never violates the hub's permissions. Requests flow towards
the hub only.
"""

from __future__ import annotations

from collections.abc import Callable

from msgspec import Struct
from msgspec.structs import replace

from natsfleet.router.leafnodes.policy import with_denied
from natsfleet.shared.identity.permissions import Permissions
from natsfleet.shared.role_link.info import HubRefusal


class LeafConnection(Struct, frozen=True, kw_only=True):
    """`permissions` are the configured ones, `blocked` the JetStream subjects that are denied on top of them."""

    server_id: str
    permissions: Permissions
    blocked: tuple[str, ...]

    def effective(self, *, opens_incoming: bool = False, opens_outgoing: bool = False) -> Permissions:
        """Return the permissions for the engine to enforce."""
        # `blocked` separates the domains. It does not forbid reading another domain's buckets through its API.
        subscribe = self.permissions.subscribe
        return with_denied(
            replace(self.permissions, read_deny=() if subscribe is None else subscribe.deny),
            incoming=() if opens_incoming else self.blocked,
            outgoing=() if opens_outgoing else self.blocked,
        )


class SharedDomain:
    """Hub and leafnode sides of domain sharing.

    `apply` sets a connection's permissions; `offer` notifies a leafnode.
    """

    def __init__(
        self, *, apply: Callable[[int, Permissions], None], offer: Callable[[int], None], defers: bool
    ) -> None:
        self._apply = apply
        self._offer = offer
        self._defers = defers
        self._leafnodes: dict[int, LeafConnection] = {}
        self._extending: dict[int, str] = {}
        self._hubs: dict[int, LeafConnection] = {}
        self._offering: set[int] = set()
        self.on_offer: Callable[[], None] = lambda: None
        """Called when a hub offers its streams."""
        self.on_refusal: Callable[[HubRefusal], None] = lambda refusal: None
        """Called when a hub turns out not to."""

    def leaf_joined(self, cid: int, leaf: LeafConnection, *, extends: bool) -> None:
        """Register a leafnode. `extends` is true for a system account connection that may share this server's domain."""
        self._leafnodes[cid] = leaf
        if extends:
            self._extending[cid] = leaf.server_id
        if leaf.server_id in self._extending.values():
            for leaf_cid, connection in self._leafnodes.items() if extends else [(cid, leaf)]:
                if connection.server_id == leaf.server_id:
                    self._apply(leaf_cid, connection.effective(opens_incoming=True))
                    self._offer(leaf_cid)

    def hub_joined(self, cid: int, hub: LeafConnection) -> None:
        """Register a connection to a hub."""
        self._hubs[cid] = hub

    def hub_offered(self, cid: int) -> None:
        """Record that the hub accepts JetStream requests on this connection."""
        self._offering.add(cid)
        self._apply(cid, self._hubs[cid].effective(opens_outgoing=self._defers))
        self.on_offer()

    def end_wait(self, cid: int) -> None:
        """Take the silence of a hub that is still connected as its refusal."""
        if cid in self._hubs and cid not in self._offering:
            self.on_refusal("not_offered")

    def defer(self, defers: bool) -> None:
        """Set whether local JetStream defers API requests to the hub. Only one of the two may respond."""
        self._defers = defers
        for cid in self._offering:
            self._apply(cid, self._hubs[cid].effective(opens_outgoing=defers))

    def remove(self, cid: int) -> None:
        """Remove a closed connection."""
        self._leafnodes.pop(cid, None)
        self._extending.pop(cid, None)
        self._hubs.pop(cid, None)
        self._offering.discard(cid)
