"""`META.RESCUE`: lets the meta group resume without its unreachable nodes. Every node responds."""

from __future__ import annotations

from collections.abc import Callable

import msgspec
from msgspec.structs import replace

from natsfleet.jetstream_node.api.handlers import bodies
from natsfleet.jetstream_node.api.handlers.request import Request
from natsfleet.jetstream_node.api.handlers.responses import Rescued
from natsfleet.jetstream_node.cluster.membership import Membership
from natsfleet.jetstream_node.cluster.meta_group import RESCUE_NS
from natsfleet.jetstream_node.schema.decoding import decode
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.storage.worker_client import WorkerClient
from natsfleet.jetstream_node.streams.advisories import Advisory, meta_rescue
from natsfleet.shared.engine.operations import META, GroupStatus, Rescue
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.jetstream_errors import ErrorCode


class RescueHandler:
    """Handles `META.RESCUE` on this node."""

    def __init__(
        self, store: WorkerClient, nodes: Membership, *, advise: Callable[[int, Advisory], None], log: Logger
    ) -> None:
        self._store = store
        self._nodes = nodes
        self._advise = advise
        self._log = log

    async def rescue(self, request: Request) -> Rescued:
        """Lower the quorum for one recovery. The response names this server, even on error."""
        local = self._nodes.local
        response = Rescued(server=local.name, server_id=local.server_id)
        try:
            if not request.body:
                raise ApiError(ErrorCode.BAD_REQUEST)
            new_quorum = decode(request.body, bodies.MetaRescue, strict=True).quorum_needed
            quorum = await self._check(new_quorum)
        except ApiError as error:
            return replace(response, error=error.info)
        self._store.operate_nowait(Rescue(META, new_quorum, RESCUE_NS))
        self._log.warn(f"JetStream meta group rescue: quorum lowered from {quorum} to {new_quorum} for one recovery")
        response = replace(response, prev_quorum=quorum, new_quorum=new_quorum)
        self._advise(request.account.number, meta_rescue(msgspec.to_builtins(response) | {"cluster": local.cluster}))
        return response

    async def _check(self, new_quorum: int) -> int:
        """Return the current quorum size. Raise ApiError if a rescue does not apply."""
        try:
            view = await self._store.operate(GroupStatus(META))
        except ApiError:
            raise _not_applied("log is empty") from None
        quorum = len(view.voters) // 2 + 1
        if not view.last:
            raise _not_applied("log is empty")
        if not 1 <= new_quorum <= quorum:
            raise _not_applied("rescue quorum must be between 1 and current quorum")
        if view.leader:
            raise _not_applied("leader is known")
        return quorum


def _not_applied(reason: str) -> ApiError:
    return ApiError(ErrorCode.RESCUE_FAILED, f"JetStream system rescue not applied: raft: {reason}")
