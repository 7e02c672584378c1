"""Operators change leaders and peers, and watch the cluster. `via` is the operator's node."""

from __future__ import annotations

from tests.simulator.cluster import ACCOUNT, Cluster
from tests.simulator.marks import LeftOutError, action
from tests.simulator.nodes import Node
from tests.simulator.streams import BACKUP, Replicated
from tests.simulator.waivers import Waivers

_REPORTS = {
    "JSZ": dict.fromkeys(("accounts", "streams", "consumer", "config", "raft"), True),
    "RAFTZ": {"account": ACCOUNT},
    "HEALTHZ": {"details": True},
}


class Placement:
    def __init__(self, cluster: Cluster, waivers: Waivers) -> None:
        self._cluster, self._waivers = cluster, waivers

    @action
    async def step_down(self, stream: Replicated, via: Node) -> None:
        await self._cluster.change(via.name, f"STREAM.LEADER.STEPDOWN.{stream.name}")

    @action
    async def step_down_meta(self, via: Node) -> None:
        await self._cluster.change(via.name, "META.LEADER.STEPDOWN", user="sys")

    @action
    async def evacuate(self, stream: Replicated, via: Node, peer: Node) -> None:
        await self._cluster.change(via.name, f"STREAM.PEER.EVACUATE.{stream.name}", {"peer": peer.name})

    @action
    async def evacuate_node(self, via: Node, peer: Node) -> None:
        await self._cluster.change(via.name, "SERVER.EVACUATE", {"peer": peer.name}, user="sys")

    @action
    async def remove_peer(self, stream: Replicated, via: Node, peer: Node) -> None:
        if self._waivers.has_damaged or stream == BACKUP:
            raise LeftOutError("the stream could resume from a replica that lacks old messages")
        self._waivers.on_replicas_given_up(stream)
        await self._cluster.change(via.name, f"STREAM.PEER.REMOVE.{stream.name}", {"peer": peer.name, "force": True})

    @action
    async def monitor(self, via: Node) -> None:
        """Ask all nodes for their reports, and read the first answer."""
        for endpoint, options in _REPORTS.items():
            await self._cluster.request(via.name, f"$SYS.REQ.SERVER.PING.{endpoint}", options, user="sys")

    @action
    async def cancel_move(self, stream: Replicated, via: Node) -> None:
        await self._cluster.change(via.name, f"STREAM.CANCEL_MOVE.{stream.name}")
