"""RPC to the leader of a Raft group, both the client and the server side.

Requests are broadcast to all nodes. The group's leader responds once it has applied the meta log as far as the caller
has. A request that arrives during an election waits for the new leader.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Sequence
from typing import Any, Final

import trio

from services.jetstream_node.cluster.leaders import LeaderTracker
from services.jetstream_node.replicas.reconciler import Reconciler
from services.jetstream_node.rpc.handlers import ALLOWED_BEFORE_SERVING, MUTATIONS, RpcCall, RpcHandlers
from services.jetstream_node.schema.errors import ApiError
from services.jetstream_node.storage.meta_store import MetaStore
from services.jetstream_node.streams.registry import Account
from services.jetstream_node.transport.requester import Requester
from services.shared.engine.events import Delivery
from services.shared.engine.streams import META
from services.shared.wire.internal_subjects import ClusterSubjects
from services.shared.wire.jetstream_errors import ErrorCode
from services.shared.wire.json_text import encode_json

TIMEOUT_S: Final = 4.0
"""Time to wait for a leader. Clients time out after 5 s."""
RETRY_S: Final = 1.0
"""Retry interval for a read-only call, which may have been lost in a leader change."""
GATHER_TIMEOUT_S: Final = 4.0
REMOVAL_TIMEOUT_S: Final = 1.0
IN_FLIGHT_MAX: Final = 10_000

Publish = Callable[[int, bytes, bytes], None]
"""Account, subject, body."""


class PeerRpc:
    """Sends and serves RPCs. Without a `system` account all calls are local.

    `online` returns the IDs of reachable nodes.
    """

    def __init__(
        self,
        requester: Requester,
        handlers: RpcHandlers,
        *,
        leaders: LeaderTracker,
        meta: MetaStore,
        reconciler: Reconciler,
        system: Account | None,
        publish: Publish,
        online: Callable[[], Collection[int]],
        subjects: ClusterSubjects,
        meta_id: Callable[[], int],
    ) -> None:
        self._requester = requester
        self._handlers = handlers
        self._leaders = leaders
        self._meta = meta
        self._reconciler = reconciler
        self._system = system
        self._subjects = subjects
        self._meta_id = meta_id
        self._publish = publish
        self._online = online
        self._in_flight = 0

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run RPC handlers until cancelled."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            task_status.started()
            await trio.sleep_forever()

    # Client side.

    async def call_leader(self, group: int, call: RpcCall, *, data: bytes = b"") -> dict[str, Any]:
        """Execute a call on the group's leader. Raise ApiError if it fails or no leader responds in time."""
        if (
            self._is_member(group)
            and await self._leaders.wait_for_leader(group, timeout_s=TIMEOUT_S) == self._leaders.local_id
        ):
            return await self._execute(group, call, data)
        request = {"group": group, "at": self._meta.machine.applied, "do": call}
        # Mutations are not retried.
        timeout_s = TIMEOUT_S if MUTATIONS & call.keys() else RETRY_S
        for _ in range(int(TIMEOUT_S / timeout_s)):
            responses = await self._request(request, data, count=1, timeout_s=timeout_s)
            if responses:
                return _unwrap(responses[0])
        raise ApiError(ErrorCode.UNAVAILABLE)

    async def call_leaders(self, groups: Collection[int], call: RpcCall) -> dict[int, dict[str, Any]]:
        """Execute a call on the leader of each group.

        Return the results by group, omitting those without a response.
        """
        results = await self._execute_on_led_groups(groups, call)
        if len(results) == len(groups):
            return results
        remote_groups = [group for group in groups if group not in results]
        request = {"groups": remote_groups, "at": self._meta.machine.applied, "do": call}
        for response in await self._request(
            request, count=len(self._online()) - 1, timeout_s=GATHER_TIMEOUT_S, expect_more=self._has_pending_peers
        ):
            results |= {int(group): result for group, result in response.get("done", {}).items()}
        return results

    async def commit(self, entry: dict[str, Any]) -> None:
        """Commit a meta entry through the meta leader and wait until it is applied locally."""
        committed = await self.call_leader(META, {"commit": entry})
        await self._meta.wait_applied(committed["index"], timeout_s=TIMEOUT_S)

    async def wait_removed(self, group: int, hosts: Collection[int]) -> None:
        """Wait until the reachable hosts of a deleted stream have stopped accepting messages for it."""
        if self._leaders.local_id in hosts:
            await self._reconciler.wait_reconciled(group, timeout_s=TIMEOUT_S)
        peers = [node_id for node_id in self._online() if node_id in hosts and node_id != self._leaders.local_id]
        if peers:
            request = {"left": group, "hosts": peers, "at": self._meta.machine.applied}
            await self._request(request, count=len(peers), timeout_s=REMOVAL_TIMEOUT_S)

    def _has_pending_peers(self, responses: Sequence[bytes]) -> bool:
        """Return whether any online node has yet to respond."""
        return not set(self._online()) <= {
            self._leaders.local_id,
            *(json.loads(response).get("by") for response in responses),
        }

    async def _request(
        self,
        request: dict[str, Any],
        data: bytes = b"",
        *,
        count: int,
        timeout_s: float,
        expect_more: Callable[[Sequence[bytes]], bool] = lambda responses: True,
    ) -> list[dict[str, Any]]:
        if self._system is None or count <= 0:
            return []
        body = encode_json(request | {"from": self._leaders.local_id, "meta_id": self._meta_id()}) + b"\n" + data
        responses = await self._requester.request(
            self._system.number,
            self._subjects.rpc,
            body,
            count=count,
            timeout_s=timeout_s,
            expect_more=expect_more,
            inbox_prefix=self._subjects.inbox_prefix(self._leaders.local_id),
        )
        return [json.loads(response) for response in responses]

    # Server side.

    def on_message(self, event: Delivery) -> None:
        """Handle the RPC request in a `deliver` event."""
        if event.reply and self._in_flight < IN_FLIGHT_MAX:
            self._in_flight += 1
            self._nursery.start_soon(self._handle, event.account, event.reply, event.payload)

    async def _handle(self, account: int, reply: bytes, body: bytes) -> None:
        try:
            text, _, data = body.partition(b"\n")
            request = json.loads(text)
            if request.get("from") == self._leaders.local_id or request["meta_id"] != self._meta_id():
                return
            await self._meta.wait_applied(request["at"], timeout_s=TIMEOUT_S)
            response = await self._dispatch(request, data)
        except (ValueError, KeyError, TypeError):
            return  # malformed request
        except ApiError as error:
            response = {"refused": [error.code, error.err_code, error.description]}
        finally:
            self._in_flight -= 1
        if response is not None:
            self._publish(account, reply, encode_json(response | {"by": self._leaders.local_id}))

    async def _dispatch(self, request: dict[str, Any], data: bytes) -> dict[str, Any] | None:
        if "left" in request:
            if self._leaders.local_id not in request["hosts"]:
                return None
            await self._reconciler.wait_reconciled(request["left"], timeout_s=TIMEOUT_S)
            return {}
        if "groups" in request:
            return {"done": await self._execute_on_led_groups(request["groups"], request["do"])}
        group = request["group"]
        if (
            not self._is_member(group)
            or await self._leaders.wait_for_leader(group, timeout_s=TIMEOUT_S) != self._leaders.local_id
        ):
            return None
        return {"done": await self._execute(group, request["do"], data)}

    def _is_member(self, group: int) -> bool:
        """Return whether this node is in the group, and therefore learns of its leader."""
        assignment = self._meta.machine.by_group.get(group)
        return group == META or (assignment is not None and self._leaders.local_id in assignment.hosts)

    async def _execute(self, group: int, call: RpcCall, data: bytes) -> dict[str, Any]:
        if group != META and not ALLOWED_BEFORE_SERVING & call.keys():
            await self._reconciler.wait_serving(group, timeout_s=TIMEOUT_S)
        return await self._handlers.execute(group, call, data)

    async def _execute_on_led_groups(self, groups: Collection[int], call: RpcCall) -> dict[int, dict[str, Any]]:
        """Execute a call locally for each of `groups` that this node leads."""
        responses = {}
        for group in groups:
            if self._leaders.is_leader(group):
                try:
                    responses[group] = await self._handlers.execute(group, call)
                except ApiError:
                    continue  # deleted concurrently
        return responses


def _unwrap(response: dict[str, Any]) -> dict[str, Any]:
    if "refused" in response:
        code, err_code, text = response["refused"]
        raise ApiError(err_code, text, code=code)
    result: dict[str, Any] = response["done"]
    return result
