"""What the role asks of its stream thread, for those who need not know how answers come back."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Protocol

from services.jetstream_node.meta.machine import StreamRow
from services.jetstream_node.subjects import Wanted
from services.shared.engine.operations import Operation


class Keeping(Protocol):
    """Everything here raises Refusal when the stream does, and ends once it is on disk."""

    async def open(self, row: StreamRow) -> None:
        """Opens a stream on this node, or makes it."""

    async def remove(self, group: int) -> None:
        """Removes a stream with everything that this node has of it."""

    async def order(self, group: int, order: Mapping[str, Any]) -> dict[str, Any]:
        """Orders something of a stream that this node leads."""

    async def view(self, group: int, question: Mapping[str, Any]) -> dict[str, Any]:
        """Asks a stream something."""

    async def operate(self, operation: Operation) -> Mapping[str, Any]:
        """Carries out an operation about health or recovery."""

    def instruct(self, operation: Operation) -> None:
        """The same without waiting, for operations that cannot fail."""

    async def group_view(self, group: int) -> dict[str, Any]:
        """How a group looks from here."""

    async def confirm(self, group: int) -> None:
        """Ends when a majority says that this node still leads a group."""

    def change_members(self, group: int, order: int, nodes: Sequence[int]) -> None:
        """Has a group that this node leads live on these nodes."""

    def transfer(self, group: int, number: int) -> None:
        """Has another node lead a group that this one leads; 0 for whoever is most up to date."""

    async def archive(self, group: int, first: int, last: int, *, at_most: int) -> tuple[int, bytes]:
        """Messages in the form of a backup, about so many bytes; before them where to go on, 0 at the end."""

    async def restore(self, group: int, entries: bytes) -> int:
        """Stores messages of a backup; how many bytes of it were whole ones."""

    def subscribe(self, wanted: Sequence[Wanted]) -> None:
        """Has messages go to the groups in their tags."""

    def take_back(self, unwanted: Sequence[Wanted]) -> None:
        """Lets others know that this ends soon: what is on its way still comes. To subscribe again calls that off."""

    def unsubscribe(self, unwanted: Sequence[Wanted]) -> None:
        """Ends that."""

    def watch(self, account: int, subject: str, queue: str, watch: int) -> None:
        """Has a consumer hear whether somebody listens."""

    def forget_watch(self, watch: int) -> None:
        """Ends that."""
