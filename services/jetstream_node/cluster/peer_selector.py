"""Applies the placement rules to the cluster's current nodes and their load."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from natsfleet.jetstream_node.cluster.membership import Membership
from natsfleet.jetstream_node.meta.entries import Voter
from natsfleet.jetstream_node.meta.placement import (
    Candidate,
    NodeLoads,
    available_bytes,
    list_absent,
    record_stream,
    select_peers,
)
from natsfleet.jetstream_node.meta.state_machine import MetaStateMachine
from natsfleet.jetstream_node.schema.config import StreamConfig
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.streams.registry import Stream
from natsfleet.shared.cluster.reply_hashes import find_client_cluster
from natsfleet.shared.wire.jetstream_errors import ErrorCode


class StoredSizes:
    """The last measured size of each stream, and the sum for each node and kind of storage.

    Reservations cover only streams with `max_bytes`.
    """

    def __init__(self) -> None:
        self._by_group: dict[int, int] = {}
        self._by_node: Counter[tuple[int, str]] = Counter()

    def update(self, streams: Iterable[Stream], measured: Mapping[int, int]) -> None:
        """Take the sizes of a new measurement, by group. A stream that is not in it keeps its earlier size."""
        earlier, self._by_group, self._by_node = self._by_group, {}, Counter()
        for stream in streams:
            self._by_group[stream.group] = measured.get(stream.group, earlier.get(stream.group, 0))
            self.add_replicas(stream, stream.assignment.hosts)

    def copy(self) -> StoredSizes:
        """Return sizes that change independently of these."""
        other = StoredSizes()
        other._by_group, other._by_node = self._by_group, self._by_node.copy()
        return other

    def add_replicas(self, stream: Stream, nodes: Iterable[int]) -> None:
        """Count a stream on further nodes, although they may not have copied it yet."""
        for node_id in nodes:
            self._by_node[node_id, stream.config.storage] += self._by_group.get(stream.group, 0)

    def would_overfill(self, stream: Stream, node_id: int, *, capacity: int) -> bool:
        """Return whether a new replica of the stream would take a node above `capacity` bytes."""
        size = 0 if node_id in stream.assignment.hosts else self._by_group.get(stream.group, 0)
        return size > 0 and self._by_node[node_id, stream.config.storage] + size > capacity


class PeerSelector:
    """Chooses the nodes that host a stream."""

    def __init__(
        self,
        machine: MetaStateMachine,
        nodes: Membership,
        *,
        standalone: bool,
        unique_tag: str,
        sizes: StoredSizes | None = None,
    ) -> None:
        self._machine = machine
        self._nodes = nodes
        self._standalone = standalone
        self._unique_tag = unique_tag
        self.pending: Final = NodeLoads()
        """The streams that are placed but not committed yet."""
        self.sizes: Final = sizes or StoredSizes()

    def without_pending(self, *, sizes: StoredSizes | None = None) -> PeerSelector:
        """Return a selector for the same cluster whose `pending` loads and `sizes` are its own."""
        return PeerSelector(
            self._machine, self._nodes, standalone=self._standalone, unique_tag=self._unique_tag, sizes=sizes
        )

    def place_new(self, config: StreamConfig, *, reply: bytes) -> tuple[int, ...]:
        """Select peers for a new stream, by default in the cluster of the client that waits on `reply`.

        Like all methods that select peers, raise ApiError if too few qualify.
        """
        self._check_ready()
        if self._standalone:
            return (self._nodes.local.node_id,)
        return self._select(config, self._list_allowed_clusters(config, first=self._find_client_cluster(reply)))

    def place_staged(
        self,
        config: StreamConfig,
        replaced: Stream | None,
        *,
        preferred: Sequence[int],
        reply: bytes,
        has_room: Callable[[int], bool],
    ) -> tuple[int, ...]:
        """Like `place_new`, but keep the `preferred` peers or those of the `replaced` stream, whose load does not count."""
        self._check_ready()
        if self._standalone:
            return (self._nodes.local.node_id,)
        peers = [
            each for each in preferred or (replaced.assignment.peers if replaced else ()) if each in self._machine.nodes
        ]
        first = self._nodes.cluster_of(peers[0]) if peers else self._find_client_cluster(reply)
        candidates = [
            replace(self._build_candidate(node_id, replaced), is_too_small=not has_room(node_id))
            for node_id in self._machine.nodes
        ]
        clusters = self._list_allowed_clusters(config, first=first)
        return select_peers(config, candidates, unique_tag=self._unique_tag, current_peers=peers, clusters=clusters)

    def _check_ready(self) -> None:
        if self._nodes.waiting_for and not self._machine.has_held_streams:
            raise ApiError(ErrorCode.UNAVAILABLE)

    def _find_client_cluster(self, reply: bytes) -> str:
        return find_client_cluster(reply, self._list_clusters(), local=self._nodes.local.cluster)

    def _list_allowed_clusters(self, config: StreamConfig, *, first: str) -> list[str]:
        return [config.placement.cluster] if config.placement.cluster else self._list_clusters(first=first)

    def place(self, stream: Stream, config: StreamConfig, *, exclude: int = 0) -> tuple[int, ...]:
        """Select peers for an existing stream, keeping as many as possible. Only a new placement changes its cluster."""
        current = self._cluster_of(stream)
        if current and config.placement == stream.config.placement:
            clusters = [current]
        else:
            clusters = self._list_allowed_clusters(config, first=current)
        return self._select(config, clusters, stream, exclude=exclude)

    def check_growth(self, stream: Stream, config: StreamConfig, *, peers: Sequence[int] = ()) -> None:
        """Raise ApiError if `config` raises the stream's `max_bytes` above what `peers`, or its own, can reserve."""
        if self._standalone or config.reserved_bytes <= max(stream.config.reserved_bytes, 0):
            return
        for node_id in self._machine.nodes.keys() & (peers or stream.assignment.peers):
            if config.reserved_bytes > available_bytes(self._build_candidate(node_id, stream), config):
                in_memory = config.storage == "memory"
                raise ApiError(ErrorCode.INSUFFICIENT_MEMORY if in_memory else ErrorCode.INSUFFICIENT_STORAGE)

    def replace_peer(self, stream: Stream, node_id: int) -> tuple[int, ...]:
        """Return the stream's peers with `node_id` replaced. Raise ApiError if there is no replacement."""
        try:
            return self.place(stream, stream.config, exclude=node_id)
        except ApiError:
            raise ApiError(ErrorCode.PEER_REMAP_FAILED) from None

    def place_online(self, stream: Stream) -> tuple[int, ...]:
        """Like `place` for an unchanged stream, but raise ApiError if a new peer would be a node that is down."""
        peers = self.place(stream, stream.config)
        if down := [each for each in peers if each not in stream.assignment.hosts and not self._nodes.is_online(each)]:
            names = ", ".join(sorted(map(self._nodes.name_of, down)))
            raise ApiError(ErrorCode.NO_SUITABLE_PEERS, f"no suitable peers for placement, {names} offline")
        return peers

    def add_missing(self, stream: Stream, peers: tuple[int, ...]) -> tuple[int, ...]:
        """Return `peers` and as many online nodes as the stream lacks and can be placed on, but none that it is leaving."""
        unusable = {*peers, *stream.assignment.leaving_peers}
        spare = [
            node_id for node_id in self._machine.nodes if node_id not in unusable and self._nodes.is_online(node_id)
        ]
        counts = range(min(stream.config.num_replicas, len(peers) + len(spare)), len(peers), -1)
        if not counts or not self._machine.nodes.keys() >= set(peers):
            return peers
        candidates = [replace(self._build_candidate(each, stream), is_online=True) for each in (*peers, *spare)]
        for count in counts:
            with suppress(ApiError):
                chosen = select_peers(
                    replace(stream.config, num_replicas=count),
                    candidates,
                    unique_tag=self._unique_tag,
                    current_peers=peers,
                    clusters=[self._cluster_of(stream)],
                )
                if set(chosen) > set(peers):
                    return chosen
        return peers

    def add_offline(self, stream: Stream, peers: tuple[int, ...]) -> tuple[int, ...]:
        """Return `peers` and the nodes that the stream lacks, although they are down, or else only `peers`."""
        if len(peers) >= stream.config.num_replicas or stream.assignment.leaving_peers:
            return peers
        with suppress(ApiError):
            if set(placed := self.place(stream, stream.config)) > set(peers):
                return placed
        return peers

    def list_unawaited(self, stream: Stream, peers: Sequence[int], *, is_patient: bool = False) -> tuple[int, ...]:
        """Return the nodes that need a seat for a move to `peers`. `is_patient` allows each node time to restart."""
        assignment, nodes = stream.assignment, self._nodes
        is_up = (lambda node_id: not nodes.is_absent(node_id)) if is_patient else nodes.is_online
        seated = {seat.node_id for seat in assignment.seats}
        absent = list_absent(peers, assignment.settled_peers, is_up)
        return tuple(peer for peer in absent if peer not in seated and peer in self._machine.nodes)

    def move_off(self, stream: Stream, node_id: int, tags: Sequence[str]) -> tuple[int, ...]:
        """Replace `node_id` with a node that also has `tags`, or else move the whole stream to another cluster."""
        placement = replace(stream.config.placement, tags=(*stream.config.placement.tags, *tags))
        clusters = self._list_clusters(first=self._cluster_of(stream))
        return self._select(replace(stream.config, placement=placement), clusters, stream, exclude=node_id, waived=tags)

    def _select(
        self,
        config: StreamConfig,
        clusters: Sequence[str],
        stream: Stream | None = None,
        *,
        exclude: int = 0,
        waived: Sequence[str] = (),
    ) -> tuple[int, ...]:
        """`waived` are placement tags that the stream's current peers need not match."""
        if self._standalone:
            return (self._nodes.local.node_id,)
        peers = stream.assignment.peers if stream is not None else ()
        candidates = [self._build_candidate(node_id, stream) for node_id in self._machine.nodes if node_id != exclude]
        candidates = [replace(node, waived_tags=waived) if node.node_id in peers else node for node in candidates]
        return select_peers(config, candidates, unique_tag=self._unique_tag, current_peers=peers, clusters=clusters)

    def _list_clusters(self, *, first: str = "") -> list[str]:
        return sorted(set(map(self._nodes.cluster_of, self._machine.nodes)), key=lambda name: (name != first, name))

    def _cluster_of(self, stream: Stream) -> str:
        """Return the stream's cluster, or an empty string if all of its peers were removed."""
        members = (peer for peer in stream.assignment.peers if peer in self._machine.nodes)
        return next(map(self._nodes.cluster_of, members), "")

    def count_online(self, node_ids: Iterable[int]) -> int:
        """Return how many of these nodes are online."""
        return sum(self._nodes.is_online(node_id) for node_id in node_ids)

    def common_format(self) -> int:
        """Return the newest stored format that all online nodes can read."""
        return min(node.store_format_max for node in self._nodes.online_nodes())

    def _build_candidate(self, node_id: int, placed: Stream | None) -> Candidate:
        """Describe a node and its load, not counting the stream that is being `placed`."""
        own = placed.assignment if placed is not None else None
        node = self._machine.nodes[node_id]
        load = self._machine.loads.total_with(self.pending, node_id)
        if own is not None and node_id in own.peers:
            record_stream(load, own.config, -1)
        # The limits of the node and of the meta leader both apply, but neither evicts a replica.
        limits = self._nodes.local.max_ha_assets, self._nodes.peers().get(node_id, self._nodes.local).max_ha_assets
        is_counted = own is not None and own.config.num_replicas > 1 and node_id in own.peers
        capacity = node.memory_bytes if own is not None and own.config.storage == "memory" else node.file_bytes
        online = next((each for each in self._nodes.online_nodes() if each.node_id == node_id), None)
        has_replica = own is not None and node_id in own.hosts
        return Candidate(
            node_id=node_id,
            name=node.name,
            cluster=self._nodes.cluster_of(node_id),
            tags=node.tags,
            is_online=self._nodes.is_online(node_id),
            is_stalled=online is not None and online.is_stalled,
            is_stopping=online is not None and online.is_stopping,
            is_low_on_memory=online is not None and online.is_low_on_memory and not has_replica,
            is_being_removed=self._nodes.is_being_removed(node_id),
            streams=load.streams,
            memory_bytes=node.memory_bytes - load.memory_bytes,
            file_bytes=node.file_bytes - load.file_bytes,
            is_too_small=placed is not None and self.sizes.would_overfill(placed, node_id, capacity=capacity),
            is_at_ha_limit=not is_counted and any(0 < limit <= load.ha_assets for limit in limits),
        )

    def raft_peer(self, node_id: int) -> Voter:
        """Return a node's ID and storage epoch, from its announcement if it is online, otherwise from the meta state."""
        online = next(
            (announcement.peer for announcement in self._nodes.online_nodes() if announcement.node_id == node_id), None
        )
        return online or (node_id, self._machine.nodes[node_id].storage_epoch)
