"""Decides which node responds to an API request. Every node receives it, unless one has claimed it (ADR-0022)."""

from __future__ import annotations

import time
from enum import Enum, auto
from typing import Final, NamedTuple

import trio

from services.jetstream_node.api.serving.endpoint_table import ApiEndpoint
from services.jetstream_node.cluster.leaders import LeaderTracker, Transferee
from services.jetstream_node.cluster.membership import Membership
from services.jetstream_node.replicas.reconciler import Reconciler
from services.jetstream_node.schema.errors import ApiError
from services.jetstream_node.storage.stream_store import StreamStore
from services.jetstream_node.streams.registry import Account, Stream
from services.shared.engine.operations import META, ConfirmLeadership
from services.shared.wire.jetstream_errors import ErrorCode

TIMEOUT_S: Final = 4.0
"""Time that a request waits for a leader. Clients time out after 5 s."""
OFFLINE_DELAY_S: Final = 0.5
"""Delay before reporting that all hosts of a stream are offline."""
REJOIN_DELAY_S: Final = 2.0
"""Longer delay used when a host has just rejoined and may still respond."""
RECEIPT_DELAY_S: Final = 0.25
"""A new leader steps down no sooner than this."""
LEASE_NS: Final = 50_000_000
"""How long a confirmation of meta leadership covers further reads, counted from its start.

Voters that have heard from the leader elect no other for much longer, unless the leader transfers its leadership.
"""


class Route(Enum):
    """What is known about a request's responder without waiting."""

    ELSEWHERE = auto()
    """Another node responds."""
    META_LEADER = auto()
    """This node responds as the meta leader, once `confirm_meta_leadership` has succeeded."""
    UNDECIDED = auto()
    """Ask `should_handle`."""


class _Lease(NamedTuple):
    term: int
    until_ns: int


