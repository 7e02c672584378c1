"""Asks others something over the engine, and waits for their answers."""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from typing import Final, TypeAlias

import trio

from services.jetstream_node.keeping import Keeping
from services.shared.engine.events import (
    Delivery,
)

ANSWER_TAG: Final = 2 << 32
"""Tags from here on are answers to what was asked here."""
_ANSWERS: Final = "$JSC.R."
_DIGITS: Final = "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
_TOKEN_CHARS: Final = 8
LOOK_S: Final = 0.2
"""How often is looked whether those who have not answered are still there."""


Sent: TypeAlias = tuple[int, bytes, bytes, int, bytes]
"""Account, subject, reply, length of the header block, message."""


class Answers:
    """What was asked and not answered. `publish` sends messages, as the engine does it."""

    def __init__(self, keeping: Keeping, *, publish: Callable[[Sequence[Sent]], None]) -> None:
        self._keeping = keeping
        self._publish = publish
        self._waiting: dict[str, trio.MemorySendChannel[bytes]] = {}
        self._listening: set[tuple[int, str]] = set()

    def take(self, event: Delivery) -> None:
        """An answer came: a `deliver` event."""
        waiting = self._waiting.get(event.subject.decode(errors="replace"))
        if waiting is not None:
            waiting.send_nowait(event.payload)

    async def ask(
        self, account: int, subject: str, body: bytes = b"", *, headers: bytes = b"", count: int = 1, within_s: float,
        others: Callable[[Sequence[bytes]], bool] = lambda found: True, inbox_prefix: str = _ANSWERS,
    ) -> list[bytes]:  # fmt: skip
        """So many answers, or those that came in time. `others` says whether there still is somebody else who may answer."""
        if (account, inbox_prefix) not in self._listening:
            self._listening.add((account, inbox_prefix))
            self._keeping.subscribe([(account, f"{inbox_prefix}*", "", ANSWER_TAG)])
        reply = inbox_prefix + draw()
        sender, receiver = trio.open_memory_channel[bytes](float("inf"))
        self._waiting[reply] = sender
        found: list[bytes] = []
        try:
            self._publish([(account, subject.encode(), reply.encode(), len(headers), headers + body)])
            with trio.move_on_after(within_s):
                while len(found) < count:
                    with trio.move_on_after(LOOK_S) as waiting:
                        found.append(await receiver.receive())
                    if waiting.cancelled_caught and not others(found):
                        break
        finally:
            del self._waiting[reply]
        return found


def draw() -> str:
    """A word that nobody has used."""
    return "".join(random.choices(_DIGITS, k=_TOKEN_CHARS))
