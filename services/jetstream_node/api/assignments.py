"""Creates, updates, moves and deletes streams by committing meta entries. Runs on the meta leader.

Callers validate requests first. Each node's `Reconciler` then acts on the committed entries.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from services.jetstream_node.cluster.leaders import LeaderTracker
from services.jetstream_node.cluster.membership import Membership
from services.jetstream_node.meta.placement import Candidate, select_peers
from services.jetstream_node.rpc.peer_rpc import PeerRpc
from services.jetstream_node.schema.config import Config
from services.jetstream_node.schema.errors import ApiError
from services.jetstream_node.storage.meta_store import MetaStore
from services.jetstream_node.streams import advisories
from services.jetstream_node.streams.advisories import Advisory
from services.jetstream_node.streams.config import render_stream_config
from services.jetstream_node.streams.registry import Account, Registry, Stream
from services.shared.engine.operations import epoch
from services.shared.engine.streams import META
from services.shared.wire.jetstream_errors import ErrorCode

JsonDict = dict[str, Any]


class StreamAssigner:
    """Assigns streams to nodes."""

    __slots__ = ("_advise", "_leaders", "_meta", "_nodes", "_registry", "_rpc", "_standalone", "_unique_tag")

    def __init__(
        self,
        meta: MetaStore,
        nodes: Membership,
        rpc: PeerRpc,
        *,
        registry: Registry,
        leaders: LeaderTracker,
        advise: Callable[[int, Advisory], None],
        standalone: bool,
        unique_tag: str,
    ) -> None:
        self._registry = registry
        self._leaders = leaders
        self._meta = meta
        self._nodes = nodes
        self._rpc = rpc
        self._advise = advise
        self._standalone = standalone
        self._unique_tag = unique_tag

    async def create(self, account: Account, config: Config, *, created: str, restoring: int = 0) -> Stream:
        """Create a stream. It becomes available once its peers elect a leader."""
        if (current := epoch(self._leaders.term(META))) > self._meta.machine.epoch:
            await self._meta.commit({"nothing": {"epoch": current}})
        peers = self.place(config)
        params = {
            "account": account.name,
            "config": render_stream_config(config),
            "created": created,
            "peers": peers,
            "birth": [self._raft_peer(node_id) for node_id in peers],
            "filling": restoring,
        }
        if await self._meta.commit({"create": params}) is None:
            raise ApiError(ErrorCode.STREAM_NAME_IN_USE)
        return account.streams[config["name"]]

    async def finish_create(self, account: Account, stream: Stream, *, now: str, versions: bool) -> JsonDict:
        """Wait until a new stream is available and return its info. Delete the stream if it cannot be opened."""
        try:
            info = await self.fetch_info(stream, now=now, versions=versions)
        except ApiError as error:
            # Do not delete on a timeout: the stream may already have accepted messages.
            if error.err_code == ErrorCode.STREAM_CREATE_FAILED:
                await self.delete(account, stream)
            raise
        self._advise(account.number, advisories.stream_action(stream.name, "create"))
        return info

    async def finish_restore(self, account: Account, stream: Stream) -> None:
        """Mark a stream's restore as complete."""
        await self._meta.commit({"filled": {"account": account.name, "name": stream.name}})

    async def update(
        self, account: Account, stream: Stream, config: Config, *, now: str, peers: Sequence[int] | None = None
    ) -> None:
        """Update a stream's configuration, and move it if `peers` is given."""
        params: JsonDict = {"account": account.name, "config": render_stream_config(config)}
        if peers is not None:
            params |= {"peers": list(peers), "begun": now}
        if await self._meta.commit({"update": params}) is None:
            raise ApiError(ErrorCode.STREAM_NOT_FOUND)
        self._advise(account.number, advisories.stream_action(stream.name, "modify"))

    async def delete(self, account: Account, stream: Stream) -> None:
        """Delete a stream with its messages and consumers."""
        hosts = stream.assignment.hosts
        await self._meta.commit({"delete": {"account": account.name, "name": stream.name}})
        await self._rpc.wait_removed(stream.group, hosts)

    async def fetch_info(self, stream: Stream, *, now: str, versions: bool) -> JsonDict:
        """Fetch stream info from the stream's leader."""
        return await self._rpc.call_leader(stream.group, {"describe": {"now": now, "versions": versions}})

    # Placement.

    def place(self, config: Config, *, current_peers: Sequence[int] = (), exclude: int = 0) -> tuple[int, ...]:
        """Select peers for a stream, preferring `current_peers` and skipping `exclude`.

        Raise ApiError if too few qualify.
        """
        if self._standalone:
            return (self._nodes.roster.local.number,)
        candidates = [self._build_candidate(node_id) for node_id in self._meta.machine.nodes if node_id != exclude]
        return select_peers(config, candidates, unique_tag=self._unique_tag, current_peers=current_peers)

    def replace_peer(self, stream: Stream, node_id: int) -> tuple[int, ...]:
        """Return the stream's peers with `node_id` replaced. Raise ApiError if there is no replacement."""
        try:
            return self.place(stream.config, current_peers=stream.assignment.peers, exclude=node_id)
        except ApiError:
            raise ApiError(ErrorCode.PEER_REMAP_FAILED) from None

    async def evacuate(self, node_id: int, *, removed: bool, now: str) -> None:
        """Move streams off a node, which may have been `removed` permanently.

        Streams that cannot move stay assigned to it.
        """
        for account, stream in list(self._registry.by_group.values()):
            has_survivor = removed and any(host not in self._meta.machine.removed for host in stream.assignment.hosts)
            if node_id not in stream.assignment.peers or not (has_survivor or self.has_quorum(stream)):
                continue
            try:
                peers = self.replace_peer(stream, node_id)
            except ApiError:
                # Running with fewer replicas is better than waiting for one that will never return.
                peers = tuple(peer for peer in stream.assignment.peers if peer != node_id) if removed else ()
            if peers:
                await self.update(account, stream, stream.config, now=now, peers=peers)

    def lacks_replicas(self) -> bool:
        """Return whether any stream has fewer peers than configured replicas."""
        return any(
            len(stream.assignment.peers) < stream.config["num_replicas"]
            for _, stream in self._registry.by_group.values()
        )

    async def add_missing_replicas(self, *, now: str) -> None:
        """Give each under-replicated stream as many new replicas as can be placed."""
        for account, stream in list(self._registry.by_group.values()):
            current_peers = stream.assignment.peers
            for count in range(stream.config["num_replicas"], len(current_peers), -1):
                try:
                    peers = self.place({**stream.config, "num_replicas": count}, current_peers=current_peers)
                except ApiError:
                    continue
                if set(peers) > set(current_peers):
                    await self.update(account, stream, stream.config, now=now, peers=peers)
                    break

    async def abort_stale_restores(self, incarnation: int) -> None:
        """Delete streams that another incarnation was restoring when it exited or lost meta leadership."""
        for account, stream in list(self._registry.by_group.values()):
            if stream.assignment.filling not in (0, incarnation):
                await self.delete(account, stream)

    def has_quorum(self, stream: Stream) -> bool:
        """Return whether a quorum of the stream's peers is online."""
        peers = stream.assignment.peers
        return sum(self._nodes.is_online(node_id) for node_id in peers) > len(peers) // 2

    def _build_candidate(self, node_id: int) -> Candidate:
        node = self._meta.machine.nodes[node_id]
        configs = [
            assignment.config for assignment in self._meta.machine.assignments.values() if node_id in assignment.peers
        ]
        reserved = {"memory": 0, "file": 0}
        for config in configs:
            reserved[config["storage"]] += max(config["max_bytes"], 0)
        return Candidate(
            node_id=node_id,
            name=node.name,
            cluster=self._nodes.roster.local.cluster,
            tags=node.tags,
            is_online=self._nodes.is_online(node_id),
            streams=len(configs),
            memory_bytes=node.memory_bytes - reserved["memory"],
            file_bytes=node.file_bytes - reserved["file"],
        )

    def _raft_peer(self, node_id: int) -> tuple[int, int]:
        """Return a node's ID and storage epoch, from its announcement if it is online, otherwise from the meta state."""
        online = next(
            (announcement.peer for announcement in self._nodes.online_nodes() if announcement.number == node_id), None
        )
        return online or (node_id, self._meta.machine.nodes[node_id].life)
