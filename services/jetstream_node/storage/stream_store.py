"""The control plane's interface to the stream worker."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol, TypeVar

from services.jetstream_node.meta.state_machine import StreamAssignment
from services.shared.engine.commands import Command
from services.shared.engine.messages import Subscription
from services.shared.engine.operations import Operation, TierUsage
from services.shared.engine.queries import Query

T = TypeVar("T")


class StreamStore(Protocol):
    """Stream storage and replication.

    Async methods return once their change is on disk, and raise ApiError on failure.
    """

    async def open(self, assignment: StreamAssignment) -> None:
        """Open or create the local replica of a stream."""

    async def execute(self, group: int, command: Command[T]) -> T:
        """Execute a command on a stream that this node leads."""

    async def query(self, group: int, query: Query[T]) -> T:
        """Run a read-only query on a stream."""

    async def operate(self, operation: Operation[T]) -> T:
        """Run an operation on the Raft groups, files or limits of this node."""

    def operate_nowait(self, operation: Operation[None]) -> None:
        """Submit an operation that cannot fail, without waiting for it."""

    def led_totals(self, account: int) -> list[TierUsage]:
        """Return the totals of an account's streams that this node leads."""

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
