"""RPC to the leader of a Raft group.

Requests are broadcast to all nodes. The group's leader responds once it has applied the meta log as far as the caller
has. A request that arrives during an election waits for the new leader. A malformed response counts as lost.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import suppress
from typing import Final, TypeVar

import trio
from msgspec import Raw
from msgspec.structs import replace

from natsfleet.jetstream_node.backup.aborted_restores import RestoreNotice
from natsfleet.jetstream_node.cluster.membership import Membership
from natsfleet.jetstream_node.meta.entries import MetaEntry
from natsfleet.jetstream_node.meta.removal import may_lose_messages
from natsfleet.jetstream_node.meta.state_machine import StreamAssignment
from natsfleet.jetstream_node.rpc.messages import (
    Commit,
    DiskSpace,
    Erasure,
    GetTerm,
    GetUsage,
    IntactReplicas,
    LedTotals,
    QuarantinedFile,
    Rpc,
    RpcRequest,
    TierReplicas,
    decode_responses,
    decode_results,
)
from natsfleet.jetstream_node.rpc.server import TIMEOUT_S, RpcServer
from natsfleet.jetstream_node.schema.errors import ApiError, unavailable
from natsfleet.jetstream_node.storage.meta_store import MetaStore
from natsfleet.jetstream_node.storage.node_file import NodeFile
from natsfleet.jetstream_node.streams.staging import is_staged
from natsfleet.jetstream_node.transport.publisher import Publisher
from natsfleet.jetstream_node.transport.requester import Requester
from natsfleet.shared.engine.operations import META
from natsfleet.shared.wire.go_json.encoding import encode_struct
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, decode_json

RETRY_S: Final = 1.0
"""Retry interval for a read-only call, which may have been lost in a leader change."""
RETRIES_MAX: Final = 3
SERIES_AT_ONCE: Final = 32
"""Calls that run at the same time share their round trips and fsyncs."""
GATHER_TIMEOUT_S: Final = 4.0
GATHER_RETRY_DELAYS_S: Final = (0.02, 0.05, 0.13)
"""A transfer leaves a group without a leader for a few milliseconds."""
ELECTION_RETRY_DELAYS_S: Final = (*GATHER_RETRY_DELAYS_S, 0.3, 0.5, 0.5, 0.5, 0.5, 0.5, 0.5)
"""These outlast an election, and end before a client's timeout of five seconds."""
REMOVAL_TIMEOUT_S: Final = 1.0
ROLL_CALL_S: Final = 1.5
"""How long a deletion waits for a sign of life from the hosts. It may do so twice within a client's five seconds."""
ERASURE_TIMEOUT_S: Final = 30.0
"""How long the response to a secure delete waits for the files."""
BUSY_TIMEOUT_S: Final = 120.0
"""How long a request waits for a leader that removes millions of messages."""
CONFIRM_TIMEOUT_S: Final = 0.5
"""Without a leader, the error must still reach a client that waits for five seconds."""

T = TypeVar("T")


def _list_senders(responses: Iterable[bytes]) -> set[int]:
    return {each.sender for each in decode_responses(responses) if each.error is None}


