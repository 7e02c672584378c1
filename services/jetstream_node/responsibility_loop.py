"""Which node answers a request: all of them hear it, and one speaks (ADR-0022)."""

from __future__ import annotations

from typing import Final

import trio

from services.jetstream_node.accounts import Account, Stream
from services.jetstream_node.api.desk import Call
from services.jetstream_node.hosting.hosting_loop import Hosting
from services.jetstream_node.keeping import Keeping
from services.jetstream_node.leaders_loop import Heir, Leaders
from services.jetstream_node.nodes.nodes_loop import Nodes
from services.jetstream_node.refusals import Refusal
from services.shared.engine.streams import META
from services.shared.wire.jetstream_errors import ErrorCode

PATIENCE_S: Final = 4.0
"""How long a request waits for a leader; clients wait for 5 s."""
OFFLINE_S: Final = 0.5
"""Before it is said that all nodes of a stream are away."""
COMING_S: Final = 2.0
"""The same where one has just come back, and may answer."""
_ONCE: Final = ("STREAM.PURGE.*",)
"""What must not be done again later: it would concern messages that came in between."""
_AWAY: Final = {"CONSUMER.INFO.*.*": ErrorCode.CONSUMER_OFFLINE, "CONSUMER.CREATE.>": ErrorCode.INSUFFICIENT_RESOURCES, "CONSUMER.DURABLE.CREATE.*.*": ErrorCode.INSUFFICIENT_RESOURCES}
"""Why nothing can be said of a stream, or made in one, whose nodes are all away."""


class Responsibility:
    """Who leads a stream answers for it; for everything else, and streams that are not there, who leads all nodes.

    A request that comes while nobody leads waits for somebody to do so. When that takes too long everybody who should know
    says so: clients take the first answer.
    """

    __slots__ = ("_hosting", "_keeping", "_leaders", "_nodes", "informed")

    def __init__(self, keeping: Keeping, leaders: Leaders, hosting: Hosting, nodes: Nodes) -> None:
        self._keeping = keeping
        self._leaders = leaders
        self._hosting = hosting
        self._nodes = nodes
        self.informed = trio.Event()
        """This node knows what was decided while it was away. Requests that come earlier wait for that."""

    @property
    def me(self) -> int:
        """The number of this node."""
        return self._leaders.me

    async def is_here(self, account: Account, call: Call, words: tuple[str, ...]) -> bool:
        """Whether this node answers. Raises Refusal for what nobody can answer now."""
        if call.pattern == "META.RESCUE":
            return True
        if self._nodes.conflict:
            raise Refusal(ErrorCode.UNAVAILABLE, self._nodes.conflict)
        with trio.move_on_after(PATIENCE_S) as waiting:
            await self.informed.wait()
        if waiting.cancelled_caught:
            raise Refusal(ErrorCode.UNAVAILABLE)
        while True:
            stream = account.streams.get(words[0]) if call.is_about_stream else None
            if stream is not None and self._leaders.me not in stream.row.hosts:
                return await self._speaks_for(stream, call)
            group = META if stream is None else stream.group
            waits = not self._leaders.of(group)
            leader = await self._leaders.found(group, within_s=PATIENCE_S)
            if call.is_about_stream and account.streams.get(words[0]) is not stream:
                continue  # it came or went meanwhile
            if not leader:
                raise Refusal(ErrorCode.UNAVAILABLE)
            if leader != self._leaders.me:
                return False
            if group == META and not await self._still_leads():
                continue
            if waits and call.pattern in _ONCE:
                raise Refusal(ErrorCode.UNAVAILABLE)  # whoever led before may have done it
            if stream is not None:
                await self._hosting.served(group, within_s=PATIENCE_S)
            return True

    async def _still_leads(self) -> bool:
        """Who is cut off from the others must not say that there is no such stream."""
        try:
            await self._keeping.confirm(META)
        except Refusal:
            await self._leaders.given_up(META, within_s=PATIENCE_S)
            if self._leaders.is_me(META):
                raise
            return False
        return True

    def heir(self, account: Account, call: Call, words: tuple[str, ...]) -> Heir | None:
        """Who has just taken over from this node what such a request is about. It may not know that yet."""
        return self._leaders.heir(self._group(account, call, words))

    def is_passing(self, account: Account, call: Call, words: tuple[str, ...]) -> bool:
        """Whether this node is about to lead no more what such a request is about, or has just stopped."""
        return self._leaders.is_passing(self._group(account, call, words))

    async def taken_over(self, account: Account, call: Call, words: tuple[str, ...], *, term: int) -> bool:
        """Whether this node leads since this term, as the node says that did so before: it is given time to notice."""
        return await self._leaders.taken_over(self._group(account, call, words), term, within_s=PATIENCE_S)

    async def _speaks_for(self, stream: Stream, call: Call) -> bool:
        """Who leads all nodes says it when those of a stream are all away.

        One that has just come back may not hear the request. If it does, its answer is the first one.
        """
        leader = await self._leaders.found(META, within_s=PATIENCE_S)
        if leader == self._leaders.me and not any(map(self._nodes.is_settled, stream.row.hosts)):
            comes = any(map(self._nodes.is_there, stream.row.hosts))
            await trio.sleep(COMING_S if comes else OFFLINE_S)
            raise Refusal(_AWAY.get(call.pattern, ErrorCode.STREAM_OFFLINE))
        return False

    def _group(self, account: Account, call: Call, words: tuple[str, ...]) -> int:
        """The group whose leader answers, as far as that is this node's business."""
        stream = account.streams.get(words[0]) if call.is_about_stream else None
        return META if stream is None or self._leaders.me not in stream.row.hosts else stream.group
