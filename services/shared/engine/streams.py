"""The streams that a process keeps, as its control plane uses them: orders and questions down, events up.

Every method returns at once. What is answered comes as an event with the ticket that it was asked with.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, TypeAlias

import msgspec
from msgspec import Struct

from services.shared.engine import _native
from services.shared.engine.forwarding import Forwarding
from services.shared.engine.operations import Operation
from services.shared.engine.stream_events import StreamEvent, decode_stream_event

GROUP_BITS: Final = 4
"""A tag is the number of a group, and in so many low bits what the subscription is for."""
PUBLISH: Final = 0
ACK: Final = 1
PULL: Final = 2
FLOW: Final = 3
DIRECT_GET: Final = 4
PACKET: Final = 7
"""Packets of other nodes: the tag as it is, without a group."""
COPY: Final = 8

CONTROL_PLANE_WATCH: Final = 1 << 63
"""Set in the id of a watch whose reports come as `interest` events of the engine."""
META: Final = 0
"""The group of the control plane."""

Peer: TypeAlias = tuple[int, int]
"""A node's number and its life, which is another one when its log was lost or damaged."""


class Who(Struct, frozen=True, kw_only=True):
    """Who a stream is, as long as this process runs (`Setup` in `engine/streams`).

    `origin` no other start of a process has; `ack_account` is the account's hash where acknowledgements name it.
    """

    name: str
    account: int
    group: int
    origin: int
    domain: str
    ack_account: str
    seed: int
    payload_bytes_max: int


class Room(Struct, frozen=True, kw_only=True):
    """How much may wait for being stored: bytes, and messages. None is the engine's own limit."""

    bytes_max: int | None = None
    messages_max: int | None = None

    def as_members(self) -> tuple[int | None, int | None]:
        """The members in the native module's order."""
        return self.bytes_max, self.messages_max


_WHO_MEMBERS: Final = Who.__struct_fields__


