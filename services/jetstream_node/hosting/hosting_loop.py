"""Brings the streams of this node to where the list says that they should be, each at its own pace (`steps`)."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from http import HTTPStatus
from typing import Final, TypeAlias, assert_never

import trio

from services.jetstream_node.accounts import Account, Books, Consumer, Stream
from services.jetstream_node.hosting.steps import Here, Step, next_step
from services.jetstream_node.keeping import Keeping
from services.jetstream_node.leaders_loop import HAND_OVER_S, Leaders
from services.jetstream_node.lifecycle import Lifecycle
from services.jetstream_node.meta.machine import Change, MetaMachine, StreamRow
from services.jetstream_node.refusals import Refusal
from services.jetstream_node.signals_loop import Signals
from services.jetstream_node.streams.staging import engine_config
from services.shared.engine.operations import Assign, Quarantine, epoch
from services.shared.telemetry.log import Logger
from services.shared.wire.jetstream_errors import ErrorCode

RETRY_S: Final = 0.25
"""Before something is tried again that was refused, because the leader has just changed."""
REOPEN_S: Final = 5.0
"""Before a stream is opened again after the system has refused, for lack of space or descriptors."""
REST_S: Final = 0.05
"""How long clients have for acknowledging what a stream has delivered before another node leads it."""

Headed: TypeAlias = Callable[[Account, Stream, Collection[Consumer], bool], Awaitable[None]]


class Hosting:
    """See the module documentation. `settled` tells the others that a stream has moved.

    `headed` tells who listens that this node leads a stream and its consumers from now on, or does so no longer.

    `catch_up` ends when this node has followed every entry that was committed before it was called.
    """

    def __init__(
        self, machine: MetaMachine, books: Books, keeping: Keeping, *, lifecycle: Lifecycle, leaders: Leaders,
        settled: Callable[[StreamRow], Awaitable[None]], headed: Headed,
        catch_up: Callable[[], Awaitable[None]], leader_term: Callable[[int], Awaitable[int]], log: Logger,
    ) -> None:  # fmt: skip
        self._machine = machine
        self._books = books
        self._keeping = keeping
        self._lifecycle = lifecycle
        self._leaders = leaders
        self._settled = settled
        self._headed = headed
        self._catch_up = catch_up
        self._log = log
        self._leader_term = leader_term
        self._is_suspended = False
        self._here: dict[int, Here] = {}
        self._working: set[int] = set()
        self._signals = Signals()
        self._nursery: trio.Nursery | None = None

    async def run(
        self, left: Collection[int] = (), task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:  # fmt: skip
        """Begins with what the list says now, and follows it for ever.

        `left` are groups of which something is on disk from before: those that were deleted meanwhile, or have moved away,
        are removed, and those that the list has never had are quarantined.
        """
        for group in left:
            row = self._machine.by_group.get(group)
            if row is None or self._leaders.me not in row.hosts:
                self._at(group).held = True
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            for group in [*self._machine.by_group, *self._here]:
                self._look(group)
            task_status.started()
            await trio.sleep_forever()

    def follow(self, change: Change) -> None:
        """The list says something else of a stream."""
        row = change.after or change.before
        if row is None:
            return
        if change.before is not None and self._leaders.me in change.before.hosts:
            self._at(row.group).held = True
            if row.hosts != change.before.hosts:
                self._keeping.instruct(Assign(row.group, row.hosts))
        self._look(row.group)
        self._signals.changed(row.group)

    def take_role(self, group: int, role: str) -> None:
        """This node has another role in the group of a stream."""
        here = self._at(group)
        here.leads = role == "leader"
        if here.leads:
            here.asked = 0  # whoever led before may not have come to the end
        else:
            here.lost = True  # the lead may be back before anybody has looked
        self._look(group)

    def take_members(self, group: int, order: int) -> None:
        """A group that this node leads has moved."""
        self._at(group).through = order
        self._look(group)

    def look_again(self) -> None:
        """Accounts have come: their streams may be opened now."""
        for group, here in list(self._here.items()):
            here.broken = ""
            self._look(group)

    def suspend(self, is_suspended: bool) -> None:
        """Stops or resumes serving all streams."""
        self._is_suspended = is_suspended
        for group in list(self._here):
            self._look(group)

    def hand_over(self, group: int, number: int) -> None:
        """Has another node lead a group that this one leads; 0 for whoever is most up to date."""
        self._keeping.transfer(group, number)
        self._leaders.hand_over(group)
        if self._nursery is not None:
            self._nursery.start_soon(self._pass_on, group, number)

    async def _pass_on(self, group: int, number: int) -> None:
        """A stream delivers nothing more at first, takes messages to the last moment, and goes on if nobody leads it."""
        await self._leaders.given_up(group, within_s=REST_S)
        if self._leaders.is_me(group):
            self._lifecycle.rest(group)
            self._keeping.transfer(group, number)
            await self._leaders.given_up(group, within_s=HAND_OVER_S)
        if self._leaders.is_me(group):
            self._lifecycle.go_on(group)

    async def handed_over(self, groups: Collection[int], *, within_s: float) -> None:
        """Waits until others lead these groups, and nothing is left to do about them here."""
        with trio.move_on_after(within_s):
            for group in groups:
                await self._leaders.given_up(group, within_s=within_s)
                # Only who is done with everything writes the list of streams down.
                await self.left_alone(group, within_s=within_s)

    def is_idle(self) -> bool:
        """Whether nothing is left to do."""
        return not self._working

    @property
    def is_running(self) -> bool:
        """Whether this node has caught up with the meta group since its start."""
        return self._nursery is not None

    def fault(self, row: StreamRow) -> str:
        """Why a stream is not open here, or not served although this node leads it; otherwise empty."""
        here = self._here.get(row.group) or Here()
        if not here.opened:
            return f"it cannot be opened: {here.broken}" if here.broken else "it is not open yet"
        return "it is not served yet" if here.leads and not here.serves and not row.filling else ""

    async def begun(self, *, within_s: float) -> None:
        """Waits until the streams that only this node has are served, as far as they can be."""
        rows = [row for row in self._machine.by_group.values() if row.hosts == (self._leaders.me,)]
        with trio.move_on_after(within_s):
            for row in rows:
                if not row.filling:
                    with suppress(Refusal):
                        await self.served(row.group, within_s=within_s)

    async def left_alone(self, group: int, *, within_s: float) -> None:
        """Waits until nothing is left to do about a stream."""
        await self._signals.until(group, lambda: group not in self._working, within_s=within_s)

    async def served(self, group: int, *, within_s: float) -> None:
        """Waits until this node serves a stream that it leads, as the list says now. Raises Refusal if it never does."""
        row = self._machine.by_group.get(group)
        if row is None:
            raise Refusal(ErrorCode.STREAM_NOT_FOUND)
        here = self._at(group)

        def serves() -> bool:
            return here.serves and here.version >= row.version

        def is_settled() -> bool:
            return serves() or bool(here.broken) or group not in self._machine.by_group

        await self._signals.until(group, is_settled, within_s=within_s)
        if here.broken:
            raise Refusal(ErrorCode.STREAM_CREATE_FAILED, here.broken)
        if not serves():
            raise Refusal(ErrorCode.UNAVAILABLE)

    def _next_step(self, group: int, here: Here) -> Step | None:
        return next_step(self._machine.by_group.get(group), here, me=self._leaders.me, is_suspended=self._is_suspended)

    def _at(self, group: int) -> Here:
        return self._here.setdefault(group, Here())

    def _look(self, group: int) -> None:
        here = self._at(group)
        if self._nursery is None or group in self._working:
            return
        if self._next_step(group, here) is not None:
            self._working.add(group)
            self._nursery.start_soon(self._work, group, here)
        elif not here.held and group not in self._machine.by_group:
            del self._here[group]

    async def _work(self, group: int, here: Here) -> None:
        """Does what is to be done until nothing is left."""
        while (step := self._next_step(group, here)) is not None:
            try:
                await self._do(step, group, here, self._machine.by_group.get(group))
            except Refusal as refusal:
                self._log.debug(f"JetStream: group {group}: {step.name} has to wait: {refusal}")
                await trio.sleep(RETRY_S)
            self._signals.changed(group)
        self._working.discard(group)
        self._signals.changed(group)
        self._look(group)

    async def _do(self, step: Step, group: int, here: Here, row: StreamRow | None) -> None:
        if step is Step.LEAVE:
            here.serves = False
            account, stream = self._books.by_group.get(group, (None, None))
            consumers = list(stream.consumers.values()) if stream else []
            self._lifecycle.leave(group, gone=row is None)
            if row is not None and len(row.hosts) > 1 and account and stream:
                await self._headed(account, stream, consumers, False)
            return
        if step is Step.REMOVE or row is None:
            reason = await self._reason_to_keep(group, row)
            # An entry that this node has not followed yet may have given it the stream back.
            await self._catch_up()
            if self._next_step(group, here) is not Step.REMOVE:
                return
            if reason:
                await self._keeping.operate(Quarantine(group, reason))
            await self._keeping.remove(group)
            here.held = here.opened = False
            self._leaders.forget(group)
            return
        match step:
            case Step.OPEN:
                await self._open(here, row)
            case Step.CONFIGURE:
                await self._keeping.order(group, {"update": engine_config(row.config)})
                here.version = row.version
                self._lifecycle.reconfigure(group)
            case Step.SERVE:
                account, stream = self._books.by_group[group]
                here.lost = False
                await self._lifecycle.serve(account, stream)
                here.serves = True
                if len(row.hosts) > 1:
                    await self._headed(account, stream, list(stream.consumers.values()), True)
            case Step.MOVE:
                self._keeping.change_members(group, row.order, row.peers)
                here.asked = row.order
            case Step.SETTLE:
                await self._settled(row)
            case _:
                assert_never(step)

    async def _reason_to_keep(self, group: int, row: StreamRow | None) -> str:
        """Why a copy that has to leave this node may hold messages that no other node has; otherwise empty."""
        if row is None:
            return "" if self._machine.has_ended(group) else "the meta group has no record of this stream"
        try:
            view = await self._keeping.group_view(group)
        except Refusal:
            return ""  # this node has no replica
        with suppress(Refusal):
            if not view.get("is_wanted") or epoch(await self._leader_term(group)) == epoch(view["last_term"]):
                return ""
        return "the stream may have resumed without this replica after a lost quorum"

    async def _open_later(self, group: int, here: Here) -> None:
        await trio.sleep(REOPEN_S)
        here.broken = ""
        self._look(group)

    async def _open(self, here: Here, row: StreamRow) -> None:
        name, here.held = row.config["name"], True
        if row.group not in self._books.by_group:
            here.broken = f"account {row.account!r} is gone"
            self._log.warn(f"JetStream: stream {name!r} is of account {row.account!r}, which is gone")
            return
        try:
            await self._keeping.open(row)
        except Refusal as refusal:
            here.broken = str(refusal)
            self._log.error(f"JetStream: stream {name!r} of {row.account!r}: {refusal}")
            if refusal.code == HTTPStatus.SERVICE_UNAVAILABLE and self._nursery is not None:
                self._nursery.start_soon(self._open_later, row.group, here)
            return
        here.opened, here.version = True, row.version
