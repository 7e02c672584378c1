"""Asks the node that leads something, wherever it is, and does errands for others.

All nodes hear every question; who leads what it is about answers, once it has followed the list of streams as far as
whoever asks. A question that comes while nobody leads waits for somebody to do so.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Sequence
from typing import Any, Final

import trio

from services.jetstream_node.accounts import Account
from services.jetstream_node.answers_loop import Answers
from services.jetstream_node.errands import BEFORE_SERVING, CHANGES, Errand, Errands
from services.jetstream_node.hosting.hosting_loop import Hosting
from services.jetstream_node.leaders_loop import Leaders
from services.jetstream_node.meta.list_loop import StreamList
from services.jetstream_node.refusals import Refusal
from services.shared.engine.events import (
    Delivery,
)
from services.shared.engine.streams import META
from services.shared.wire.internal_subjects import ClusterSubjects
from services.shared.wire.jetstream_errors import ErrorCode
from services.shared.wire.json_text import compact

PATIENCE_S: Final = 4.0
"""How long a leader is waited for; clients wait for 5 s."""
AGAIN_S: Final = 1.0
"""When a question is asked again that may have met a change of leaders."""
GATHER_S: Final = 4.0
LEFT_S: Final = 1.0
QUESTIONS_MAX: Final = 10_000

Publish = Callable[[int, bytes, bytes], None]
"""Account, subject, body."""


class Colleagues:
    """The other nodes, and this one for them. Without a `system` account there are none. `present` are all who are there."""

    def __init__(
        self, answers: Answers, errands: Errands, *, leaders: Leaders, streams: StreamList, hosting: Hosting,
        system: Account | None, publish: Publish, present: Callable[[], Collection[int]], subjects: ClusterSubjects,
        meta_id: Callable[[], int],
    ) -> None:  # fmt: skip
        self._answers = answers
        self._errands = errands
        self._leaders = leaders
        self._streams = streams
        self._hosting = hosting
        self._system = system
        self._subjects = subjects
        self._meta_id = meta_id
        self._publish = publish
        self._present = present
        self._questions = 0

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Serves for ever."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            task_status.started()
            await trio.sleep_forever()

    # Asking.

    async def of_leader(self, group: int, errand: Errand, *, data: bytes = b"") -> dict[str, Any]:
        """Has whoever leads a group do an errand. Raises Refusal, also when nobody leads it in time."""
        if self._belongs(group) and await self._leaders.found(group, within_s=PATIENCE_S) == self._leaders.me:
            return await self._do(group, errand, data)
        question = {"group": group, "at": self._streams.machine.applied, "do": errand}
        # What changes something is not asked for twice.
        patience_s = PATIENCE_S if CHANGES & errand.keys() else AGAIN_S
        for _ in range(int(PATIENCE_S / patience_s)):
            found = await self._ask(question, data, count=1, within_s=patience_s)
            if found:
                return _outcome(found[0])
        raise Refusal(ErrorCode.UNAVAILABLE)

    async def of_leaders(self, groups: Collection[int], errand: Errand) -> dict[int, dict[str, Any]]:
        """Has whoever leads these groups do an errand; what those said who are there."""
        own = await self._of_own(groups, errand)
        if len(own) == len(groups):
            return own
        elsewhere = [group for group in groups if group not in own]
        question = {"groups": elsewhere, "at": self._streams.machine.applied, "do": errand}
        for answer in await self._ask(
            question, count=len(self._present()) - 1, within_s=GATHER_S, others=self._are_there
        ):
            own |= {int(group): found for group, found in answer.get("done", {}).items()}
        return own

    async def commit(self, entry: dict[str, Any]) -> None:
        """Has an entry of the list of nodes and streams committed, and waits until this node follows it."""
        committed = await self.of_leader(META, {"commit": entry})
        await self._streams.reached(committed["index"], within_s=PATIENCE_S)

    async def left(self, group: int, hosts: Collection[int]) -> None:
        """A stream is gone: waits until those who had it take no messages for it any more, as long as they answer."""
        if self._leaders.me in hosts:
            await self._hosting.left_alone(group, within_s=PATIENCE_S)
        others = [number for number in self._present() if number in hosts and number != self._leaders.me]
        if others:
            question = {"left": group, "hosts": others, "at": self._streams.machine.applied}
            await self._ask(question, count=len(others), within_s=LEFT_S)

    def _are_there(self, found: Sequence[bytes]) -> bool:
        """Whether nodes are there that have not answered."""
        return not set(self._present()) <= {self._leaders.me, *(json.loads(answer).get("by") for answer in found)}

    async def _ask(
        self, question: dict[str, Any], data: bytes = b"", *, count: int, within_s: float,
        others: Callable[[Sequence[bytes]], bool] = lambda found: True,
    ) -> list[dict[str, Any]]:  # fmt: skip
        if self._system is None or count <= 0:
            return []
        body = compact(question | {"from": self._leaders.me, "meta_id": self._meta_id()}) + b"\n" + data
        found = await self._answers.ask(
            self._system.number,
            self._subjects.rpc,
            body,
            count=count,
            within_s=within_s,
            others=others,
            inbox_prefix=self._subjects.inbox_prefix(self._leaders.me),
        )
        return [json.loads(answer) for answer in found]

    # Answering.

    def take(self, event: Delivery) -> None:
        """A node asks: a `deliver` event."""
        if event.reply and self._questions < QUESTIONS_MAX:
            self._questions += 1
            self._nursery.start_soon(self._answer, event.account, event.reply, event.payload)

    async def _answer(self, account: int, reply: bytes, body: bytes) -> None:
        try:
            text, _, data = body.partition(b"\n")
            question = json.loads(text)
            if question.get("from") == self._leaders.me or question["meta_id"] != self._meta_id():
                return
            await self._streams.reached(question["at"], within_s=PATIENCE_S)
            answer = await self._answer_to(question, data)
        except (ValueError, KeyError, TypeError):
            return  # no node asks like that
        except Refusal as refusal:
            answer = {"refused": [refusal.code, refusal.err_code, refusal.description]}
        finally:
            self._questions -= 1
        if answer is not None:
            self._publish(account, reply, compact(answer | {"by": self._leaders.me}))

    async def _answer_to(self, question: dict[str, Any], data: bytes) -> dict[str, Any] | None:
        if "left" in question:
            if self._leaders.me not in question["hosts"]:
                return None
            await self._hosting.left_alone(question["left"], within_s=PATIENCE_S)
            return {}
        if "groups" in question:
            return {"done": await self._of_own(question["groups"], question["do"])}
        group = question["group"]
        if not self._belongs(group) or await self._leaders.found(group, within_s=PATIENCE_S) != self._leaders.me:
            return None
        return {"done": await self._do(group, question["do"], data)}

    def _belongs(self, group: int) -> bool:
        """Whether this node hears who leads a group."""
        row = self._streams.machine.by_group.get(group)
        return group == META or (row is not None and self._leaders.me in row.hosts)

    async def _do(self, group: int, errand: Errand, data: bytes) -> dict[str, Any]:
        if group != META and not BEFORE_SERVING & errand.keys():
            await self._hosting.served(group, within_s=PATIENCE_S)
        return await self._errands.run(group, errand, data)

    async def _of_own(self, groups: Collection[int], errand: Errand) -> dict[int, dict[str, Any]]:
        """What this node can say of the groups that it leads."""
        found = {}
        for group in groups:
            if self._leaders.is_me(group):
                try:
                    found[group] = await self._errands.run(group, errand)
                except Refusal:
                    continue  # deleted meanwhile
        return found


def _outcome(answer: dict[str, Any]) -> dict[str, Any]:
    if "refused" in answer:
        code, err_code, text = answer["refused"]
        raise Refusal(err_code, text, code=code)
    done: dict[str, Any] = answer["done"]
    return done
