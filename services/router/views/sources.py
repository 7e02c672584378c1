"""Where the endpoints of a router have their figures from."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from msgspec import Struct

from services.router.admission.desk import Desk
from services.router.closed_ring import ClosedRing
from services.router.newcomers import arrived, unsettled_note
from services.shared.engine.forwarding import Forwarding
from services.shared.engine.views import AccountView, ConnectionView
from services.shared.member.accounts import AccountNumbers
from services.shared.member.system_services import Asker
from services.shared.wire.json_text import read_short

if TYPE_CHECKING:
    from services.router.leafs.leaf_roster import LeafPeer
    from services.router.views.node_counters import Counters
    from services.shared.member.gateways.remote_clusters import RemoteClusters
    from services.shared.member.routes.peer import Peer


class Sources(Struct, frozen=True, kw_only=True):
    """The parts of a router that know, and its clock. `unique_id` names events.

    `peers` are the servers with routes, `leafs` those with leaf
    node connections, `clusters` the other clusters where there are gateways. `known` has the names of all other servers that
    told of themselves, by id; `reload` asks for a reload, and `profile` for a profile, on behalf of somebody. `is_leaving`
    is true in lame duck mode; `streams` are the figures of the node's streams, as they were told last.
    """

    server_id: str
    engine: Forwarding
    desk: Desk
    numbers: AccountNumbers
    ring: ClosedRing
    wall_ns: Callable[[], int]
    unique_id: Callable[[], str]
    peers: Callable[[], Sequence[Peer]]
    leafs: Callable[[], Sequence[LeafPeer]]
    clusters: Callable[[], RemoteClusters | None]
    known: Callable[[], Mapping[str, str]]
    reload: Callable[[Asker], None]
    profile: Callable[[Asker, Mapping[str, Any]], None]
    is_leaving: Callable[[], bool]
    streams: Callable[[], dict[str, Any]] = dict
    cluster_of: Callable[[str], str] = lambda server_id: ""
    unreachable_routes: Callable[[], list[str]] = list
    siblings: Callable[[], Sequence[Counters]] = tuple
    """The counters of the node's other routers."""

    def leafs_of(self, account: str) -> int:
        """How many leaf node connections an account has."""
        return sum(peer.account == account for peer in self.leafs())

    def accounts(self, name: str = "") -> list[tuple[str, AccountView]]:
        """All configured accounts, by number, or the one with this name if it is configured."""
        configured = self.desk.rules.directory.accounts
        if name:
            wanted = self.engine.views.accounts(self.numbers.number(name)) if name in configured else []
            return [(name, self.of_node(name, view)) for view in wanted]
        named = ((self.numbers.name(view.number), view) for view in self.engine.views.accounts())
        return [(name, self.of_node(name, view)) for name, view in named if name in configured]

    def of_node(self, name: str, view: AccountView) -> AccountView:
        """An account's view with the clients of the node's other routers added."""
        for counters in self.siblings():
            view = counters.added_to(name, view)
        return view

    def label(self, account: str) -> str:
        """What people call an account."""
        return self.desk.rules.directory.label(account)

    def others(self) -> dict[str, str]:
        """The names of all other servers, by id, also of those that are only about to tell of themselves."""
        return {peer.info.server_id: peer.info.server_name or peer.info.server_id for peer in self.peers()} | dict(
            self.known()
        )

    def totals(self) -> dict[str, int]:
        """Counters of the whole node, with those who never got as far as the engine."""
        totals = self.engine.totals()
        totals["total_connections"] += self.ring.unopened
        for counters in self.siblings():
            totals |= {name: totals[name] + count for name, count in counters.totals.items()}
        return totals

    def note(self, view: ConnectionView) -> dict[str, Any]:
        """What is noted about an open connection, also about one that has not said anything yet."""
        if view.about:
            note: dict[str, Any] = read_short(view.about)
            return note
        newcomer = self.desk.newcomer(view.cid)
        if newcomer is None and view.arrival is not None:
            newcomer = arrived(view.cid, view.arrival)
        if newcomer is None:
            raise LookupError(f"nobody knows where connection {view.cid} came from")
        note = unsettled_note(newcomer)
        return note if view.account is None else note | {"account": self.numbers.name(view.account)}
