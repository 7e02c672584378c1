"""What clients and operators ask of the cluster in a script. Each method is an action, and `via` is the client's node."""

from __future__ import annotations

from collections.abc import Mapping

from tests.faults.history.clients import Client
from tests.faults.history.records import (
    CreateStream,
    DeleteMessage,
    DeleteStream,
    Operation,
    Publish,
    Purge,
    Stream,
    Update,
)
from tests.faults.history.streams import list_subjects
from tests.faults.history.workload import ATTEMPTS, LOW_LIMIT
from tests.simulator.cluster import Cluster
from tests.simulator.ledger import LEDGER, Ledger
from tests.simulator.nodes import Node


class Changes:
    def __init__(self, cluster: Cluster, clients: Mapping[str, Client], ledger: Ledger) -> None:
        self._cluster, self._clients, self._ledger = cluster, clients, ledger

    # Messages

    async def publish(self, stream: Stream, via: Node, count: int) -> None:
        for number in range(count):
            subjects = list_subjects(stream)
            await self._clients[via.name].send(stream, Publish(subjects[number % len(subjects)]))

    async def purge(self, stream: Stream, via: Node) -> None:
        await self._repeat(stream, via, Purge())

    async def purge_subject(self, stream: Stream, via: Node) -> None:
        await self._repeat(stream, via, Purge(list_subjects(stream)[0]))

    async def delete_message(self, stream: Stream, via: Node, seq: int) -> None:
        await self._repeat(stream, via, DeleteMessage(seq))

    async def lower_limit(self, stream: Stream, via: Node) -> None:
        await self._repeat(stream, via, Update(LOW_LIMIT), Update())

    async def recreate(self, stream: Stream, via: Node) -> None:
        await self._repeat(stream, via, DeleteStream(), CreateStream())

    async def _repeat(self, stream: Stream, via: Node, *operations: Operation) -> None:
        """Send each request until it succeeds within a short time-out, or its attempts are used up."""
        for operation in operations:
            for _ in range(ATTEMPTS):
                has_succeeded = await self._clients[via.name].call(stream, operation)
                self._cluster.log.write(
                    "client", f"{operation} of {stream.name}: {'ok' if has_succeeded else 'failed'}"
                )
                if has_succeeded:
                    break

    # Leaders and placement

    async def step_down(self, stream: Stream, via: Node) -> None:
        await self._cluster.change(via.name, f"STREAM.LEADER.STEPDOWN.{stream.name}")

    async def step_down_meta(self, via: Node) -> None:
        await self._cluster.change(via.name, "META.LEADER.STEPDOWN", user="sys")

    async def evacuate(self, stream: Stream, via: Node, peer: Node) -> None:
        await self._cluster.change(via.name, f"STREAM.PEER.EVACUATE.{stream.name}", {"peer": peer.name})

    async def remove_peer(self, stream: Stream, via: Node, peer: Node) -> None:
        """Like the CLI, this reads the stream's info first. Without a quorum, a removal may lose messages by design."""
        if "error" not in await self._cluster.request(via.name, f"$JS.API.STREAM.INFO.{stream.name}"):
            await self._cluster.change(via.name, f"STREAM.PEER.REMOVE.{stream.name}", {"peer": peer.name})

    async def update(self, via: Node) -> None:
        await self._ledger.update(via.name)

    async def scale(self, via: Node, replicas: int) -> None:
        await self._ledger.update(via.name, num_replicas=replicas)

    async def move(self, via: Node, avoided: Node) -> None:
        await self._ledger.update(via.name, placement={"tags": [f"not-{avoided.name}"]})

    async def cancel_move(self, via: Node) -> None:
        await self._cluster.change(via.name, f"STREAM.CANCEL_MOVE.{LEDGER.name}")
