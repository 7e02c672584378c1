"""Takes requests about streams as they come: what changes something waits for its turn, everything else does not."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Mapping
from typing import Final

import trio
from msgspec import Struct
from msgspec.structs import replace

from services.jetstream_node.accounts import Account
from services.jetstream_node.advisories import Advisory, audit
from services.jetstream_node.api.desk import Answer, Call, Desk, wanted_patterns
from services.jetstream_node.api.request_info import asking_account
from services.jetstream_node.leaders_loop import Heir
from services.jetstream_node.left_requests import Key, LeftRequests, left_text, read_left
from services.jetstream_node.refusals import Refusal
from services.jetstream_node.responsibility_loop import Responsibility
from services.jetstream_node.subjects import api_prefixes
from services.jetstream_node.turns_loop import Turn, Turns
from services.shared.engine.events import (
    Delivery,
)
from services.shared.engine.streams import StreamThread
from services.shared.telemetry.log import Logger
from services.shared.wire.jetstream_errors import ErrorCode

REQUESTS_MAX: Final = 10_000
"""Requests that may be under way; what comes then is dropped."""
TRIES_MAX: Final = 5
"""How often a request is carried out that was under way while the lead passed on."""
REQUEST_TAG: Final = 1 << 32
"""Tags from here on are requests: they come to the control plane."""


class _Asked(Struct, frozen=True, kw_only=True):
    """A request that waits."""

    account: Account
    tokens: list[str]
    event: Delivery
    tries: int = 1


class ApiLoop:
    """Answers requests about streams.

    `publish` sends a message in an account: subject, headers, body; `tell` sends an advisory.
    """

    def __init__(
        self, desk: Desk, accounts: Mapping[int, Account], responsibility: Responsibility, *,
        publish: Callable[[int, bytes, bytes, bytes], None], tell: Callable[[int, Advisory], None], domain: str, server: str,
        handoff_subject: str, log: Logger,
    ) -> None:  # fmt: skip
        self._desk = desk
        self._accounts = accounts
        self._responsibility = responsibility
        self._publish = publish
        self._tell = tell
        self._server = server
        self._handoff_subject = handoff_subject
        self._listening: set[int] = set()
        self._log = log
        self._prefixes = api_prefixes(domain)
        self._turns = Turns()
        self._left_requests: LeftRequests[_Asked] = LeftRequests()
        self._system = next((account for account in accounts.values() if account.is_system), None)
        self._open = 0
        self._settled = trio.Event()

    def listen(self, thread: StreamThread, accounts: Collection[int]) -> None:
        """Subscribes to the requests of exactly these accounts, by number."""
        before, self._listening = self._listening, set(accounts)
        subjects = [prefix + pattern for prefix in self._prefixes for pattern in wanted_patterns()]
        thread.subscribe([(number, each, "", REQUEST_TAG) for number in self._listening - before for each in subjects])
        thread.unsubscribe([(number, each, REQUEST_TAG) for number in before - self._listening for each in subjects])

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Serves for ever."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            task_status.started()
            await trio.sleep_forever()

    async def settled(self, *, within_s: float) -> None:
        """Waits until every request is answered, or left to others."""
        with trio.move_on_after(within_s):
            while self._open:
                self._settled = trio.Event()
                await self._settled.wait()

    def take(self, event: Delivery) -> None:
        """A request came, or word of one: a `deliver` event."""
        subject = event.subject.decode(errors="replace")
        if subject == self._handoff_subject:
            self._inherit(event.payload)
            return
        prefix = next((prefix for prefix in self._prefixes if subject.startswith(prefix)), "")
        account = self._accounts.get(event.account)
        if not prefix or account is None:
            return
        if account.is_system and asking_account(event.headers) not in ("", account.name):
            return  # it comes in that account, too
        self._begin(_Asked(account=account, tokens=subject.removeprefix(prefix).split("."), event=event))

    def _begin(self, asked: _Asked) -> None:
        found = self._desk.find(asked.tokens)
        if found is None:
            return
        if self._open >= REQUESTS_MAX:
            self._log.warn("JetStream: too many requests wait, one was dropped")
            return
        self._open += 1
        call, words = found
        if call.changes:
            turn = self._turns.take((asked.account.number, words[0]), call.part(words))
            self._nursery.start_soon(self._change, asked, turn)
        else:
            self._nursery.start_soon(self._answer, asked)

    async def _change(self, asked: _Asked, turn: Turn) -> None:
        async with turn:
            await self._answer(asked)

    async def _answer(self, asked: _Asked) -> None:
        number, subject, reply, body = asked.event.account, asked.event.subject, asked.event.reply, asked.event.payload
        found = self._desk.find(asked.tokens)
        assert found is not None, "only requests that somebody knows are taken"
        call, words = found
        try:
            answer = await self._judge(asked, call, words)
        except Exception as error:
            # Whoever asks for something odd must not be able to end the role.
            self._log.error(f"A request failed, {subject.decode(errors='replace')}: {type(error).__name__}: {error}")
            answer = self._desk.refuse(asked.account, call, Refusal(ErrorCode.STREAM_CREATE_FAILED, "the request failed"))
        finally:
            self._open -= 1
            if not self._open:
                self._settled.set()
        if answer is None:
            return
        if reply:
            self._publish(number, reply, answer.headers, answer.body)
        if answer.counted and not asked.account.is_system:
            about = audit(
                server=self._server, account=asked.account.name, subject=subject.decode(errors="replace"), request=body,
                response=answer.body,
            )  # fmt: skip
            self._tell(number, about)

    async def _judge(self, asked: _Asked, call: Call, words: tuple[str, ...]) -> Answer | None:
        """The answer, or None where another node gives it, or nobody."""
        try:
            if not await self._responsibility.is_here(asked.account, call, words):
                self._leave(asked, heir=self._responsibility.heir(asked.account, call, words))
                return None
        except Refusal as refusal:
            return self._desk.refuse(asked.account, call, refusal)
        headers, body = asked.event.headers, asked.event.payload
        answer = await self._desk.answer(asked.account, asked.tokens, headers=headers, body=body, now_ns=time.time_ns())
        was_hindered = answer is not None and answer.err_code == ErrorCode.UNAVAILABLE and call.may_come_twice
        if was_hindered and asked.tries < TRIES_MAX and self._responsibility.is_passing(asked.account, call, words):
            # It was under way when the lead began to pass on.
            return await self._judge(replace(asked, tries=asked.tries + 1), call, words)
        return answer

    # Between two leaders.

    def _leave(self, asked: _Asked, *, heir: Heir | None) -> None:
        """Another node answers. The `heir` of this one may not know that."""
        subject, reply, message = asked.event.subject, asked.event.reply, asked.event.data
        if not reply or self._system is None:
            return
        key = Key(asked.account.name, subject.decode(errors="replace"), reply.decode(errors="replace"))
        if heir is not None:
            self._publish(self._system.number, self._handoff_subject.encode(), b"", left_text(heir, key))
        term = self._left_requests.leave(key, asked, time.monotonic_ns(), size_bytes=len(message))
        if term:
            self._nursery.start_soon(self._take_up, asked, term)

    def _inherit(self, text: bytes) -> None:
        """Who led before left a request to its heir."""
        told = read_left(text)
        if told is None or told[0].number != self._responsibility.me:
            return
        heir, key = told
        asked = self._left_requests.hear(key, heir.term, time.monotonic_ns())
        if asked is not None:
            self._nursery.start_soon(self._take_up, asked, heir.term)

    async def _take_up(self, asked: _Asked, term: int) -> None:
        found = self._desk.find(asked.tokens)
        if found is not None and await self._responsibility.taken_over(asked.account, *found, term=term):
            self._begin(asked)
        else:
            # The lead has passed on since. It may come back, and the request with it.
            self._leave(asked, heir=None)
