"""The control plane's interface to the stream worker.

Commands and queries return immediately. Each response arrives as an event with the request's ID.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, TypeAlias

import msgspec
from msgspec import Struct

from services.shared.engine import _native
from services.shared.engine.forwarding import ForwardingEngine
from services.shared.engine.operations import Operation
from services.shared.engine.stream_events import StreamEvent, decode_stream_event

GROUP_BITS: Final = 4
"""A subscription tag is a group ID shifted left by this many bits, with the subscription type in the low bits."""
PUBLISH: Final = 0
ACK: Final = 1
PULL: Final = 2
FLOW: Final = 3
DIRECT_GET: Final = 4
PACKET: Final = 7
"""Tag for Raft packets from other nodes. It carries no group ID."""
SOURCED: Final = 8
DEAD_LETTER: Final = 14

CONTROL_PLANE_WATCH: Final = 1 << 63
"""Flag in a watch ID that makes the engine report changes as `InterestChanged` events."""
META: Final = 0
"""Group ID of the meta group."""

PeerId: TypeAlias = tuple[int, int]
"""A node ID and its storage epoch. The epoch changes when the node's WAL is lost or corrupted."""


class StreamIdentity(Struct, frozen=True, kw_only=True):
    """A stream's fixed parameters for the lifetime of this process.

    `origin` is unique to this process start. `ack_account` is the account hash, for ack subjects that include it.
    """

    name: str
    account: int
    group: int
    origin: int
    domain: str
    ack_account: str
    system_account: int | None
    dead_letter_prefix: str
    seed: int
    payload_bytes_max: int


class BacklogLimits(Struct, frozen=True, kw_only=True):
    """Limits on messages waiting to be stored. None selects the engine's default."""

    bytes_max: int | None = None
    messages_max: int | None = None

    def as_tuple(self) -> tuple[int | None, int | None]:
        """Return the fields in the order that the native module expects."""
        return self.bytes_max, self.messages_max


_IDENTITY_FIELDS: Final = StreamIdentity.__struct_fields__