class PeerRpc:
    """Sends RPCs. Calls for groups that this node leads go directly to its own `server`."""

    def __init__(
        self,
        server: RpcServer,
        requester: Requester,
        nodes: Membership,
        meta: MetaStore,
        publisher: Publisher,
        file: NodeFile,
    ) -> None:
        self._server = server
        self._requester = requester
        self._nodes = nodes
        self._meta = meta
        self._publisher = publisher
        self._file = file

    async def call_leader(self, group: int, call: Rpc[T], *, data: bytes = b"") -> T:
        """Execute a call on the group's leader. Raise ApiError if it fails or no leader responds in time."""
        is_moving = call.is_retryable and self._is_joining_or_leaving(group)
        is_local = self._server.leads_now(group) if is_moving else await self._server.leads(group)
        for _ in range(RETRIES_MAX if call.is_retryable else 0):
            try:
                return await self._call_once(group, call, data, is_local=is_local)
            except ApiError as error:
                # Leadership may have moved to or from this node during the attempt.
                was_local, is_local = is_local, self._server.leads_now(group)
                if error.err_code != ErrorCode.UNAVAILABLE or (was_local and is_local):
                    raise
        return await self._call_once(group, call, data, is_local=is_local)

    async def call_leader_within(self, group: int, call: Rpc[T], *, timeout_s: float) -> T:
        """Like `call_leader`, but give up sooner. The call may still take effect."""
        with trio.move_on_after(timeout_s):
            return await self.call_leader(group, call)
        raise unavailable(f"the stream's leader has not answered within {timeout_s:g} s")

    async def call_side_by_side(self, group: int, series: Iterable[Iterable[Rpc[object]]]) -> None:
        """Execute each series of calls in order, and several series at the same time. Raise the first ApiError."""
        remaining, errors = iter(series), list[ApiError]()

        async def work() -> None:
            try:
                for calls in remaining:
                    for call in calls:
                        await self.call_leader(group, call)
            except ApiError as error:
                errors.append(error)
                nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            for _ in range(SERIES_AT_ONCE):
                nursery.start_soon(work)
        if errors:
            raise errors[0]

    def _is_joining_or_leaving(self, group: int) -> bool:
        """Such a node may be outside the Raft group, where it hears of no leader however long it waits."""
        assignment, node_id = self._meta.machine.by_group.get(group), self._file.node_id
        return assignment is not None and not (node_id in assignment.settled_peers and node_id in assignment.peers)

    async def has_leader(self, group: int) -> bool:
        """Return whether a group has a leader that a quorum follows. This waits for no election."""
        try:
            await self._call_once(group, GetTerm(), b"", is_local=self._server.leads_now(group))
        except ApiError:
            return False
        return True

    async def repeat_while_led(self, group: int, request: Callable[[], Awaitable[T]]) -> T | None:
        """Repeat a request that times out although the group has a leader. Return None after `BUSY_TIMEOUT_S`."""
        deadline = trio.current_time() + BUSY_TIMEOUT_S
        while (begin := trio.current_time()) < deadline:
            try:
                return await request()
            except ApiError as error:
                has_timed_out = error.err_code == ErrorCode.UNAVAILABLE and trio.current_time() >= begin + RETRY_S
                if not has_timed_out or not await self._confirms_leader(group):
                    raise
        return None

    async def _confirms_leader(self, group: int) -> bool:
        with trio.move_on_after(CONFIRM_TIMEOUT_S):
            return await self.has_leader(group)
        return False

    async def _call_once(self, group: int, call: Rpc[T], data: bytes, *, is_local: bool) -> T:
        if is_local:
            return await self._server.execute(group, call, data)
        request = replace(self._envelope(), group=group, call=call, accepts_busy=call.may_take_long)
        responses = await self._request(request, data, count=1, timeout_s=RETRY_S if call.is_retryable else TIMEOUT_S)
        for response in decode_responses(responses):
            if (error := response.error) is not None:
                raise ApiError(error.err_code, error.description, code=error.code)
            with suppress(InvalidJsonError):
                return decode_json(bytes(response.result), call.result_type())
        raise ApiError(ErrorCode.UNAVAILABLE)

    async def call_leaders(
        self, groups: Collection[int], call: Rpc[T], *, retry_delays_s: Sequence[float] = GATHER_RETRY_DELAYS_S
    ) -> dict[int, T]:
        """Execute a call on the leader of each group. The result omits the groups without a response."""
        results = await self._call_current_leaders(groups, call)
        for delay_s in retry_delays_s:
            if not (between_leaders := [group for group in groups if group not in results and self._has_quorum(group)]):
                break
            await trio.sleep(delay_s)
            results |= await self._call_current_leaders(between_leaders, call)
        return results

    def _has_quorum(self, group: int) -> bool:
        peers = assignment.peers if (assignment := self._meta.machine.by_group.get(group)) else ()
        return 2 * sum(map(self._nodes.is_online, peers)) > len(peers)

    async def _call_current_leaders(self, groups: Collection[int], call: Rpc[T]) -> dict[int, T]:
        results = await self._server.execute_on_led_groups(groups, call)
        remaining = [group for group in groups if group not in results]
        responses = await self._gather(replace(self._envelope(), groups=remaining, call=call)) if remaining else []
        for by_group in decode_results(responses, dict[int, Raw]):
            for group, result in by_group.items():
                with suppress(InvalidJsonError):
                    results[group] = decode_json(bytes(result), call.result_type())
        return results

    async def fetch_led_totals(self, account: str) -> list[LedTotals]:
        """Fetch from each reachable peer the totals of the account's streams that it leads."""
        responses = await self._gather(replace(self._envelope(), groups=[], call=GetUsage(), totals_of=account))
        return list(decode_results(responses, LedTotals))

    async def fetch_free_space(self) -> dict[int, int]:
        """Fetch the free bytes of the disks of this node and of its reachable peers."""
        responses = await self._gather(replace(self._envelope(), groups=[], call=GetUsage(), wants_disk=True))
        disks = [await self._server.measure_disk(), *decode_results(responses, DiskSpace)]
        return {disk.node_id: disk.free_bytes for disk in disks if disk}

    async def fetch_intact_replicas(self, groups: list[int]) -> dict[int, frozenset[int]]:
        """Fetch by node the groups whose replica has lost nothing. The result omits the nodes that do not tell."""
        responses = await self._gather(replace(self._envelope(), groups=[], call=GetUsage(), intact_among=groups))
        reports = [await self._server.find_intact(groups), *decode_results(responses, IntactReplicas)]
        return {report.node_id: report.groups for report in reports}

    async def fetch_tier_replicas(self, groups: list[int]) -> dict[int, TierReplicas]:
        """Fetch by node what its replicas of these groups have in tiers. The result omits the nodes that do not tell."""
        responses = await self._gather(replace(self._envelope(), groups=[], call=GetUsage(), tiers_of=groups))
        reports = [await self._server.describe_tiers(groups), *decode_results(responses, TierReplicas)]
        return {report.node_id: report for report in reports}

    async def announce_restore(self, notice: RestoreNotice) -> None:
        """Tell the reachable peers whom to answer if this node does not finish a restore."""
        await self._gather(replace(self._envelope(), groups=[], call=GetUsage(), restore=notice))

    async def _gather(self, request: RpcRequest) -> list[bytes]:
        return await self._request(
            request, count=len(self._online_peers()), timeout_s=GATHER_TIMEOUT_S, expect_more=self._has_pending_peers
        )

    async def commit(self, entry: MetaEntry) -> None:
        """Commit a meta entry through the meta leader and wait until it is applied locally."""
        # Without a leader the request would be lost, and the caller could not repeat it before its timeout.
        if not await self._server.knows_leader(META):
            raise ApiError(ErrorCode.UNAVAILABLE)
        committed = await self.call_leader(META, Commit(entry))
        await self._meta.wait_applied(committed.index, timeout_s=TIMEOUT_S)

    async def wait_removed(self, group: int, hosts: Collection[int]) -> set[int]:
        """Wait until the reachable hosts of a deleted stream have removed it. Return the peers that have said so."""
        if self._file.node_id in hosts:
            await self._server.wait_removed(group)
        peers = [node_id for node_id in self._online_peers() if node_id in hosts]
        request = replace(self._envelope(), removed_group=group, hosts=peers)
        return _list_senders(await self._request(request, count=len(peers), timeout_s=REMOVAL_TIMEOUT_S))

    async def name_silent_quorum(self, stream: StreamAssignment, *, heard: Collection[int] = ()) -> str:
        """Return the names of hosts that could serve a stream without learning of a change, or an empty string.

        A host that answers has applied this node's meta entries, and one that has stopped does so before it serves.
        """
        if stream.restorer or is_staged(stream.config):
            return ""
        nodes, members = self._nodes, self._meta.machine.nodes
        informed = {self._file.node_id, *heard}
        informed.update(host for host in stream.hosts if host not in members or nodes.has_stopped(host))

        def is_undecided(responses: Sequence[bytes]) -> bool:
            known = informed | _list_senders(responses)
            is_awaited = any(host not in known and nodes.is_online(host) for host in stream.hosts)
            return is_awaited and may_lose_messages(stream, known)

        if is_undecided([]):
            request, count = replace(self._envelope(), groups=[], call=GetUsage()), len(self._online_peers())
            responses = await self._request(request, count=count, timeout_s=ROLL_CALL_S, expect_more=is_undecided)
            informed |= _list_senders(responses)
        if not may_lose_messages(stream, informed):
            return ""
        return ", ".join(sorted(nodes.name_of(host) for host in stream.hosts if host not in informed))

    async def check_reachable(self, stream: StreamAssignment) -> None:
        """Call before deleting a stream or its consumer. Raise ApiError if hosts that are cut off could go on serving it."""
        if silent := await self.name_silent_quorum(stream):
            raise ApiError(
                ErrorCode.STREAM_OFFLINE,
                f"stream is offline: nodes that do not answer ({silent}) may still be serving it. "
                "Try again when they are back, or remove them with `natsfleet admin remove --force`",
            )

    async def wait_erased(self, erasure: Erasure) -> bool:
        """Wait until no online node has a stream's securely deleted messages in a file. Return False on a timeout."""
        with trio.move_on_after(ERASURE_TIMEOUT_S):
            await self._poll_erased(erasure)
            return True
        return False

    async def find_quarantined(self, group: int) -> list[str]:
        """Return the node and path of one quarantined file on each online node that may have a stream's messages."""
        responses = await self._gather(replace(self._envelope(), groups=[], call=GetUsage(), quarantine_of=group))
        reports = [self._server.find_quarantined(group), *decode_results(responses, QuarantinedFile)]
        return sorted(f"{each.path} on {self._nodes.name_of(each.node_id)}" for each in reports if each)

    async def _poll_erased(self, erasure: Erasure) -> None:
        finished: set[int] = set()
        while (assignment := self._meta.machine.by_group.get(erasure.group)) is not None:
            # Any node may have had a replica.
            nodes = {*assignment.hosts, *self._meta.machine.nodes}
            waiting = set(filter(self._nodes.is_online, nodes)) - finished
            if not waiting:
                return
            if self._file.node_id not in waiting:
                finished |= await self._find_erased(erasure, hosts=waiting)
            elif await self._server.wait_erased(erasure):
                finished.add(self._file.node_id)

    async def _find_erased(self, erasure: Erasure, *, hosts: set[int]) -> set[int]:
        """Return the hosts that have finished. One of release 1.2.0 cannot tell, and is not waited for."""
        responses = await self._request(
            replace(self._envelope(), groups=[], call=GetUsage(), erasure=erasure, hosts=sorted(hosts)),
            count=len(self._online_peers()),
            timeout_s=GATHER_TIMEOUT_S,
            expect_more=lambda responses: not hosts <= {each.sender for each in decode_responses(responses)},
        )
        answers = [each for each in decode_responses(responses) if each.sender in hosts and each.error is None]
        if not answers:
            await trio.sleep(RETRY_S)
        return {each.sender for each in answers if bytes(each.result) != b"false"}

    def _online_peers(self) -> list[int]:
        return [announcement.node_id for announcement in self._nodes.online_nodes()[1:]]

    def _has_pending_peers(self, responses: Sequence[bytes]) -> bool:
        """Return whether any online node has yet to respond."""
        return not set(self._online_peers()) <= {each.sender for each in decode_responses(responses)}

    def _envelope(self) -> RpcRequest:
        """Each attempt needs a new one, because a joining node may learn its meta group ID between retries."""
        return RpcRequest(meta_index=self._meta.machine.applied, sender=self._file.node_id, meta_id=self._file.meta_id)

    async def _request(
        self,
        request: RpcRequest,
        data: bytes = b"",
        *,
        count: int,
        timeout_s: float,
        expect_more: Callable[[Sequence[bytes]], bool] = lambda responses: True,
    ) -> list[bytes]:
        system, subjects = self._publisher.system, self._publisher.subjects
        if system is None or count <= 0:
            return []
        body = encode_struct(request) + b"\n" + data
        return await self._requester.request(
            system,
            subjects.rpc,
            body,
            count=count,
            timeout_s=timeout_s,
            expect_more=expect_more,
            inbox_prefix=subjects.inbox_prefix(self._file.node_id),
            accepts_busy=request.accepts_busy,
        )
