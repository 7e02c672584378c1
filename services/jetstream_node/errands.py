"""What a node does for another one, because it leads what a client has asked that one about.

An errand is a JSON object with one member:

    {"describe": {"now", "versions"}}   what answers say of a stream
    {"usage": {}}                       what it takes
    {"term": {}}                        its Raft term
    {"consumers": {}}                   the configurations of its consumers, by name
    {"order": {..}}                     an order to the stream (`Keeping.order`)
    {"restore": {}}                     messages of a backup, which come behind the errand
    {"commit": {..}}                    an entry of the list of nodes and streams
"""

from __future__ import annotations

from typing import Any, Final

from services.jetstream_node.accounts import Books
from services.jetstream_node.backup.loading import load_batch
from services.jetstream_node.keeping import Keeping
from services.jetstream_node.meta.list_loop import StreamList
from services.jetstream_node.refusals import Refusal
from services.jetstream_node.showing import Showing
from services.shared.wire.jetstream_errors import ErrorCode

Errand = dict[str, Any]

CHANGES: Final = frozenset({"order", "restore", "commit"})
"""What must not be done twice."""
BEFORE_SERVING: Final = frozenset({"order", "restore"})
"""What a stream does as soon as it has a leader: it is how a backup gets into it."""


class Errands:
    """Does them. Raises Refusal."""

    __slots__ = ("_books", "_keeping", "_showing", "_streams")

    def __init__(self, books: Books, keeping: Keeping, streams: StreamList, showing: Showing) -> None:
        self._books = books
        self._keeping = keeping
        self._streams = streams
        self._showing = showing

    async def run(self, group: int, errand: Errand, data: bytes = b"") -> dict[str, Any]:
        """Does an errand about a group that this node leads."""
        match errand:
            case {"commit": entry}:
                await self._streams.commit(entry)
                return {"index": self._streams.machine.applied}
            case {"order": order}:
                return await self._keeping.order(group, order)
            case {"term": _}:
                return {"term": (await self._keeping.group_view(group))["term"]}
        found = self._books.by_group.get(group)
        if found is None:
            raise Refusal(ErrorCode.STREAM_NOT_FOUND)
        stream = found[1]
        match errand:
            case {"describe": {"now": now, "versions": versions}}:
                return await self._showing.stream(stream, now=now, versions=versions)
            case {"restore": _}:
                return (await load_batch(self._keeping, stream, data))._asdict()
            case {"usage": _}:
                state = (await self._keeping.view(group, {"info": {}}))["state"]
                return {"bytes": state["bytes"], "consumers": len(stream.consumers)}
            case {"consumers": _}:
                return {"configs": {name: consumer.config for name, consumer in stream.consumers.items()}}
        raise Refusal(ErrorCode.BAD_REQUEST, f"no errand looks like {errand!r}")
