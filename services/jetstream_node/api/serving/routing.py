"""Decides whether this node answers an API request (`docs/design/raft.md#api-requests`).

A router normally sends a request to one node, which forwards it if it does not lead. Without claims, every node gets it.
"""

from __future__ import annotations

import time
from contextlib import suppress
from enum import Enum, auto
from typing import Final, NamedTuple

import trio

from natsfleet.jetstream_node.api.serving.dispatcher import ApiCall
from natsfleet.jetstream_node.cluster.leaders import LeaderTracker
from natsfleet.jetstream_node.cluster.membership import Membership
from natsfleet.jetstream_node.replicas.reconciler import Reconciler
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.storage.worker_client import WorkerClient
from natsfleet.jetstream_node.streams.registry import Stream
from natsfleet.shared.engine.operations import META, CheckLease, ConfirmLeadership
from natsfleet.shared.wire.jetstream_errors import ErrorCode

TIMEOUT_S: Final = 4.0
"""Time that a request waits for a leader. Clients time out after 5 s."""
OFFLINE_DELAY_S: Final = 0.5
"""Delay before reporting that all hosts of a stream are offline."""
REJOIN_DELAY_S: Final = 2.0
"""Longer delay used when a host has just rejoined and may still respond."""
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


class HostsOfflineError(ApiError):
    """No host of the request's stream is online."""


class _Lease(NamedTuple):
    term: int
    until_ns: int


