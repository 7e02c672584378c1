"""The control plane's interface to the stream worker."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Protocol, TypeVar

import msgspec

from services.jetstream_node.meta.state_machine import StreamAssignment
from services.jetstream_node.storage.commands import Command
from services.jetstream_node.storage.queries import Query, RaftStatus
from services.jetstream_node.streams.subjects import Subscription
from services.shared.engine.operations import Operation

T = TypeVar("T")


class StreamStore(Protocol):
    """Stream storage and replication.

    Async methods return once their change is on disk, and raise ApiError on failure.
    """

    async def open(self, assignment: StreamAssignment) -> None:
        """Open or create the local replica of a stream."""

    async def remove(self, group: int) -> None:
        """Delete the local replica of a stream."""

    async def execute(self, group: int, command: Command[T]) -> T:
        """Execute a command on a stream that this node leads."""

    async def query(self, group: int, query: Query[T]) -> T:
        """Run a read-only query on a stream."""

    async def operate(self, operation: Operation) -> Mapping[str, Any]:
        """Run a health or recovery operation."""

    async def summarize(self, operation: Operation, decoder: msgspec.json.Decoder[T]) -> T:
        """Run an operation that reports on many streams."""

    def led_totals(self, account: int) -> str:
        """Return the totals of an account's streams that this node leads, as JSON."""

    def operate_nowait(self, operation: Operation) -> None:
        """Submit an operation that cannot fail, without waiting for it."""

    async def raft_status(self, group: int) -> RaftStatus:
        """Return this node's view of a Raft group."""

    async def confirm_leadership(self, group: int) -> None:
        """Wait until a quorum confirms that this node still leads the group."""

    def change_members(self, group: int, change_index: int, nodes: Sequence[int]) -> None:
        """Start a membership change in a group that this node leads."""

    def transfer(self, group: int, transferee: int) -> None:
        """Transfer leadership of a group. A `transferee` of 0 selects the most up-to-date follower."""

    async def archive(self, group: int, first: int, last: int, *, max_bytes: int) -> tuple[int, bytes]:
        """Return the next sequence to read (0 at the end) and about `max_bytes` of messages in archive encoding."""

    async def restore(self, group: int, entries: bytes) -> int:
        """Store messages in archive encoding. Return the number of bytes consumed as complete entries."""

    def subscribe(self, subscriptions: Sequence[Subscription]) -> None:
        """Add subscriptions. Each tag identifies the group that receives the messages."""

    def withdraw_interest(self, subscriptions: Sequence[Subscription]) -> None:
        """Stop advertising subscriptions but still accept in-flight messages. Subscribing again reverses this."""

    def unsubscribe(self, subscriptions: Sequence[Subscription]) -> None:
        """Remove subscriptions."""

    def watch(self, account: int, subject: str, queue: str, watch: int) -> None:
        """Start watching a subject for subscribers."""

    def unwatch(self, watch: int) -> None:
        """Cancel an interest watch."""
