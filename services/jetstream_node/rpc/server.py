"""Serves RPCs from peers, and executes local calls for the groups that this node leads."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Final, TypeVar

import trio
from msgspec import Raw

from natsfleet.jetstream_node.backup.aborted_restores import RestoreNotice, RestoreWatch
from natsfleet.jetstream_node.cluster.leaders import LeaderTracker
from natsfleet.jetstream_node.replicas.reconciler import Reconciler
from natsfleet.jetstream_node.rpc.handlers import RpcHandlers
from natsfleet.jetstream_node.rpc.messages import (
    DiskSpace,
    Erasure,
    IntactReplicas,
    QuarantinedFile,
    RequestFailure,
    Rpc,
    RpcRequest,
    RpcResponse,
    TierReplicas,
    decode_peer_call,
)
from natsfleet.jetstream_node.schema.errors import ApiError, as_api_error
from natsfleet.jetstream_node.storage.meta_store import MetaStore
from natsfleet.jetstream_node.storage.node_file import NodeFile
from natsfleet.jetstream_node.transport.publisher import Publisher
from natsfleet.jetstream_node.transport.requester import BUSY
from natsfleet.shared.engine.events import Delivery
from natsfleet.shared.engine.operations import META
from natsfleet.shared.telemetry.boundary import Boundary
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.json_text import encode_json
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, decode_json

T = TypeVar("T")

TIMEOUT_S: Final = 4.0
"""Time to wait for a leader. Clients time out after 5 s."""
BUSY_INTERVAL_S: Final = 1.0
IN_FLIGHT_MAX: Final = 10_000
ERASURE_WAIT_S: Final = 1.0
"""How long a node waits for an erasure before it says that it has not finished."""
ERASURE_POLL_S: Final = 0.03


class RpcServer:
    """Decides whether this node should execute a call, and when it is ready to."""

    def __init__(
        self,
        handlers: RpcHandlers,
        leaders: LeaderTracker,
        meta: MetaStore,
        reconciler: Reconciler,
        publisher: Publisher,
        file: NodeFile,
        log: Logger,
        restores: RestoreWatch,
    ) -> None:
        self._restores = restores
        self._handlers = handlers
        self._leaders = leaders
        self._meta = meta
        self._reconciler = reconciler
        self._publisher = publisher
        self._file = file
        self._log = log
        self._in_flight = 0

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run RPC handlers until cancelled."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            task_status.started()
            await trio.sleep_forever()

    def on_message(self, event: Delivery) -> None:
        """Handle the RPC request in a delivery."""
        text, _, data = event.payload.partition(b"\n")
        try:
            request = decode_json(text, RpcRequest)
        except InvalidJsonError:
            return  # malformed request
        if not event.reply or request.sender == self._leaders.local_id or request.meta_id != self._file.meta_id:
            return
        if request.totals_of is not None and self._meta.machine.applied >= request.meta_index:
            self._respond(event, self._report_totals(request.totals_of))
        elif self._in_flight < IN_FLIGHT_MAX:
            self._in_flight += 1
            self._nursery.start_soon(self._handle, event, request, data)

    async def _handle(self, event: Delivery, request: RpcRequest, data: bytes) -> None:
        working = trio.CancelScope()
        if request.accepts_busy and request.group is not None:
            self._nursery.start_soon(self._report_busy, event, request.group, working)
        try:
            await self._meta.wait_applied(request.meta_index, timeout_s=TIMEOUT_S)
            response = await self._dispatch(request, data)
        except Exception as failure:
            error = as_api_error(failure, self._log, "a request of another JetStream node")
            response = RpcResponse(
                self._leaders.local_id, error=RequestFailure(error.code, error.err_code, error.description)
            )
        finally:
            working.cancel()
            self._in_flight -= 1
        if response is not None:
            with Boundary(self._log, "a request of another JetStream node"):
                self._respond(event, response)

    async def _report_busy(self, event: Delivery, group: int, working: trio.CancelScope) -> None:
        with working, Boundary(self._log, "a request of another JetStream node"):
            while True:
                await trio.sleep(BUSY_INTERVAL_S)
                if self._leaders.is_leader(group):
                    self._publisher.publish(event.account, event.reply, BUSY)

    def _respond(self, event: Delivery, response: RpcResponse) -> None:
        self._publisher.publish(event.account, event.reply, encode_json(response))

    def _report_totals(self, account: str) -> RpcResponse:
        return self._succeed(self._handlers.led_totals(account))

    def _succeed(self, result: object) -> RpcResponse:
        return RpcResponse(self._leaders.local_id, Raw(encode_json(result)))

    async def _dispatch(self, request: RpcRequest, data: bytes) -> RpcResponse | None:
        local_id = self._leaders.local_id
        if request.removed_group is not None and local_id in request.hosts:
            await self.wait_removed(request.removed_group)
            return RpcResponse(local_id)
        if request.totals_of is not None:
            return self._report_totals(request.totals_of)
        if request.wants_disk:
            return self._succeed(await self.measure_disk())
        if request.intact_among is not None:
            return self._succeed(await self.find_intact(request.intact_among))
        if request.erasure is not None and local_id in request.hosts:
            return self._succeed(await self.wait_erased(request.erasure))
        if request.quarantine_of is not None:
            return self._succeed(self.find_quarantined(request.quarantine_of))
        if request.tiers_of is not None:
            return self._succeed(await self.describe_tiers(request.tiers_of))
        if request.restore is not None:
            self._nursery.start_soon(self._follow_restore, request.restore)
        if request.groups is not None:
            return self._succeed(await self.execute_on_led_groups(request.groups, decode_peer_call(request.call)))
        return None if request.group is None else await self._call(request.group, request, data)

    async def _follow_restore(self, notice: RestoreNotice) -> None:
        with Boundary(self._log, "a restore on another JetStream node"):
            await self._restores.follow(notice)

    async def measure_disk(self) -> DiskSpace | None:
        free_bytes = await self._handlers.measure_free_bytes()
        return None if free_bytes is None else DiskSpace(self._leaders.local_id, free_bytes)

    async def find_intact(self, groups: Sequence[int]) -> IntactReplicas:
        return IntactReplicas(self._leaders.local_id, await self._handlers.find_intact(groups))

    async def describe_tiers(self, groups: Sequence[int]) -> TierReplicas:
        return await self._handlers.describe_tiers(groups, node_id=self._leaders.local_id)

    async def wait_erased(self, erasure: Erasure) -> bool:
        """Return whether no file of this node has the deleted messages, after a short wait for that."""
        with trio.move_on_after(ERASURE_WAIT_S):
            while (assignment := self._meta.machine.by_group.get(erasure.group)) is not None:
                # The files of a former replica have to be gone.
                await self._reconciler.wait_removed([erasure.group])
                if await self._handlers.is_erased(erasure, is_host=self._leaders.local_id in assignment.hosts):
                    break
                await trio.sleep(ERASURE_POLL_S)
            return True
        return False

    def find_quarantined(self, group: int) -> QuarantinedFile | None:
        path = self._handlers.find_quarantined(group)
        return QuarantinedFile(self._leaders.local_id, path) if path else None

    async def _call(self, group: int, request: RpcRequest, data: bytes) -> RpcResponse | None:
        knows_successor = self._leaders.leader_of(group) not in (0, self._leaders.local_id)
        was_handing_over = self._leaders.is_transferring(group) and not knows_successor
        if await self.leads(group):
            return self._succeed(await self.execute(group, decode_peer_call(request.call), data))
        # The next leader may have left the call to this node, so the caller must repeat it.
        if was_handing_over and self._leaders.leader_of(group) and decode_peer_call(request.call).is_retryable:
            raise ApiError(ErrorCode.UNAVAILABLE)
        return None

    async def leads(self, group: int) -> bool:
        """Return whether this node leads the group. If it is a member, wait for an election to finish."""
        assignment, local_id = self._meta.machine.by_group.get(group), self._leaders.local_id
        if assignment is not None and self._leaders.has_left(group, assignment.peers):
            return False
        is_member = group == META or (assignment is not None and local_id in assignment.hosts)
        return is_member and await self._leaders.wait_for_leader(group, timeout_s=TIMEOUT_S) == local_id

    async def knows_leader(self, group: int) -> bool:
        """Return whether a group of this node has a leader, after waiting for an election to finish."""
        return bool(await self._leaders.wait_for_leader(group, timeout_s=TIMEOUT_S))

    def leads_now(self, group: int) -> bool:
        """Like `leads`, but does not wait for an election."""
        return self._leaders.is_leader(group)

    async def wait_removed(self, group: int) -> None:
        """Wait until this node has stopped accepting messages for a deleted stream."""
        await self._reconciler.wait_reconciled(group, timeout_s=TIMEOUT_S)

    async def execute(self, group: int, call: Rpc[T], data: bytes) -> T:
        """Execute a call for a group that this node leads. Raise ApiError on failure."""
        if group != META and call.needs_serving:
            await self._reconciler.wait_serving(group, timeout_s=TIMEOUT_S)
        result: T = await self._handlers.execute(group, call, data)
        return result

    async def execute_on_led_groups(self, groups: Collection[int], call: Rpc[T]) -> dict[int, T]:
        """Execute a call for each of `groups` that this node leads."""
        return await self._handlers.execute_each(list(filter(self._leaders.is_leader, groups)), call)