class RequestRouter:
    """Assigns stream requests to the stream's leader, and all others to the meta leader.

    The meta leader also gets the requests for unknown streams. A request waits while the group has no leader. On
    timeout every member returns an error, and the client uses the first.
    """

    __slots__ = ("_caught_up", "_leaders", "_lease", "_nodes", "_reconciler", "_standalone", "_store")

    def __init__(
        self,
        store: StreamStore,
        leaders: LeaderTracker,
        reconciler: Reconciler,
        nodes: Membership,
        *,
        standalone: bool = False,
    ) -> None:
        self._standalone = standalone
        self._store = store
        self._leaders = leaders
        self._reconciler = reconciler
        self._nodes = nodes
        self._caught_up = trio.Event()
        self._lease = _Lease(term=0, until_ns=0)

    def on_caught_up(self) -> None:
        """Release the requests that wait for this node to catch up with the meta log after startup."""
        self._caught_up.set()

    @property
    def local_id(self) -> int:
        """This node's ID."""
        return self._leaders.local_id

    def route(self, account: Account, endpoint: ApiEndpoint, args: tuple[str, ...]) -> Route:
        """Decide the cases in which `should_handle` would not wait for a leader."""
        if endpoint.is_for_every_node or self._nodes.conflict or not self._caught_up.is_set():
            return Route.UNDECIDED
        local_id = self._leaders.local_id
        stream = account.streams.get(args[0]) if endpoint.is_stream_scoped else None
        group = stream.group if stream is not None and local_id in stream.assignment.hosts else META
        leader = self._leaders.leader_of(group)
        if leader != local_id:
            return Route.ELSEWHERE if leader else Route.UNDECIDED
        if group != META or self._leaders.is_transferring(META):
            return Route.UNDECIDED
        if stream is None:
            return Route.META_LEADER
        return Route.ELSEWHERE if any(map(self._nodes.is_stable, stream.assignment.hosts)) else Route.UNDECIDED

    async def should_handle(self, account: Account, endpoint: ApiEndpoint, args: tuple[str, ...]) -> bool:
        """Return whether this node should handle the request. Raise ApiError if no node can at the moment."""
        if endpoint.is_for_every_node:
            return True
        if self._nodes.conflict:
            raise ApiError(ErrorCode.UNAVAILABLE, self._nodes.conflict)
        if not self._caught_up.is_set():
            with trio.move_on_after(TIMEOUT_S) as scope:
                await self._caught_up.wait()
            if scope.cancelled_caught:
                raise ApiError(ErrorCode.UNAVAILABLE)
        while True:
            stream = account.streams.get(args[0]) if endpoint.is_stream_scoped else None
            if stream is not None and self._leaders.local_id not in stream.assignment.hosts:
                return await self._reject_if_offline(stream, endpoint)
            if stream is not None and self._leaders.has_left(stream.group, stream.assignment.peers):
                return False
            group = META if stream is None else stream.group
            was_leaderless = not self._leaders.leader_of(group)
            leader = await self._leaders.wait_for_leader(group, timeout_s=TIMEOUT_S)
            if endpoint.is_stream_scoped and account.streams.get(args[0]) is not stream:
                continue  # the stream was created or deleted while waiting
            if not leader:
                raise ApiError(ErrorCode.UNAVAILABLE)
            if leader != self._leaders.local_id:
                return False
            if group == META and not await self.confirm_meta_leadership():
                continue
            if was_leaderless and endpoint.fails_after_election:
                raise ApiError(ErrorCode.UNAVAILABLE)  # the previous leader may have executed it
            # The streams of an account without JetStream are never served, and the dispatcher says why.
            return stream is None or account.limits is None or await self._wait_serving(stream)

    async def _wait_serving(self, stream: Stream) -> bool:
        """Wait until this node serves the stream. Return False if the stream has moved to other nodes instead."""
        try:
            await self._reconciler.wait_serving(stream.group, timeout_s=TIMEOUT_S)
        except ApiError:
            if self.local_id in stream.assignment.hosts:
                raise
            return False
        return True

    async def confirm_meta_leadership(self) -> bool:
        """Confirm leadership with a quorum. A partitioned leader could report an existing stream as missing."""
        if self._standalone:
            return True
        lease = _Lease(self._leaders.term(META), time.monotonic_ns() + LEASE_NS)
        try:
            await self._store.operate(ConfirmLeadership(META))
        except ApiError:
            await self._leaders.wait_stepped_down(META, timeout_s=TIMEOUT_S)
            if self._leaders.is_leader(META):
                raise
            return False
        self._lease = lease
        return True

    def holds_meta_lease(self) -> bool:
        """Return whether this node may answer a read as the meta leader without confirming its leadership again."""
        if self._standalone:
            return True
        is_current = self._lease.term == self._leaders.term(META) and time.monotonic_ns() < self._lease.until_ns
        return is_current and self._leaders.is_leader(META) and not self._leaders.is_transferring(META)

    def may_respond(self, account: Account, endpoint: ApiEndpoint, args: tuple[str, ...]) -> bool:
        """Return whether no other node is known to be responsible for the request. Does not wait."""
        stream = account.streams.get(args[0]) if endpoint.is_stream_scoped else None
        if stream is not None and any(
            host == self.local_id or self._nodes.is_online(host) for host in stream.assignment.hosts
        ):
            is_host = self.local_id in stream.assignment.hosts
            return is_host and self._leaders.leader_of(stream.group) in (0, self.local_id)
        return self._leaders.leader_of(META) in (0, self.local_id)

    def is_step_down_of_peer(self, account: Account, endpoint: ApiEndpoint, args: tuple[str, ...]) -> bool:
        """Return whether the request asks another node to step down. Call on arrival: it may make this node the leader."""
        if not endpoint.is_step_down:
            return False
        group = self._group(account, endpoint, args)
        return self._leaders.leader_of(group) not in (0, self.local_id)

    async def wait_for_receipts(self, account: Account, endpoint: ApiEndpoint, args: tuple[str, ...]) -> None:
        """After an election, wait for the previous leader's receipts, which can arrive behind the result."""
        led_s = (time.time_ns() - self._leaders.since_ns(self._group(account, endpoint, args))) / 1e9
        if 0 <= led_s < RECEIPT_DELAY_S and not self._standalone:
            await trio.sleep(RECEIPT_DELAY_S - led_s)

    def transferees(self, account: Account, endpoint: ApiEndpoint, args: tuple[str, ...]) -> list[Transferee]:
        """Return the node that just took over the request's group from this one, and may not know that yet.

        If this node has left the group, return every node that can win the next election.
        """
        stream = account.streams.get(args[0]) if endpoint.is_stream_scoped else None
        if stream is not None and self._leaders.has_left(stream.group, stream.assignment.peers):
            return [Transferee(host, self._leaders.successor_term(stream.group)) for host in stream.assignment.hosts]
        transferee = self._leaders.transferee(self._group(account, endpoint, args))
        return [] if transferee is None else [transferee]

    def is_transferring(self, account: Account, endpoint: ApiEndpoint, args: tuple[str, ...]) -> bool:
        """Return whether this node is transferring, or just lost, leadership of the request's group."""
        return self._leaders.is_transferring(self._group(account, endpoint, args))

    async def wait_elected(self, account: Account, endpoint: ApiEndpoint, args: tuple[str, ...], *, term: int) -> bool:
        """Wait for the election named in a handoff notice and return whether this node leads in `term`."""
        return await self._leaders.wait_elected(self._group(account, endpoint, args), term, timeout_s=TIMEOUT_S)

    async def _reject_if_offline(self, stream: Stream, endpoint: ApiEndpoint) -> bool:
        """On the meta leader, raise ApiError if no host of the stream is reliably online. Otherwise return False.

        A host that has just rejoined may miss the request. If it does receive it, the delay lets its response arrive
        first.
        """
        leader = await self._leaders.wait_for_leader(META, timeout_s=TIMEOUT_S)
        if leader == self._leaders.local_id and not any(map(self._nodes.is_stable, stream.assignment.hosts)):
            is_rejoining = any(map(self._nodes.is_online, stream.assignment.hosts))
            await trio.sleep(REJOIN_DELAY_S if is_rejoining else OFFLINE_DELAY_S)
            raise ApiError(endpoint.offline_error)
        return False

    def _group(self, account: Account, endpoint: ApiEndpoint, args: tuple[str, ...]) -> int:
        """Return the stream's group if this node hosts the stream or has just led it, otherwise the meta group."""
        stream = account.streams.get(args[0]) if endpoint.is_stream_scoped else None
        if stream is None:
            return META
        is_involved = self.local_id in stream.assignment.hosts or self._leaders.is_transferring(stream.group)
        return stream.group if is_involved else META
