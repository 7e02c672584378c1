"""Tells the routers which API requests this node answers, so that they send those nowhere else (ADR-0059)."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from services.jetstream_node.api.serving.api_call import ApiCall
from services.jetstream_node.cluster.leaders import LeaderTracker
from services.jetstream_node.cluster.membership import Membership
from services.jetstream_node.cluster.roster import OFFLINE_AFTER_NS
from services.jetstream_node.meta.state_machine import MetaStateMachine
from services.shared.engine.messages import REQUEST_TAG, Subscription
from services.shared.engine.native import StreamWorker
from services.shared.engine.operations import META
from services.shared.wire.internal_subjects import CLAIM, CLAIM_QUEUE, FOLLOW_CLAIMS

DOUBT_NS: Final = OFFLINE_AFTER_NS + 2_000_000_000
"""How long claims are ignored after a group has lost its leader. If that node is silent, it is offline by then."""


class ApiClaims:
    """Claims the requests of a group once this node has answered one as its leader.

    A silent node cannot withdraw its claims, so the routers follow them only while no node has reason to doubt them.
    """

    def __init__(
        self,
        worker: StreamWorker,
        leaders: LeaderTracker,
        nodes: Membership,
        machine: MetaStateMachine,
        *,
        system: int | None,
    ) -> None:
        self._worker = worker
        self._leaders = leaders
        self._nodes = nodes
        self._machine = machine
        self._system = system
        self._claims: dict[int, dict[int, Subscription]] = {}
        """By group and account. Only the meta group has more than one."""
        self._are_followed = False

    def claim(self, call: ApiCall) -> None:
        """Claim the requests that have the same responder as this one, if that is this node."""
        if call.is_sole or call.account.is_system or len(self._machine.nodes) < 2 or self._nodes.local.has_gateway:
            return
        group, suffix = META, ""
        if call.endpoint.is_stream_scoped:
            if (stream := call.account.streams.get(call.args[0])) is None:
                return
            group, suffix = stream.group, f".{stream.name}"
        elif not call.endpoint.is_info:
            return
        if self._leaders.is_leader(group) and call.account.number not in self._claims.get(group, ()):
            claim = Subscription(call.account.number, CLAIM + suffix, REQUEST_TAG, CLAIM_QUEUE)
            self._claims.setdefault(group, {})[claim.account] = claim
            self._worker.subscribe([claim])

    def on_leader_change(self, group: int) -> None:
        """Withdraw the claims of a group."""
        if claims := self._claims.pop(group, None):
            self._worker.unsubscribe(list(claims.values()))
        if self._nodes.local.trusts_claims and self._has_doubts():
            self.review()

    def review(self) -> None:
        """Decide whether the claims are followed. Call after each announcement, including this node's own."""
        nodes = self._nodes
        trusts = not self._has_doubts()
        if trusts != nodes.local.trusts_claims:
            nodes.update_local(replace(nodes.local, trusts_claims=trusts))
            nodes.announce()
        online = {node.node_id: node.trusts_claims for node in nodes.online_nodes()}
        are_followed = len(online) > 1 and all(online.values()) and self._machine.nodes.keys() <= online.keys()
        if are_followed != self._are_followed and self._system is not None:
            self._are_followed = are_followed
            update = self._worker.subscribe if are_followed else self._worker.unsubscribe
            update([Subscription(self._system, FOLLOW_CLAIMS, REQUEST_TAG)])

    def _has_doubts(self) -> bool:
        """Return whether a claim may be stale, or may not keep its request from all other nodes."""
        has_lost_leader = self._leaders.has_lost_leader(within_ns=DOUBT_NS)
        # Claims do not cross gateways, so the nodes of another cluster would receive a claimed request too.
        return has_lost_leader or self._nodes.local.has_gateway or bool(self._nodes.conflict)
