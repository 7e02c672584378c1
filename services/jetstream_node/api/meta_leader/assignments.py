"""Creates, updates and deletes streams by committing meta entries. Runs on the meta leader.

Callers validate requests first. Each node's `Reconciler` then acts on the committed entries.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from msgspec import Struct

from natsfleet.jetstream_node.api.meta_leader.assignment_lock import AssignmentLock, Mode
from natsfleet.jetstream_node.cluster.leaders import LeaderTracker, epoch
from natsfleet.jetstream_node.cluster.peer_selector import PeerSelector
from natsfleet.jetstream_node.meta import entries
from natsfleet.jetstream_node.meta.state_machine import AssignmentChange, StreamAssignment
from natsfleet.jetstream_node.rpc import messages
from natsfleet.jetstream_node.rpc.peer_rpc import REMOVAL_TIMEOUT_S, PeerRpc
from natsfleet.jetstream_node.schema.config import StreamConfig
from natsfleet.jetstream_node.schema.errors import ApiError, unavailable
from natsfleet.jetstream_node.schema.info import StreamInfo
from natsfleet.jetstream_node.storage.meta_store import MetaStore
from natsfleet.jetstream_node.streams import advisories
from natsfleet.jetstream_node.streams.advisories import Advisory
from natsfleet.jetstream_node.streams.registry import Account, Registry, Stream
from natsfleet.jetstream_node.streams.source_validation import check_origins
from natsfleet.jetstream_node.streams.sources import list_sources
from natsfleet.shared.config.units import SECOND
from natsfleet.shared.engine.operations import META
from natsfleet.shared.system.causes import BEING_PURGED
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.plurals import counted
from natsfleet.shared.wire.stored_formats import CUTOFFS_FORMAT

BEGIN_SWAP_S: Final = 2.0
"""How long a replacement waits for the live stream to answer its last publishes. Less than `SWAP_S`."""


class Move(Struct, frozen=True):
    """A stream's new peers. It stops waiting for the `abandoned` hosts, and so may lose what only they have."""

    peers: tuple[int, ...]
    abandoned: tuple[int, ...] = ()


class Creation(NamedTuple):
    """The outcome of a request to create a stream, which may have existed with the same configuration."""

    stream: Stream
    is_new: bool


