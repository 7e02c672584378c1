"""Keeps mirrors and sources in touch with the streams that they copy.

For each of them a hidden consumer is made at the origin; its messages go straight to the stream thread. Here is what is
slow: asking for the consumer, and asking again when the stream tells of a gap or nothing has come for a while.
"""

from __future__ import annotations

import json
import random
from typing import Any, Final

import trio

from services.jetstream_node.accounts import Account, Stream
from services.jetstream_node.answers_loop import Answers, draw
from services.jetstream_node.configs import Config
from services.jetstream_node.copying.identity import learnt_identity
from services.jetstream_node.copying.plan import Order, order_of, shown_copy, sources_of
from services.jetstream_node.keeping import Keeping
from services.jetstream_node.refusals import Refusal
from services.jetstream_node.streams.staging import is_staged
from services.shared.engine.streams import COPY, GROUP_BITS
from services.shared.wire.jetstream_errors import ErrorCode

ANSWER_S: Final = 30.0
FIRST_ANSWER_S: Final = 1.0
"""Who starts just now may not hear yet: it is asked again, each time after twice as long."""
SILENT_S: Final = 10.0
GAP_S: Final = 0.25
"""A full stream must not be asked again and again without a pause."""
SILENT_NS: Final = 10_000_000_000
RETRY_FIRST_S: Final = 10.0
RETRY_LONGEST_S: Final = 120.0
_JITTER: Final = (0.9, 1.1)
_UNKNOWN: Final = (ErrorCode.INVALID_JSON, ErrorCode.API_LEVEL_REQUIRED)
"""How servers refuse a consumer for copies that do not know them yet."""


class _Link:
    """One source of one stream."""

    __slots__ = ("error", "gap", "identity", "known", "scope")

    def __init__(self) -> None:
        self.known = True
        self.identity = ""
        self.error: dict[str, Any] | None = None
        self.gap = trio.Event()
        self.scope = trio.CancelScope()


class Copying:
    """See the module documentation."""

    def __init__(self, keeping: Keeping, answers: Answers, *, domain: str) -> None:
        self._domain = domain
        self._keeping = keeping
        self._answers = answers
        self._links: dict[int, list[_Link]] = {}
        self._is_open = trio.Event()

    def open(self) -> None:
        """This node takes requests now; origins are often streams of its own."""
        self._is_open.set()

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Serves for ever."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            task_status.started()
            await trio.sleep_forever()

    def follow(self, account: Account, stream: Stream) -> None:
        """A stream came, or its configuration changed."""
        self.forget(stream.group)
        sources = sources_of(stream.config)
        if not sources or is_staged(stream.config):
            return
        links = self._links[stream.group] = [_Link() for _ in sources]
        for at, source in enumerate(sources):
            self._nursery.start_soon(self._copy, account, stream, at, source, links[at])

    def forget(self, group: int) -> None:
        """The stream copies nothing any more."""
        for link in self._links.pop(group, ()):
            link.scope.cancel()

    def gap(self, group: int, at: int) -> None:
        """The stream missed a message."""
        for link in self._links.get(group, ())[at : at + 1]:
            link.gap.set()

    async def shown(self, stream: Stream) -> Config:
        """The members of stream info about what it copies."""
        sources, links = sources_of(stream.config), self._links.get(stream.group)
        if not sources or links is None:
            return {}
        is_mirror = stream.config["mirror"] is not None
        copies = (await self._keeping.view(stream.group, {"copies": {}}))["copies"]
        shown = [
            shown_copy(source, copy, link.error, is_mirror=is_mirror)
            for source, copy, link in zip(sources, copies, links, strict=False)
        ]
        return {"mirror": shown[0]} if is_mirror else {"sources": shown}

    async def _copy(self, account: Account, stream: Stream, at: int, source: Config, link: _Link) -> None:
        retry_s = RETRY_FIRST_S
        with link.scope:
            await self._is_open.wait()
            while True:
                try:
                    await self._stay_in_touch(account, stream, at, source, link)
                    retry_s = RETRY_FIRST_S
                except Refusal as refusal:
                    if link.known and refusal.err_code in _UNKNOWN:
                        link.known = False
                        continue
                    learnt = learnt_identity(refusal)
                    if learnt not in ("", link.identity):
                        link.identity = learnt
                        continue
                    link.error = refusal.members()
                    await trio.sleep(retry_s * random.uniform(*_JITTER))
                    retry_s = min(retry_s * 2, RETRY_LONGEST_S)

    async def _stay_in_touch(
        self, account: Account, stream: Stream, at: int, source: Config, link: _Link
    ) -> None:  # fmt: skip
        """Ends when the consumer at the origin has to be made again."""
        copy = await self._view(stream, at)
        link.identity = identity = link.identity or copy["identity"]
        is_other = copy["identity"] not in ("", identity)
        order = order_of(
            stream, source, taken=0 if is_other else copy["seq"], identity=identity, account=account.name,
            domain=self._domain, token=draw(), known=link.known,
        )  # fmt: skip
        link.gap = trio.Event()
        # First the ears, then the voice: messages may come before the answer.
        wanted = [(account.number, order.deliver, "", stream.group << GROUP_BITS | COPY)]
        await self._keeping.order(
            stream.group, {"follow": {"source": at, "deliver": order.deliver, "identity": identity}}
        )
        self._keeping.subscribe(wanted)
        try:
            await self._request(account, order)
            link.error = None
            in_touch = True
            while in_touch:
                with trio.move_on_after(SILENT_S):
                    await link.gap.wait()
                    await trio.sleep(GAP_S)
                    return
                in_touch = 0 <= (await self._view(stream, at))["active"] < SILENT_NS
        finally:
            self._keeping.unsubscribe(wanted)

    async def _view(self, stream: Stream, at: int) -> dict[str, Any]:
        copy: dict[str, Any] = (await self._keeping.view(stream.group, {"copies": {}}))["copies"][at]
        return copy

    async def _request(self, account: Account, order: Order) -> None:
        body, answers, patience_s = json.dumps(order.body).encode(), list[bytes](), FIRST_ANSWER_S
        deadline = trio.current_time() + ANSWER_S
        while not answers and (left_s := deadline - trio.current_time()) > 0:
            answers = await self._answers.ask(
                account.number, order.subject, body, headers=order.headers, within_s=min(patience_s, left_s)
            )  # fmt: skip
            patience_s *= 2
        if not answers:
            raise Refusal(ErrorCode.UNAVAILABLE, "no answer from the origin")
        if error := json.loads(answers[0]).get("error"):
            raise Refusal(error.get("err_code", 0), error.get("description", ""), code=error.get("code", 500))
