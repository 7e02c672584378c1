"""The order of a cut-over. All accounts take each step together, because one may source from another."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Mapping, Sequence
from typing import Protocol

from services.shared.client.errors import CommandError
from services.shared.client.jetstream import JetStream
from services.tools.command import progress
from services.tools.migrate import freeze
from services.tools.migrate.journal import StreamRecord


class Move(Protocol):
    """Moves the streams of one account. Every step can be repeated after an interruption."""

    @property
    def source(self) -> JetStream:
        """The side that serves until the cut-over."""

    @property
    def pending(self) -> Mapping[str, StreamRecord]:
        """The streams whose copies cannot have accepted writes yet."""

    async def pause(self) -> None:
        """Stop the deliveries of the pending streams."""

    async def finish(self) -> None:
        """Complete their copies, once publishes have stopped too."""

    async def unfreeze(self) -> None:
        """Let them serve again."""

    async def commit(self) -> None:
        """Record that their copies may serve from now on."""

    async def activate(self) -> None:
        """Let all copies serve."""


async def cut_over(moves: Sequence[Move], *, ack_wait_s: float) -> None:
    """Freeze the sources and activate the copies. After a failure before the first commit, the sources serve again."""
    start_s = time.monotonic()
    if unfinished := [move for move in moves if move.pending]:
        side = unfinished[0].source.side
        try:
            progress(f"Cut-over: pausing consumers on the {side}")
            for move in unfinished:
                await move.pause()
            deadline_s = asyncio.get_running_loop().time() + ack_wait_s
            for move in unfinished:
                await freeze.wait_for_acks(move.source, move.pending, deadline_s=deadline_s)
            progress(f"Cut-over: stopping publishes on the {side}")
            start_s = time.monotonic()
            for move in unfinished:
                await freeze.stop_publishes(move.source, move.pending)
            for move in unfinished:
                await move.finish()
        except BaseException as error:
            progress(f"The cut-over failed ({str(error) or 'interrupted'}); resuming the {side}")
            await _unfreeze(unfinished)
            raise
    for move in unfinished:
        await move.commit()
    for move in moves:
        await move.activate()
    progress(
        f"The target is live; publishing was paused for {time.monotonic() - start_s:.1f} s. Point clients at it now."
    )


async def _unfreeze(moves: Sequence[Move]) -> None:
    problems = []
    for move in moves:
        try:
            await move.unfreeze()
        except CommandError as error:
            problems.append(str(error))
    if problems:
        raise CommandError(f"{'; '.join(problems)}. Streams are still frozen: run again to finish, or add --abort")