class RequestRouter:
    """Assigns stream requests to the stream's leader, and all others to the meta leader.

    The meta leader also gets the requests for unknown streams, and for those of accounts without JetStream.
    """

    def __init__(
        self,
        store: WorkerClient,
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
    def is_caught_up(self) -> bool:
        return self._caught_up.is_set()

    def group_of(self, call: ApiCall) -> int:
        """Return the group whose leader answers a request."""
        stream = _find_stream(call)
        return META if stream is None else stream.group

    def route(self, call: ApiCall) -> Route:
        """Decide the cases in which `should_handle` would not wait."""
        if call.endpoint.is_for_every_node or self._nodes.conflict or not self._caught_up.is_set():
            return Route.UNDECIDED
        stream = _find_stream(call)
        if stream is not None and not self._hosts(stream):
            is_reachable = self._nodes.is_online if call.is_sole else self._nodes.is_stable
            return Route.ELSEWHERE if any(map(is_reachable, stream.assignment.hosts)) else Route.UNDECIDED
        group = META if stream is None else stream.group
        if self._leaders.is_serving_leader(group):
            return Route.META_LEADER if stream is None else Route.UNDECIDED
        is_decided = call.is_sole or self._leaders.leader_of(group) not in (0, self._leaders.local_id)
        return Route.ELSEWHERE if is_decided else Route.UNDECIDED

    def serves_now(self, call: ApiCall) -> bool:
        """Return whether the request is for a stream, and `should_handle` would return True without waiting."""
        stream = _find_stream(call)
        if stream is None or self._nodes.conflict or not self._caught_up.is_set() or not self._hosts(stream):
            return False
        return self._leaders.is_serving_leader(stream.group) and self._reconciler.is_serving(stream.assignment)

    async def should_handle(self, call: ApiCall) -> bool:
        """Return whether this node should handle the request. Raise ApiError if no node can at the moment."""
        if call.endpoint.is_for_every_node:
            return True
        if self._nodes.conflict:
            raise ApiError(ErrorCode.UNAVAILABLE, self._nodes.conflict)
        if not self._caught_up.is_set():
            with trio.move_on_after(TIMEOUT_S) as scope:
                await self._caught_up.wait()
            if scope.cancelled_caught:
                raise ApiError(ErrorCode.UNAVAILABLE)
        while True:
            stream = _find_stream(call)
            if stream is not None and not self._hosts(stream):
                return await self._reject_if_offline(stream, call)
            group = META if stream is None else stream.group
            leads = self._leaders.is_serving_leader(group) or (not call.is_sole and await self._await_election(call))
            if leads and group == META and not await self.confirm_meta_leadership():
                continue
            if leads and stream is not None and call.endpoint.is_info and not await self._confirm_stream(stream):
                continue
            if _find_stream(call) is stream:  # it was not created or deleted meanwhile
                return leads and (stream is None or await self._wait_serving(stream))

    async def _await_election(self, call: ApiCall) -> bool:
        """Return whether this node leads the group of a request that every node has got. Each reports a timeout."""
        stream, group = _find_stream(call), self.group_of(call)
        if stream is not None and self._leaders.has_left(group, stream.assignment.peers):
            return False
        before = self._leaders.leader_of(group)
        leader = await self._leaders.wait_for_leader(group, timeout_s=TIMEOUT_S)
        if _find_stream(call) is not stream:
            return False
        # A successor may have ignored the request, and a predecessor may have executed it.
        had_led, leads = before == self._leaders.local_id, leader == self._leaders.local_id
        if not leader or (had_led and not leads) or (leads and not before and call.endpoint.fails_after_election):
            raise ApiError(ErrorCode.UNAVAILABLE)
        return leads

    def _hosts(self, stream: Stream) -> bool:
        return self._leaders.local_id in stream.assignment.hosts

    async def _wait_serving(self, stream: Stream) -> bool:
        """Wait until this node serves the stream. Return False if the stream has moved to other nodes instead."""
        try:
            await self._reconciler.wait_serving(stream.group, timeout_s=TIMEOUT_S)
        except ApiError:
            if self._hosts(stream):
                raise
            return False
        return True

    async def confirm_meta_leadership(self) -> bool:
        """Confirm leadership with a quorum. A partitioned leader could report an existing stream as missing."""
        if self._standalone:
            return True
        lease = _Lease(self._leaders.term(META), time.monotonic_ns() + LEASE_NS)
        if not await self._confirm(ConfirmLeadership(META)):
            return False
        self._lease = lease
        return True

    async def _confirm_stream(self, stream: Stream) -> bool:
        """Return whether this node still leads a stream. A deposed leader would describe an old state."""
        return len(stream.assignment.hosts) == 1 or await self._confirm(CheckLease(stream.group))

    async def _confirm(self, operation: ConfirmLeadership | CheckLease) -> bool:
        """Return False once this node has stepped down. Raise ApiError if it leads on without a confirmation."""
        with trio.move_on_after(TIMEOUT_S):
            with suppress(ApiError):
                await self._store.operate(operation)
                return True
            await self._leaders.wait_stepped_down(operation.group, timeout_s=TIMEOUT_S)
        if self._leaders.is_leader(operation.group):
            raise ApiError(ErrorCode.UNAVAILABLE)
        return False

    async def leads_meta_group(self) -> bool:
        """Return whether this node is the meta leader, and a quorum confirms that."""
        return self._leaders.is_serving_leader(META) and await self.confirm_meta_leadership()

    def holds_meta_lease(self) -> bool:
        """Return whether this node may answer a read as the meta leader without confirming its leadership again."""
        if self._standalone:
            return True
        is_current = self._lease.term == self._leaders.term(META) and time.monotonic_ns() < self._lease.until_ns
        return is_current and self._leaders.is_leader(META) and not self._leaders.is_transferring(META)

    def may_respond(self, call: ApiCall) -> bool:
        """Return whether no other node is known to be responsible for the request. Does not wait."""
        stream, local_id = _find_stream(call), self._leaders.local_id
        if stream is not None and any(map(self._nodes.is_online, stream.assignment.hosts)):
            return self._hosts(stream) and self._leaders.leader_of(stream.group) in (0, local_id)
        return self._leaders.leader_of(META) in (0, local_id)

    def is_transferring(self, call: ApiCall) -> bool:
        """Return whether this node is transferring, or just lost, leadership of the request's group."""
        return self._leaders.is_transferring(self.group_of(call))

    async def _reject_if_offline(self, stream: Stream, call: ApiCall) -> bool:
        """Raise ApiError if no host of the stream is online and this node must say so. Otherwise return False.

        A host that has just rejoined may miss a request for every node. If it does receive it, the delay lets its
        response arrive first.
        """
        hosts = stream.assignment.hosts
        if call.is_sole:
            if not any(map(self._nodes.is_online, hosts)):
                await _delay(call, OFFLINE_DELAY_S)
            if any(map(self._nodes.is_online, hosts)):
                return False
        else:
            leader = await self._leaders.wait_for_leader(META, timeout_s=TIMEOUT_S)
            if leader != self._leaders.local_id or any(map(self._nodes.is_stable, hosts)):
                return False
            await _delay(call, REJOIN_DELAY_S if any(map(self._nodes.is_online, hosts)) else OFFLINE_DELAY_S)
        raise HostsOfflineError(call.endpoint.offline_error)


async def _delay(call: ApiCall, delay_s: float) -> None:
    """Count from the request's arrival, because the changes of one stream would otherwise add up their delays."""
    await trio.sleep_until(call.received_at + delay_s)


def _find_stream(call: ApiCall) -> Stream | None:
    """Return the stream whose leader answers. The streams of an account without JetStream are never served."""
    is_served = call.endpoint.is_stream_scoped and call.account.limits is not None
    return call.account.find_stream(call.args[0]) if is_served else None
