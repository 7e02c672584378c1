"""`META.RESCUE`: lets the meta group resume without nodes that are unreachable. Every node answers."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from services.jetstream_node.advisories import Advisory, meta_rescue
from services.jetstream_node.api.request import Payload, Request
from services.jetstream_node.decoding import Struct, read
from services.jetstream_node.keeping import Keeping
from services.jetstream_node.nodes.nodes_loop import Nodes
from services.jetstream_node.refusals import Refusal
from services.shared.engine.streams import META
from services.shared.telemetry.log import Logger
from services.shared.wire.jetstream_errors import ErrorCode

_REQUEST: Final = Struct("JSApiMetaRescueRequest", {"quorum_needed": "int"})


class RescueCall:
    """`tell` publishes an advisory in an account."""

    def __init__(self, keeping: Keeping, nodes: Nodes, *, tell: Callable[[int, Advisory], None], log: Logger) -> None:
        self._keeping = keeping
        self._nodes = nodes
        self._tell = tell
        self._log = log

    async def rescue(self, request: Request) -> Payload:
        """Answers with this server's name, also in a refusal."""
        own = self._nodes.roster.own
        answer: Payload = {"server": own.name, "server_id": own.server_id}
        try:
            if not request.body:
                raise Refusal(ErrorCode.BAD_REQUEST)
            wanted = read(request.body, _REQUEST, strict=True).get("quorum_needed", 0)
            quorum = await self._check(wanted)
        except Refusal as refusal:
            return {"error": refusal.members(), **answer}
        self._nodes.rescue(wanted)
        self._log.warn(f"JetStream meta group rescue: quorum lowered from {quorum} to {wanted} for one recovery")
        answer |= {"prev_quorum": quorum, "new_quorum": wanted}
        self._tell(request.account.number, meta_rescue(answer | {"cluster": own.cluster}))
        return answer

    async def _check(self, wanted: int) -> int:
        """The present quorum. Raises Refusal if no rescue is called for."""
        try:
            view = await self._keeping.group_view(META)
        except Refusal:
            raise _not_applied("log is empty") from None
        quorum = len(view["voters"]) // 2 + 1
        if not view["last"]:
            raise _not_applied("log is empty")
        if not 1 <= wanted <= quorum:
            raise _not_applied("rescue quorum must be between 1 and current quorum")
        if view["leader"]:
            raise _not_applied("leader is known")
        return quorum


def _not_applied(why: str) -> Refusal:
    return Refusal(ErrorCode.RESCUE_FAILED, f"JetStream system rescue not applied: raft: {why}")
