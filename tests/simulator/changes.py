"""Clients publish, read and remove messages, and the history records it. `via` is the client's node."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from tests.faults.history.clients import Client, Recorder
from tests.faults.history.records import (
    Connection,
    CreateStream,
    DeleteMessage,
    DeleteStream,
    Operation,
    Publish,
    Purge,
    Request,
    Stream,
    Update,
)
from tests.faults.history.streams import STREAMS, list_subjects
from tests.faults.history.workload import ATTEMPTS, LOW_LIMIT
from tests.simulator.cluster import ACCOUNT, Cluster
from tests.simulator.marks import LeftOutError, action
from tests.simulator.nodes import Node
from tests.simulator.streams import Published, Purged, Setting
from tests.simulator.waivers import REPLICATION_S

LARGE_MESSAGES, LARGE_BYTES = 12, 800_000


class Changes:
    def __init__(self, cluster: Cluster, clients: Mapping[str, Client], recorder: Recorder) -> None:
        self._cluster, self._clients, self._recorder = cluster, clients, recorder

    @action
    async def publish(self, stream: Published, via: Node, count: int) -> None:
        for number in range(count):
            subjects = list_subjects(stream)
            await self._clients[via.name].send(stream, Publish(subjects[number % len(subjects)]))

    @action
    async def publish_large(self, stream: Purged, via: Node) -> None:
        """Publish enough to fill blocks and segments of the WAL, so that a node that is away needs a snapshot."""
        for _ in range(LARGE_MESSAGES):
            await self._clients[via.name].call(stream, Publish(list_subjects(stream)[1], LARGE_BYTES), timeout_s=0.01)

    @action
    async def read(self, stream: Published, via: Node) -> None:
        if Setting.LOCAL_READS in self._cluster.settings:
            raise LeftOutError("a local read may return anything old during a fault")
        await self._clients[via.name].read(stream)

    async def read_settled(self, stream: Stream, via: str) -> bool:
        """Read a stream whose replicas are all current. A local read may miss the last moments even then."""
        if Setting.LOCAL_READS not in self._cluster.settings:
            return await self._clients[via].read(stream)
        # A node that the stream has left may not know that yet, and its old replica then still answers.
        if not (cluster := (await self._cluster.request(via, f"$JS.API.STREAM.INFO.{stream.name}")).get("cluster")):
            return False
        is_follower = any(peer["name"] == via for peer in cluster.get("replicas", ()))
        if not await self._clients[via if is_follower else cluster.get("leader", via)].read(stream):
            return False
        reads = self._recorder.history.reads
        reads[-1] = replace(reads[-1], began_at=reads[-1].began_at - REPLICATION_S)
        return True

    @action
    async def purge(self, stream: Purged, via: Node) -> None:
        await self._repeat(stream, via, Purge())

    @action
    async def purge_subject(self, stream: Purged, via: Node) -> None:
        await self._repeat(stream, via, Purge(list_subjects(stream)[0]))

    @action
    async def delete_message(self, stream: Purged, via: Node, seq: int) -> None:
        await self._repeat(stream, via, DeleteMessage(seq))

    @action
    async def lower_limit(self, stream: Purged, via: Node) -> None:
        await self._repeat(stream, via, Update(LOW_LIMIT), Update())

    @action
    async def recreate(self, stream: Purged, via: Node) -> None:
        await self._repeat(stream, via, DeleteStream(), CreateStream())

    @action
    async def purge_account(self, via: Node) -> None:
        """The history gets a deletion of each stream without an answer, because the purge may outlast its response."""
        streams, requests = self._cluster.streams.values(), self._recorder.history.requests
        if self._cluster.hub.sites or any(stream not in STREAMS for stream in streams):
            raise LeftOutError("the script has a stream from which nothing may be removed")
        for stream in streams:
            requests.append(
                Request(len(requests), Connection(0, via.name), stream, DeleteStream(), self._recorder.now())
            )
        await self._cluster.change(via.name, f"ACCOUNT.PURGE.{ACCOUNT}", user="sys")
        for stream in streams:
            await self._repeat(stream, via, CreateStream())

    async def _repeat(self, stream: Stream, via: Node, *operations: Operation) -> None:
        """Send each request until it succeeds within a short time-out, or its attempts are used up."""
        for operation in operations:
            for _ in range(ATTEMPTS):
                has_succeeded = await self._clients[via.name].call(stream, operation)
                outcome = "ok" if has_succeeded else "failed"
                self._cluster.log.write("client", f"{operation} of {stream.name} through {via.name}: {outcome}")
                if has_succeeded:
                    break