def check_not_purging(account: Account) -> None:
    """Refuse a new stream during a purge. An old one might source from it, answer its gets or send it dead letters."""
    if account.purged_below:
        raise unavailable(f"{BEING_PURGED} and has {counted(len(account.streams), 'stream')} left, so try again")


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
        log: Logger,
    ) -> None:
        self._meta = meta
        self._selector = selector
        self._rpc = rpc
        self._registry = registry
        self._leaders = leaders
        self._advise = advise
        self._log = log
        self.lock: Final = AssignmentLock()
        self.account_locks: Final[defaultdict[str, AssignmentLock]] = defaultdict(AssignmentLock)
        """Taken before `lock`, so that accounts take turns however many requests each has queued."""
        self.restoring: Final[set[int]] = set()
        """The groups into which this process is restoring a backup, and which no request has deleted."""

    async def create(
        self, account: Account, config: StreamConfig, *, created: str, restoring: int = 0, reply: bytes = b""
    ) -> Stream:
        """Create a stream for the client that waits on `reply`. It becomes available once its peers elect a leader."""
        await self._upgrade_format()
        check_origins(config, account.streams)
        await self._record_epoch()
        entry = self.plan_create(account, config, created=created, restoring=restoring, reply=reply)
        return await self.commit_create(account, entry)

    async def create_staged(self, account: Account, entry: entries.CreateStream) -> Stream:
        """Like `create`, for a staged stream that is checked and placed."""
        await self._upgrade_format()
        await self._record_epoch()
        return await self.commit_create(account, entry)

    async def _upgrade_format(self) -> None:
        if self._can_upgrade_format():
            await self._meta.commit(entries.Barrier(store_format=self._selector.common_format()))

    async def _record_epoch(self) -> None:
        if self._has_new_epoch():
            await self._meta.commit(entries.Barrier(epoch=epoch(self._leaders.term(META))))

    @property
    def staging_format(self) -> int:
        """The stored format that a new stream would get."""
        if self._can_upgrade_format():
            return self._selector.common_format()
        return self._meta.machine.store_format

    def _can_upgrade_format(self) -> bool:
        """A deployment without data has nothing to roll back to, so it starts with the newest format."""
        machine = self._meta.machine
        return not machine.has_held_streams and self._selector.common_format() > machine.store_format

    def _has_new_epoch(self) -> bool:
        return epoch(self._leaders.term(META)) > self._meta.machine.epoch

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
        check_origins(config, account.streams)
        if config.name in account.pending:
            raise ApiError(ErrorCode.STREAM_NAME_IN_USE)
        peers = self._selector.place_new(config, reply=reply)
        voters = tuple(map(self._selector.raft_peer, peers))
        return entries.CreateStream(account.name, config, created, peers, voters, restoring)

    async def commit_create(self, account: Account, entry: entries.CreateStream) -> Stream:
        """Commit a new stream. Until then it is pending, so that the validation of others can go ahead."""
        check_not_purging(account)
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

    async def finish_create(self, account: Account, stream: Stream, *, now: str, is_restored: bool) -> StreamInfo:
        """Wait until a new stream is available and return its info. Delete the stream if it cannot be opened."""
        try:
            info = await self.fetch_changed_info(
                stream, now=now, is_unused=not (is_restored or stream.config.first_seq)
            )
        except ApiError as error:
            # Do not delete on a timeout: the stream may already have accepted messages.
            if error.err_code == ErrorCode.STREAM_CREATE_FAILED:
                await self.delete(stream.assignment)
            raise
        self._advise(account.number, advisories.stream_action(stream.name, "create"))
        if stream.config.num_replicas > 1:
            # Until its peers vote, the loss of one node could end the meta group's quorum, and with it the API.
            await self._leaders.wait_admitted(stream.assignment.peers)
        return info

    async def finish_restore(self, account: Account, stream: Stream) -> None:
        """Mark a stream's restore as complete."""
        await self._meta.commit(entries.CompleteRestore(account.name, stream.name))

    async def update(
        self, account: Account, stream: Stream, config: StreamConfig, *, now: str, move: Move | None = None
    ) -> None:
        """Update a stream's configuration, and its peers if there is a `move`."""
        if list_sources(config) != list_sources(stream.config):
            check_origins(config, account.streams)
        entry = entries.UpdateStream(account.name, config)
        if move is not None:
            absent = self._selector.list_unawaited(stream, move.peers)
            entry = entries.UpdateStream(
                account.name, config, move.peers, started=now, abandoned=move.abandoned, absent=absent
            )
        if await self._meta.commit(entry) is None:
            raise ApiError(ErrorCode.STREAM_NOT_FOUND)
        self._advise(account.number, advisories.stream_action(stream.name, "modify"))

    async def delete(self, stream: StreamAssignment) -> bool:
        """Delete a stream with its messages and consumers. Return False if it is gone already. This takes the locks."""
        # The account's creations wait until the stream has stopped accepting messages, as they may take over its subjects.
        async with self.account_locks[stream.account].hold(Mode.DELETE):
            if (current := self._meta.machine.by_group.get(stream.group)) is not None:
                await self._rpc.check_reachable(current)
            async with self.lock.hold(Mode.DELETE):
                if (current := self._meta.machine.by_group.get(stream.group)) is None:
                    return False
                cutoff_ns = await self._choose_cutoff(current)
                await self._meta.commit(entries.DeleteStream(current.account, current.config.name, cutoff_ns))
                self.restoring.discard(stream.group)
            await self._wait_removed(current)
        return True

    async def _wait_removed(self, deleted: StreamAssignment) -> None:
        """Wait until a deleted stream accepts no more messages. Raise ApiError if its hosts have just fallen silent."""
        heard = await self._rpc.wait_removed(deleted.group, deleted.hosts)
        if silent := await self._rpc.name_silent_quorum(deleted, heard=heard):
            raise unavailable(f"the deletion is recorded, but nodes that do not answer ({silent}) may not know of it")

    async def _choose_cutoff(self, stream: StreamAssignment) -> int:
        """Return the time from which a client may know of a deletion that is committed next, or 0 for a standalone node."""
        if self._meta.machine.store_format < CUTOFFS_FORMAT or len(self._meta.machine.nodes) <= 1:
            return 0
        now_ns = await self._meta.read_time_ns()
        # The response waits for the online hosts, and the others can store messages only if they are a quorum.
        is_awaited = 2 * self._selector.count_online(stream.hosts) >= len(stream.hosts)
        return now_ns + int(REMOVAL_TIMEOUT_S * SECOND) if is_awaited else now_ns

    async def replace(self, account: Account, replacement: Stream, *, live: Stream | None) -> AssignmentChange:
        """Activate a replacement, and delete the `live` stream. Pass the result to `finish_replace`."""
        cutoff_ns = 0
        if live is not None:
            await self._rpc.check_reachable(live.assignment)
            await self._begin_swap(account, live)
            cutoff_ns = await self._choose_cutoff(live.assignment)
        change = await self._meta.commit(entries.ActivateReplacement(account.name, replacement.name, cutoff_ns))
        if change is None:
            raise ApiError(ErrorCode.STREAM_NOT_FOUND)
        return change

    async def _begin_swap(self, account: Account, live: Stream) -> None:
        """A stream whose leader does not answer is replaced all the same, since that may be why it is being restored."""
        try:
            await self._rpc.call_leader_within(live.group, messages.BeginSwap(), timeout_s=BEGIN_SWAP_S)
        except ApiError as error:
            self._log.warn(
                f"JetStream: publishes to '{account.name} > {live.name}' may fail while it is replaced: {error}"
            )

    async def finish_replace(self, account: Account, name: str, change: AssignmentChange) -> None:
        """Wait until the stream that had this name has stopped accepting messages. Hold only the account's lock."""
        if change.replaced is not None:
            await self._wait_removed(change.replaced)
        self._advise(account.number, advisories.stream_action(name, "create"))

    async def fetch_info(self, stream: Stream, *, now: str, is_unused: bool = False) -> StreamInfo:
        """Fetch stream info from the stream's leader."""
        return await self._rpc.call_leader(stream.group, messages.GetInfo(now, versions=True, is_unused=is_unused))

    async def fetch_changed_info(self, stream: Stream, *, now: str, is_unused: bool = False) -> StreamInfo:
        """Like `fetch_info`, after a committed change. An error says that the change stays."""
        try:
            return await self.fetch_info(stream, now=now, is_unused=is_unused)
        except ApiError as error:
            if error.err_code == ErrorCode.UNAVAILABLE:
                raise unavailable("the change is recorded, and takes effect when the stream has a leader") from None
            raise

    async def fetch_updated_info(self, stream: Stream, *, now: str) -> StreamInfo:
        """Like `fetch_changed_info`, but keep waiting while the stream's leader is applying the update."""
        fetch = partial(self.fetch_changed_info, stream, now=now)
        # The leader of a stream that is being restored does not answer until the restore ends.
        info = await (fetch() if stream.assignment.restorer else self._rpc.repeat_while_led(stream.group, fetch))
        if info is None:
            raise unavailable("the change is recorded, and the stream's leader is still applying it")
        return info

    async def abort_stale_restores(self) -> None:
        """Delete the streams whose restore has ended without success, while its node could not delete them."""
        for account, stream in list(self._registry.by_group.values()):
            if stream.assignment.restorer:
                # A restore holds the lock until its new stream is in `restoring`.
                async with self.lock.hold():
                    is_stale = stream.assignment.restorer and stream.group not in self.restoring
                if is_stale and await self.delete(stream.assignment):
                    self._log.warn(
                        f"JetStream has deleted stream '{account.name} > {stream.name}', whose restore was interrupted"
                    )