class StreamWorker:
    """The thread that owns the WAL and all streams and consumers. Its events are in `stream_events`.

    `node` is this node's number in its Raft groups. `keys` lists (ID, cipher, secret); new files use the last one.
    """

    __slots__ = ("_engine", "_streams")

    def __init__(
        self,
        engine: ForwardingEngine,
        *,
        directory: str,
        sync_interval_ns: int,
        node: int,
        system_account: int,
        raft_prefix: str,
        backlog_limits: BacklogLimits,
        keys: Sequence[tuple[int, str, bytes]] = (),
    ) -> None:
        self._engine = engine.native
        self._streams = _native.Streams(
            self._engine,
            directory,
            sync_interval_ns,
            node,
            (system_account, raft_prefix),
            backlog_limits.as_tuple(),
            keys,
        )

    @property
    def peer_id(self) -> PeerId:
        """The peer ID that this node uses in new groups."""
        return self._streams.peer_id

    @property
    def has_meta_group(self) -> bool:
        """Whether the WAL contained the meta group at startup."""
        return self._streams.has_meta_group

    @property
    def groups(self) -> Sequence[int]:
        """The stream groups that had local data at startup. Some may since have been deleted."""
        return self._streams.groups

    @property
    def events_fd(self) -> int:
        """A descriptor that is readable while events are pending."""
        return self._streams.events_fd()

    def events(self, *, at_most: int) -> list[StreamEvent]:
        """Take pending events."""
        return [decode_stream_event(raw) for raw in self._streams.events(at_most)]

    def open_stream(
        self,
        identity: StreamIdentity,
        config: str,
        request_id: int,
        *,
        initial_voters: Sequence[PeerId],
        nodes: Sequence[int],
    ) -> None:
        """Open a stream, or create it with the JSON `config`.

        `initial_voters` are the members at group creation and `nodes` the current ones. A `RoleChanged`
        event follows the response. Only the leader accepts messages and commands.
        """
        self._streams.open_stream(
            {name: getattr(identity, name) for name in _IDENTITY_FIELDS}, config, initial_voters, nodes, request_id
        )

    def remove_stream(self, group: int, request_id: int) -> None:
        """Remove a stream and all its local data."""
        self._streams.remove_stream(group, request_id)

    def command(self, group: int, text: str, request_id: int) -> None:
        """Submit a JSON command to a stream. The response is sent on commit.

        If this node is not the leader or loses leadership, the response is "JetStream system temporarily unavailable".
        """
        self._streams.command(group, text, request_id)

    def query(self, group: int, query: str, request_id: int) -> None:
        """Submit a JSON query to a stream."""
        self._streams.query(group, query, request_id)

    def archive(self, group: int, *, first: int, last: int, at_most: int, request_id: int) -> None:
        """Request about `at_most` bytes of messages in backup format. The response is an `ArchiveChunk` event."""
        self._streams.archive(group, first, last, at_most, request_id)

    def restore(self, group: int, entries: bytes, request_id: int) -> None:
        """Restore messages from a backup. The response gives the number of bytes consumed as complete entries."""
        self._streams.restore(group, entries, request_id)

    def set_limits(self, account: int | None, *, memory_bytes: int, file_bytes: int, tier: int = 0) -> None:
        """Set an account's storage limits, or the server's if `account` is None. Negative means unlimited.

        A `tier` limits only the streams with that replica count.
        """
        memory, file = (None if limit < 0 else limit for limit in (memory_bytes, file_bytes))
        self._streams.set_limits(account, memory, file, tier)

    def change_members(self, group: int, change_id: int, nodes: Sequence[int]) -> None:
        """Change the members of a group that this node leads.

        Change IDs start at 1 in each group, and repeating a change is harmless.
        """
        self._streams.change_members(group, change_id, nodes)

    def transfer_leadership(self, group: int, node: int) -> None:
        """Transfer leadership to `node`, or to the most up-to-date follower if it is 0."""
        self._streams.transfer_leadership(group, node)

    def operate(self, operation: Operation, request_id: int = 0) -> None:
        """Run a health or recovery operation."""
        self._streams.operate(msgspec.json.encode(operation).decode(), request_id)

    def group_status(self, group: int, request_id: int) -> None:
        """Request the local Raft status of a group.

        The response is `{leader, term, vote, commit, applied, floor, last, last_term, voters, others}`. Entries up to
        `floor` are compacted. On a leader, `others` lists each follower as `{node, lag, silent_ns, alive, current}`.
        """
        self._streams.group_status(group, request_id)

    def confirm_leadership(self, group: int, request_id: int) -> None:
        """Confirm leadership with a quorum (ReadIndex). The response is `{}` or an error.

        A partitioned node can still consider itself the leader after the others have elected a new one.
        """
        self._streams.confirm_leadership(group, request_id)

    def create_meta(self) -> None:
        """Bootstrap the meta group with this node as its only voter. Call `meta_stored` first if state exists."""
        self._streams.create_meta()

    def join_meta(self, nodes: Sequence[int]) -> None:
        """Ask to join the meta group, which is hosted by some of `nodes`, and to receive its state."""
        self._streams.join_meta(nodes)

    def propose(self, entry: bytes, request_id: int) -> None:
        """Propose a meta entry, which is reported as a `MetaEntryCommitted` event once committed.

        A response is sent only if the entry may never commit, because this node is not or no longer the leader.
        """
        self._streams.propose(entry, request_id)

    def meta_stored(self, index: int, state: bytes) -> None:
        """Report that the control plane has persisted `state`, which covers entries up to `index`.

        The first call starts the replay of entries recovered from the WAL.
        """
        self._streams.meta_stored(index, state)

    def subscribe(self, subscriptions: Sequence[tuple[int, str, str, int]]) -> None:
        """Add `(account, subject, queue or empty, tag)` subscriptions.

        Messages go to the group in the tag. For tags wider than 32 bits they become `Delivery` events instead.
        """
        self._engine.subscribe_streams(
            [(account, subject.encode(), queue.encode() or None, tag) for account, subject, queue, tag in subscriptions]
        )

    def drain(self, subscriptions: Sequence[tuple[int, str, int]]) -> None:
        """Withdraw subscriptions but accept messages in flight. Subscribing again cancels the drain."""
        self._unsubscribe(subscriptions, drain=True)

    def unsubscribe(self, subscriptions: Sequence[tuple[int, str, int]]) -> None:
        """Remove `(account, subject, tag)` subscriptions."""
        self._unsubscribe(subscriptions, drain=False)

    def _unsubscribe(self, subscriptions: Sequence[tuple[int, str, int]], *, drain: bool) -> None:
        self._engine.unsubscribe_streams(
            [(account, subject.encode(), tag) for account, subject, tag in subscriptions], drain
        )

    def watch_interest(self, account: int, subject: str, queue: str, watch: int) -> None:
        """Report the current interest in a subject, and later changes, to the stream that `watch` identifies."""
        self._engine.watch_interest(account, subject.encode(), queue.encode() or None, watch)

    def unwatch_interest(self, watch: int) -> None:
        """Cancel an interest watch."""
        self._engine.unwatch_interest(watch)

    def take_api_counts(self) -> list[tuple[int, int]]:
        """Return `(account, count)` for the counted API requests that the worker has answered since the last call."""
        return self._streams.take_api_counts()

    def led_totals(self, account: int) -> str:
        """Return the totals of an account's streams that this node leads, as JSON. They include all acknowledged changes."""
        return self._streams.led_totals(account)

    def stalled_s(self) -> float:
        """Return for how long a slow or hung disk has been delaying the worker. This does not wait for the worker."""
        return self._streams.stalled_ns() / 1e9

    def park_api_requests(self, account: int, stream: str, *, for_ns: int) -> None:
        """Keep the API requests for a stream, or the meta leader's reads if it is empty, from the control plane."""
        self._engine.park_api_requests(account, stream.encode(), for_ns)

    def release_api_requests(self) -> None:
        """Stop parking API requests, and deliver the recent ones."""
        self._engine.release_api_requests()

    def stop(self) -> None:
        """Checkpoint all streams and stop the thread."""
        self._streams.stop()
