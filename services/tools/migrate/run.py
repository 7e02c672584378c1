"""Runs a migration, its abort or the way back for all accounts."""

from __future__ import annotations

import math
import time
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, Protocol, TypedDict

import trio

from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.jetstream import JetStream
from natsfleet.shared.wire.plurals import counted
from natsfleet.tools.command import progress
from natsfleet.tools.migrate import freeze
from natsfleet.tools.migrate.growing_origins import ReturningOrigins, catch_up_origins
from natsfleet.tools.migrate.journal import StreamRecord
from natsfleet.tools.migrate.migration import Migration
from natsfleet.tools.migrate.origins import AccountStreams, check_origins, has_external_origin
from natsfleet.tools.migrate.verify import Verdict
from natsfleet.tools.migrate.way_back import WayBack

CAUGHT_UP_S: Final = 1.0
"""Catch-up ends when a round takes less than this, or is not clearly faster than the previous one."""
CONVERGENCE_RATIO: Final = 0.8


class Move(Protocol):
    """Moves the streams of one account. Every step can be repeated after an interruption."""

    @property
    def source(self) -> JetStream:
        """The side that serves until the cut-over."""

    @property
    def pending(self) -> Mapping[str, StreamRecord]:
        """The streams whose copies cannot have accepted writes yet."""

    async def check_left_behind(self, *, ack_wait_s: float) -> None:
        """Raise CommandError if messages would stay on the source, unless an earlier run has begun the cut-over."""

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
            deadline_s = trio.current_time() + ack_wait_s
            for move in unfinished:
                await freeze.wait_for_acks(move.source, move.pending, deadline_s=deadline_s)
            progress(f"Cut-over: stopping publishes on the {side}")
            start_s = time.monotonic()
            for move in unfinished:
                await freeze.stop_publishes(move.source, move.pending)
            returning = ReturningOrigins([move for move in unfinished if isinstance(move, WayBack)])
            await returning.save_readers()
            # Origins come first: a message that leaves a work queue meanwhile is then found in the sourcing stream.
            for move in sorted(unfinished, key=lambda move: has_external_origin(move.pending)):
                await move.finish()
            await returning.check()
            await catch_up_origins([move for move in unfinished if isinstance(move, Migration)])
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


async def _check_origins(moves: Iterable[Move], *, is_assumed: bool) -> None:
    await check_origins([AccountStreams(move.source, move.pending) for move in moves], is_assumed=is_assumed)


async def _unfreeze(moves: Sequence[Move]) -> None:
    problems = []
    for move in moves:
        try:
            await move.unfreeze()
        except CommandError as error:
            problems.append(str(error))
    if problems:
        raise CommandError(f"{'; '.join(problems)}. Streams are still frozen: run again to finish, or add --abort")


class Outcome(TypedDict):
    """The output of `--json`. The only account of a run without `--accounts` has an empty name."""

    phase: str
    accounts: dict[str, list[Verdict]]


async def migrate(
    migrations: Mapping[str, Migration], *, copy_only: bool, ack_wait_s: float, assumes_no_work_queue: bool
) -> Outcome:
    """Copy, cut over and verify, resuming where an earlier run stopped."""
    for migration in migrations.values():
        await migration.prepare()
    copying = {account: migration for account, migration in migrations.items() if migration.is_copying}
    if copy_only and len(copying) < len(migrations):
        raise CommandError("the cut-over has begun; run again without --copy-only")
    for migration in copying.values():
        await migration.plan()
    _check_sources(migrations)
    await _check_origins(copying.values(), is_assumed=assumes_no_work_queue)
    await _copy({account: migration for account, migration in copying.items() if migration.streams})
    if copy_only:
        progress("The target is caught up. Run again without --copy-only to cut over.")
        return Outcome(phase="copied", accounts={})
    # The copy may have taken hours, in which streams and sources were added.
    await _check_origins(copying.values(), is_assumed=assumes_no_work_queue)
    await _check_left_behind(migrations, ack_wait_s=ack_wait_s)
    if moves := [migration for migration in migrations.values() if migration.streams and not migration.is_active]:
        await cut_over(moves, ack_wait_s=ack_wait_s)
    outcome = Outcome(phase="migrated", accounts={})
    for account, migration in migrations.items():
        progress(f"Verifying{_of(account)}")
        outcome["accounts"][account] = await migration.verify()
    verdicts = [(account, verdict) for account, each in outcome["accounts"].items() for verdict in each]
    if failed := [verdict["stream"] + _of(account) for account, verdict in verdicts if verdict["problem"]]:
        text = f"verification failed for {', '.join(failed)}; the source still has its messages"
        raise CommandError(text, result=outcome)
    progress(f"Migrated and verified {counted(len(verdicts), 'stream')}.")
    return outcome


def _of(account: str) -> str:
    return f" in account {account}" if account else ""


async def _check_left_behind(moves: Mapping[str, Move], *, ack_wait_s: float) -> None:
    for account, move in moves.items():
        try:
            await move.check_left_behind(ack_wait_s=ack_wait_s)
        except CommandError as error:
            raise CommandError(f"account {account}: {error}" if account else str(error)) from None


def _check_sources(migrations: Mapping[str, Migration]) -> None:
    owners: dict[str, str] = {}
    for account, migration in migrations.items():
        for name, record in migration.streams.items():
            if (other := owners.setdefault(f"{name} {record.created}", account)) != account:
                raise CommandError(f"the logins of {other} and {account} belong to the same account on the source")
    if not owners:
        raise CommandError("the source account has no streams")


async def _copy(migrations: Mapping[str, Migration]) -> None:
    for migration in migrations.values():
        await migration.stage(check_consumers=True)
    for account, migration in migrations.items():
        progress(f"Copying {counted(len(migration.streams), 'stream')}{_of(account)}")
        await migration.copy(is_first=True)
    previous_s = math.inf
    while migrations:
        start_s = time.monotonic()
        for migration in migrations.values():
            await migration.plan()
            await migration.stage(check_consumers=False)
            await migration.copy(is_first=False)
        round_s = time.monotonic() - start_s
        progress(f"Catching up took {round_s:.1f} s")
        if round_s < CAUGHT_UP_S or round_s > CONVERGENCE_RATIO * previous_s:
            return
        previous_s = round_s


async def abort(migrations: Mapping[str, Migration]) -> Outcome:
    """Resume the source and delete the unfinished copies, unless any account's copies may have accepted writes."""
    for migration in migrations.values():
        await migration.prepare()
        migration.check_can_abort()
    for migration in migrations.values():
        await migration.abort()
    progress("Aborted. The source is serving clients again.")
    return Outcome(phase="aborted", accounts={})


async def go_back(
    ways: Mapping[str, WayBack], *, should_abort: bool, ack_wait_s: float, assumes_no_work_queue: bool
) -> Outcome:
    """Return to nats-server, or give that up and let natsfleet serve again."""
    for way in ways.values():
        await way.prepare()
        if should_abort:
            way.check_can_abort()
    if should_abort:
        for way in ways.values():
            await way.unfreeze()
        progress("Aborted. natsfleet is serving clients again.")
        return Outcome(phase="aborted", accounts={})
    await _check_origins(ways.values(), is_assumed=assumes_no_work_queue)
    await _check_left_behind(ways, ack_wait_s=ack_wait_s)
    await cut_over(list(ways.values()), ack_wait_s=ack_wait_s)
    progress("Returned to nats-server. The streams on natsfleet stay frozen until you delete them.")
    return Outcome(phase="returned", accounts={account: way.verdicts for account, way in ways.items()})
