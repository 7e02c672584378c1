"""Creates, updates, moves and deletes streams by committing meta entries. Runs on the meta leader.

Callers validate requests first. Each node's `Reconciler` then acts on the committed entries.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from msgspec.structs import replace

from services.jetstream_node.api.meta_leader.assignment_lock import AssignmentLock
from services.jetstream_node.cluster.leaders import LeaderTracker, epoch
from services.jetstream_node.cluster.peer_selector import PeerSelector
from services.jetstream_node.meta import entries
from services.jetstream_node.meta.formats import check_stream_format
from services.jetstream_node.rpc import messages
from services.jetstream_node.rpc.peer_rpc import PeerRpc
from services.jetstream_node.schema.errors import ApiError
from services.jetstream_node.schema.info import StreamInfo
from services.jetstream_node.schema.stream_config import StreamConfig
from services.jetstream_node.storage.meta_store import MetaStore
from services.jetstream_node.streams import advisories
from services.jetstream_node.streams.advisories import Advisory
from services.jetstream_node.streams.registry import Account, Registry, Stream
from services.jetstream_node.streams.source_validation import check_origins
from services.jetstream_node.streams.sources import list_sources
from services.shared.engine.operations import META
from services.shared.wire.jetstream_errors import ErrorCode


class StreamAssigner:
    """Assigns streams to nodes. Hold `lock` from validating a change against the meta state until it is committed."""

    def __init__(
        self,
        meta: MetaStore,
        selector: PeerSelector,
        rpc: PeerRpc,
        registry: Registry,
        leaders: LeaderTracker,
        advise: Callable[[int, Advisory], None],
    ) -> None:
        self._meta = meta
        self._selector = selector
        self._rpc = rpc
        self._registry = registry
        self._leaders = leaders
        self._advise = advise
        self.lock: Final = AssignmentLock()

    async def create(
        self, account: Account, config: StreamConfig, *, created: str, restoring: int = 0, reply: bytes = b""
    ) -> Stream:
        """Create a stream for the client that waits on `reply`. It becomes available once its peers elect a leader."""
        if self._can_upgrade_format():
            await self._meta.commit(entries.Barrier(store_format=self._selector.common_format()))
        self._check_new(account, config)
        if self._has_new_epoch():
            await self._meta.commit(entries.Barrier(epoch=epoch(self._leaders.term(META))))
        entry = self.plan_create(account, config, created=created, restoring=restoring, reply=reply)
        return await self.commit_create(account, entry)

    def _can_upgrade_format(self) -> bool:
        """A deployment without data has nothing to roll back to, so it starts with the newest format."""
        machine = self._meta.machine
        return not machine.has_held_streams and self._selector.common_format() > machine.store_format

    def _has_new_epoch(self) -> bool:
        return epoch(self._leaders.term(META)) > self._meta.machine.epoch

    def _check_new(self, account: Account, config: StreamConfig) -> None:
        check_stream_format(self._meta.machine, config)
        check_origins(config, account.streams)

    @property
    def needs_barrier(self) -> bool:
        """Whether the next stream must go through `create`, which commits other entries first."""
        return self._can_upgrade_format() or self._has_new_epoch()

    @property
    def has_pending(self) -> bool:
        """Whether any stream is proposed but not committed."""
        return self._registry.pending_count > 0

    def plan_create(
        self, account: Account, config: StreamConfig, *, created: str, restoring: int = 0, reply: bytes = b""
    ) -> entries.CreateStream:
        """Place a new stream. Pass the result to `commit_create` without waiting in between."""
        self._check_new(account, config)
        if config.name in account.pending:
            raise ApiError(ErrorCode.STREAM_NAME_IN_USE)
        peers = self._selector.place_new(config, reply=reply)
        voters = tuple(map(self._selector.raft_peer, peers))
        return entries.CreateStream(account.name, config, created, peers, voters, restoring)

    async def commit_create(self, account: Account, entry: entries.CreateStream) -> Stream:
        """Commit a new stream. Until then it is pending, so that the validation of others can go ahead."""
        self._record_pending(account, entry, 1)
        try:
            change = await self._meta.commit(entry)
        finally:
            self._record_pending(account, entry, -1)
        if change is None:
            raise ApiError(ErrorCode.STREAM_NAME_IN_USE)
        return account.streams[entry.config.name]

    def _record_pending(self, account: Account, entry: entries.CreateStream, sign: int) -> None:
        self._registry.record_pending(account, entry.config, sign)
        self._selector.pending.record(entry.config, entry.peers, sign)

    async def finish_create(self, account: Account, stream: Stream, *, now: str, versions: bool) -> StreamInfo:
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
        await self._meta.commit(entries.CompleteRestore(account.name, stream.name))

    async def update(
        self, account: Account, stream: Stream, config: StreamConfig, *, now: str, peers: tuple[int, ...] | None = None
    ) -> None:
        """Update a stream's configuration, and move it if `peers` is given."""
        check_stream_format(self._meta.machine, config)
        if list_sources(config) != list_sources(stream.config):
            check_origins(config, account.streams)
        entry = entries.UpdateStream(account.name, config, peers, started="" if peers is None else now)
        if await self._meta.commit(entry) is None:
            raise ApiError(ErrorCode.STREAM_NOT_FOUND)
        self._advise(account.number, advisories.stream_action(stream.name, "modify"))

    async def delete(self, account: Account, stream: Stream) -> None:
        """Delete a stream with its messages and consumers."""
        hosts = stream.assignment.hosts
        await self._meta.commit(entries.DeleteStream(account.name, stream.name))
        await self._rpc.wait_removed(stream.group, hosts)

    async def fetch_info(self, stream: Stream, *, now: str, versions: bool) -> StreamInfo:
        """Fetch stream info from the stream's leader."""
        return await self._rpc.call_leader(stream.group, messages.GetInfo(now, versions))

    # Placement.

    def plan_move(self, stream: Stream, config: StreamConfig) -> tuple[int, ...] | None:
        """Return the new peers if the replica count or placement changed, otherwise None.

        Raise ApiError if the peers, new or unchanged, cannot take the stream with this configuration.
        """
        scales = config.num_replicas != stream.config.num_replicas
        moves = config.placement != stream.config.placement
        if not scales and not moves:
            self._selector.check_growth(stream, config)
            return None
        if scales and moves:
            raise ApiError(ErrorCode.MOVE_AND_SCALE)
        self._check_movable(stream)
        return self._selector.place(stream, config)

    def _check_movable(self, stream: Stream) -> None:
        if (origin := stream.assignment.origin) is not None:
            is_move = origin.config.num_replicas == stream.assignment.config.num_replicas
            raise ApiError(ErrorCode.MOVE_IN_PROGRESS if is_move else ErrorCode.RECONFIGURATION_IN_PROGRESS)
        if not self._selector.has_quorum(stream):
            raise ApiError(ErrorCode.STREAM_OFFLINE)

    async def move_off(self, account: Account, stream: Stream, node_id: int, tags: Sequence[str], *, now: str) -> None:
        """Move a stream off `node_id`, to nodes with `tags`, without changing its configuration."""
        peers = self._selector.move_off(stream, node_id, tags)
        self._check_movable(stream)
        await self.update(account, stream, stream.config, now=now, peers=peers)

    async def replace_peer(self, account: Account, stream: Stream, node_id: int, *, now: str) -> None:
        """Move a stream's replica from `node_id` to another node."""
        if not self._selector.has_quorum(stream):
            raise ApiError(ErrorCode.STREAM_OFFLINE)
        await self.update(account, stream, stream.config, now=now, peers=self._selector.replace_peer(stream, node_id))

    async def evacuate(self, node_id: int, *, removed: bool, now: str) -> None:
        """Move streams off a node, which may have been `removed` permanently.

        Streams that cannot move stay assigned to it.
        """
        for account, stream in list(self._registry.by_group.values()):
            has_survivor = removed and any(host not in self._meta.machine.removed for host in stream.assignment.hosts)
            if node_id not in stream.assignment.peers or not (has_survivor or self._selector.has_quorum(stream)):
                continue
            try:
                peers = self._selector.replace_peer(stream, node_id)
            except ApiError:
                # Running with fewer replicas is better than waiting for one that will never return.
                peers = tuple(peer for peer in stream.assignment.peers if peer != node_id) if removed else ()
            if peers:
                await self.update(account, stream, stream.config, now=now, peers=peers)

    def lacks_replicas(self) -> bool:
        """Return whether any stream has fewer peers than configured replicas."""
        return any(
            len(stream.assignment.peers) < stream.config.num_replicas for _, stream in self._registry.by_group.values()
        )

    async def add_missing_replicas(self, *, now: str) -> None:
        """Give each under-replicated stream as many new replicas as can be placed."""
        for account, stream in list(self._registry.by_group.values()):
            current_peers = stream.assignment.peers
            for count in range(stream.config.num_replicas, len(current_peers), -1):
                try:
                    peers = self._selector.place(stream, replace(stream.config, num_replicas=count))
                except ApiError:
                    continue
                if set(peers) > set(current_peers):
                    await self.update(account, stream, stream.config, now=now, peers=peers)
                    break

    async def abort_stale_restores(self, incarnation: int) -> None:
        """Delete streams that another incarnation was restoring when it exited or lost meta leadership."""
        for account, stream in list(self._registry.by_group.values()):
            if stream.assignment.restorer not in (0, incarnation):
                await self.delete(account, stream)
