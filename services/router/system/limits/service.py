"""Keep one router's connection counts, its siblings and its accounts' limits in agreement."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

import trio
from msgspec import Struct

from natsfleet.router.auth.usage_limits import USER_CONNECTIONS_EXCEEDED
from natsfleet.router.lifecycle.core import RouterCore
from natsfleet.router.system.events import SystemEvents
from natsfleet.router.system.limits.enforcer import NO_LIMITS, LimitEnforcer, Node
from natsfleet.router.system.limits.remote_servers import RemoteServers
from natsfleet.router.system.limits.tracker import CountTracker, PeerLinks
from natsfleet.router.system.limits.usage_exchange import UsageExchange
from natsfleet.router.system.peer_requests import PeerRequests
from natsfleet.shared.accounts.registry import GLOBAL_ACCOUNT

if TYPE_CHECKING:
    from natsfleet.router.leafnodes.registry import LeafPeer
    from natsfleet.router.monitoring.routers.siblings import CountsChanged, Siblings

_FIRST_ROUTER: Final = ""
"""The source of all remote counts in an additional router."""


class Surroundings(Struct, frozen=True, kw_only=True):
    """The parts of the router that limits depend on. `respond` builds the response to an account's CONNZ request."""

    events: SystemEvents
    links: PeerLinks
    leafnodes: Callable[[], Sequence[LeafPeer]]
    respond: Callable[[str, bytes], bytes]
    flush: Callable[[], None]


class AccountLimits:
    """Shares counts with sibling routers and other servers, and applies changed limits."""

    def __init__(self, core: RouterCore, requests: PeerRequests, router: Surroundings, nursery: trio.Nursery) -> None:
        self._counts = core.counts
        self._requests = requests
        self._router = router
        self._nursery = nursery
        self._siblings: Siblings | None = None
        self._first_router_link: int | None = None
        self._tracker: CountTracker | None = None
        node = Node(leafnodes=router.leafnodes, list_connections=self._list, close=self._close, announce=self._announce)
        self._enforcer = LimitEnforcer(core, requests, node, nursery)
        close = partial(self._enforcer.close, log_text=USER_CONNECTIONS_EXCEEDED)
        self.usage: Final = UsageExchange(core, requests, nursery, close=close)

    def track_servers(self) -> None:
        """Start counting the connections to other servers, unless that has begun."""
        if self._tracker is None:
            servers = RemoteServers(self._counts.remote, is_limited=self.is_limited)
            self._tracker = tracker = CountTracker(
                servers, self._requests, self._router.links, announce=self._announce_all, flush=self._router.flush
            )
            self._router.events.on_heartbeat, self._router.events.on_shutdown = tracker.on_alive, tracker.on_shutdown
            self._nursery.start_soon(tracker.run, name="connection counts")

    async def wait_current(self) -> None:
        """Wait, for a limited time, until the counts of all route peers are known."""
        if self._tracker is not None:
            await self._tracker.wait_current()

    def is_limited(self, account: str) -> bool:
        return self._enforcer.limits(account) != NO_LIMITS

    def apply(self, changed: Collection[str]) -> None:
        """Enforce the new limits of these accounts."""
        for account in changed:
            self._enforcer.close_local_surplus(account)
        if self._router.events.is_primary:
            self._enforcer.check(changed)
        self.usage.flush()

    def flush(self) -> None:
        """Act on the counts that changed since the last call."""
        self.usage.flush()
        counts, is_primary = self._counts, self._router.events.is_primary
        local, remote = counts.local.take_changes(), counts.remote.total.take_changes()
        of_siblings = counts.siblings.total.take_changes()
        local.pop(GLOBAL_ACCOUNT, None)
        if self._siblings is not None and (local or (remote and is_primary)):
            self._siblings.send_counts(local=local, remote=remote if is_primary else {})
        if is_primary:
            for account in of_siblings:
                self._router.events.account_changed(account)
            self._enforcer.check((*local, *remote, *of_siblings))

    # Sibling routers.

    def attach_siblings(self, siblings: Siblings) -> None:
        """Count the connections of the node's other routers."""
        self._siblings, siblings.listener = siblings, self

    def on_sibling_opened(self) -> None:
        assert self._siblings is not None, "attach_siblings() made this the listener"
        local = {name: count for name, count in self._counts.local.nonzero().items() if name != GLOBAL_ACCOUNT}
        remote = self._counts.remote.total.nonzero() if self._router.events.is_primary else {}
        self._siblings.send_counts(local=local, remote=remote)

    def on_sibling_counts(self, link: int, counts: CountsChanged) -> None:
        self._counts.siblings.update(link, counts.local)
        self._counts.remote.update(_FIRST_ROUTER, counts.remote)
        if counts.remote:
            self._first_router_link = link

    def on_sibling_closed(self, link: int) -> None:
        self._counts.siblings.replace(link, {})
        if link == self._first_router_link:
            self._counts.remote.replace(_FIRST_ROUTER, {})

    def on_surplus(self, cids: Sequence[int]) -> None:
        self._enforcer.close(cids)

    # The enforcer's view of the node.

    async def _list(self, account: str, body: bytes) -> bytes:
        if self._siblings is None:
            return self._router.respond(account, body)
        from natsfleet.router.monitoring.routers.merge import MergedRequest
        from natsfleet.router.monitoring.routers.siblings import Query

        merged = MergedRequest("ACCOUNT.CONNZ", body)
        others = await self._siblings.query(Query(endpoint="ACCOUNT.CONNZ", account=account, body=merged.body))
        return merged.merge(self._router.respond(account, merged.body), others)

    def _close(self, cids: list[int]) -> None:
        self._enforcer.close(cids)
        if self._siblings is not None:
            self._siblings.close_surplus(cids)

    def _announce(self, account: str) -> None:
        self._router.events.account_changed(account)
        self._router.flush()

    def _announce_all(self) -> None:
        for account in filter(self.is_limited, self._counts.accounts_on_node()):
            self._router.events.account_changed(account)