class StreamThread:
    """The thread that owns the WAL and all streams and consumers. Its events are in `stream_events`.

    `node` is this node's number in its Raft groups. `keys` lists (ID, cipher, secret); new files use the last one.
    """

    __slots__ = ("_engine", "_streams")

    def __init__(
        self,
        engine: Forwarding,
        *,
        directory: str,
        sync_interval_ns: int,
        node: int,
        system_account: int,
        raft_prefix: str,
        room: Room,
        keys: Sequence[tuple[int, str, bytes]] = (),
    ) -> None:
        self._engine = engine.native
        self._streams = _native.Streams(
            self._engine, directory, sync_interval_ns, node, (system_account, raft_prefix), room.as_members(), keys
        )  # fmt: skip

    @property
    def me(self) -> Peer:
        """What this node is called in groups that are made."""
        return self._streams.me

    @property
    def knows_meta(self) -> bool:
        """Whether the log had the group of the control plane at the start."""
        return self._streams.knows_meta

    @property
    def groups(self) -> Sequence[int]:
        """The groups of streams of which this node had something at the start: some may have been deleted meanwhile."""
        return self._streams.groups

    @property
    def events_fd(self) -> int:
        """Readable when there are events."""
        return self._streams.events_fd()

    def events(self, *, at_most: int) -> list[StreamEvent]:
        """Takes events."""
        return [decode_stream_event(raw) for raw in self._streams.events(at_most)]

    def open_stream(self, who: Who, config: str, ticket: int, *, birth: Sequence[Peer], nodes: Sequence[int]) -> None:
        """Opens a stream, or makes it with this configuration (JSON).

        `birth` is who belonged to its group when it was made, `nodes` who has it now. The answer has its consumers as they
        were written down; a `role` event follows, and only a leader takes messages and orders.
        """
        self._streams.open_stream({name: getattr(who, name) for name in _WHO_MEMBERS}, config, birth, nodes, ticket)

    def remove_stream(self, group: int, ticket: int) -> None:
        """Removes a stream with everything that it has on this node."""
        self._streams.remove_stream(group, ticket)

    def order(self, group: int, text: str, ticket: int) -> None:
        """Orders something of a stream (`Stream::order`); the answer comes when it is committed.

        Where this node does not lead, or stops leading meanwhile, the answer is that JetStream is unavailable for now.
        """
        self._streams.order(group, text, ticket)

    def view(self, group: int, question: str, ticket: int) -> None:
        """Asks a stream something (`Stream::view`)."""
        self._streams.view(group, question, ticket)

    def archive(self, group: int, *, first: int, last: int, at_most: int, ticket: int) -> None:
        """Asks for messages in the form of a backup, about so many bytes: a `piece` (ticket, where to go on or 0, data)."""
        self._streams.archive(group, first, last, at_most, ticket)

    def restore(self, group: int, entries: bytes, ticket: int) -> None:
        """Puts messages of a backup into a stream; the answer says how many bytes were whole entries."""
        self._streams.restore(group, entries, ticket)

    def allow(self, account: int | None, *, memory_bytes: int, file_bytes: int) -> None:
        """Limits what the streams of an account take all together, or those of all accounts; below 0 for no limit."""
        memory, file = (None if limit < 0 else limit for limit in (memory_bytes, file_bytes))
        self._streams.allow(account, memory, file)

    def change_members(self, group: int, order: int, nodes: Sequence[int]) -> None:
        """Has a group that this node leads live on these nodes.

        Orders of a group are numbered from 1; to repeat one does no harm.
        """
        self._streams.change_members(group, order, nodes)

    def transfer(self, group: int, node: int) -> None:
        """Has another node lead a group that this one leads; 0 for the one that is most up to date."""
        self._streams.transfer(group, node)

    def operate(self, operation: Operation, ticket: int = 0) -> None:
        """Carries out an operation about health or recovery."""
        self._streams.operate(msgspec.json.encode(operation).decode(), ticket)

    def group_view(self, group: int, ticket: int) -> None:
        """Asks how a group looks from here.

        The answer is `{leader, term, vote, commit, applied, floor, last, last_term, voters, others}`. Entries up to
        `floor` are not in the log any more. A leader knows the others, each `{node, lag, silent_ns, alive, current}`.
        """
        self._streams.group_view(group, ticket)

    def confirm(self, group: int, ticket: int) -> None:
        """Asks whether this node still leads a group: `{}` when a majority says so, otherwise it is refused.

        Whoever is cut off from the others leads in its own eyes for a while after they have chosen somebody else.
        """
        self._streams.confirm(group, ticket)

    def create_meta(self) -> None:
        """Makes the group of the control plane, of this node alone. Call `stored` before, if there is a state."""
        self._streams.create_meta()

    def join_meta(self, nodes: Sequence[int]) -> None:
        """Has this node be taken into the group of the control plane, which some of these have. Everything comes again."""
        self._streams.join_meta(nodes)

    def propose(self, entry: bytes, ticket: int) -> None:
        """Puts an entry of the control plane into the log; it comes back as a `meta` event when it is committed.

        An answer comes only where that may never be, because this node does not lead, or not any more.
        """
        self._streams.propose(entry, ticket)

    def stored(self, index: int, state: bytes) -> None:
        """The control plane has everything up to this entry on disk itself, as `state`.

        Entries of a log that is there come from the first call on.
        """
        self._streams.stored(index, state)

    def subscribe(self, wanted: Sequence[tuple[int, str, str, int]]) -> None:
        """Asks for what is published on subjects: `(account, subject, queue or empty, tag)`.

        Messages go to the group in the tag; those with a tag of more than 32 bits become `deliver` events of the engine.
        """
        self._engine.subscribe_streams(
            [(account, subject.encode(), queue.encode() or None, tag) for account, subject, queue, tag in wanted]
        )

    def take_back(self, unwanted: Sequence[tuple[int, str, int]]) -> None:
        """Will soon ask for it no more: what is on its way still comes. To subscribe again calls that off."""
        self._end(unwanted, soon=True)

    def unsubscribe(self, unwanted: Sequence[tuple[int, str, int]]) -> None:
        """Asks for it no more: `(account, subject, tag)`."""
        self._end(unwanted, soon=False)

    def _end(self, unwanted: Sequence[tuple[int, str, int]], *, soon: bool) -> None:
        self._engine.unsubscribe_streams([(account, subject.encode(), tag) for account, subject, tag in unwanted], soon)

    def watch_interest(self, account: int, subject: str, queue: str, watch: int) -> None:
        """Has the stream of `watch` hear whether somebody listens on a subject, now and whenever that changes."""
        self._engine.watch_interest(account, subject.encode(), queue.encode() or None, watch)

    def forget_watch(self, watch: int) -> None:
        """Ends that."""
        self._engine.forget_watch(watch)

    def stop(self) -> None:
        """Writes everything down and ends the thread."""
        self._streams.stop()
