"""Deletes all streams of an account. Runs on the meta leader (`docs/design/raft.md#many-streams`).

The meta state records a purge until it is complete, so the next meta leader continues it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

import trio

from natsfleet.jetstream_node.api.meta_leader.assignment_lock import HOLDERS_MAX
from natsfleet.jetstream_node.api.meta_leader.assignments import StreamAssigner, check_not_purging
from natsfleet.jetstream_node.cluster.leaders import LeaderTracker
from natsfleet.jetstream_node.meta.entries import BeginPurge, CompletePurge
from natsfleet.jetstream_node.meta.state_machine import StreamAssignment
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.storage.meta_store import MetaStore
from natsfleet.jetstream_node.streams.registry import Account
from natsfleet.shared.engine.operations import META
from natsfleet.shared.process.batches import for_each_batch
from natsfleet.shared.telemetry.boundary import Boundary
from natsfleet.shared.telemetry.log import About, Logger
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.plurals import counted
from natsfleet.shared.wire.quote import quote

WAIT_S: Final = 3.0
"""How long a request waits for a recorded purge. Clients give up after 5 s by default."""
RETRY_S: Final = 1.0
OFFLINE_RETRY_S: Final = 5.0
"""The further pause while a purge waits for a node."""


class AccountPurger:
    """Starts and continues the purges of accounts."""

    def __init__(self, meta: MetaStore, assigner: StreamAssigner, leaders: LeaderTracker, log: Logger) -> None:
        self._meta = meta
        self._assigner = assigner
        self._leaders = leaders
        self._log = log
        self._running: set[str] = set()
        self._wakeup = trio.Event()
        self.request_counts: Final = Counter[str]()
        """How often this process was asked to purge each account."""

    async def purge(self, account_name: str) -> None:
        """Delete the streams that an account has now. Once the purge is recorded, wait for no more than `WAIT_S`."""
        self.request_counts[account_name] += 1
        async with self._assigner.account_locks[account_name].hold():
            await self._meta.commit(BeginPurge(account_name))
        self.resume()
        await self._wait_for_end(account_name)

    async def wait_until_purged(self, account: Account) -> None:
        """Call before creating a stream. Raise ApiError if a purge of the account goes on for more than `WAIT_S`."""
        if account.purged_below:
            await self._wait_for_end(account.name)
            check_not_purging(account)

    async def _wait_for_end(self, account_name: str) -> None:
        def is_over() -> bool:
            return account_name not in self._meta.machine.purges or not self._leaders.is_leader(META)

        await self._meta.wait_for(is_over, timeout_s=WAIT_S)

    def resume(self) -> None:
        """Have `run` work on all purges that the meta state records."""
        self._wakeup.set()

    async def run(self) -> None:
        """Work on the recorded purges after each `resume`."""
        async with trio.open_nursery() as nursery:
            while True:
                await self._wakeup.wait()
                self._wakeup = trio.Event()
                for account_name in self._meta.machine.purges.keys() - self._running:
                    self._running.add(account_name)
                    nursery.start_soon(self._complete, account_name)

    async def _complete(self, account_name: str) -> None:
        while (below := self._meta.machine.purges.get(account_name)) and self._leaders.is_leader(META):
            with Boundary(self._log, "the purge of an account"), suppress(ApiError):
                await self._delete_streams(account_name, below)
                await self._meta.commit(CompletePurge(account_name, below))
                continue
            await trio.sleep(RETRY_S)
        self._running.discard(account_name)

    async def _delete_streams(self, account_name: str, below: int) -> None:
        """Delete the account's streams with a group ID `below` this one, several at a time.

        Stop at the first ApiError, except that a stream that is offline holds up no other.
        """
        offline: list[ApiError] = []
        remaining, errors, about = list[StreamAssignment](), list[ApiError](), About(account_name)

        def collect(batch: Sequence[StreamAssignment]) -> None:
            remaining.extend(each for each in batch if each.account == account_name and each.group < below)

        async def work() -> None:
            while remaining and not errors:
                try:
                    await self._assigner.delete(remaining.pop())
                except ApiError as error:
                    (offline if error.err_code == ErrorCode.STREAM_OFFLINE else errors).append(error)

        # The registry lacks the streams of an account that is no longer configured.
        await for_each_batch(list(self._meta.machine.by_group.values()), collect)
        total = len(remaining)
        self._log.info(
            f"JetStream is purging account {quote(account_name)}, which has {counted(total, 'stream')}", about
        )
        async with trio.open_nursery() as nursery:
            for _ in range(HOLDERS_MAX):
                nursery.start_soon(work)
        if failures := errors + offline:
            error, deleted = failures[0], total - len(remaining) - len(failures)
            self._log.warn(
                f"The purge of account {quote(account_name)} has stopped after {deleted} of {counted(total, 'stream')}, "
                f"and the meta leader will continue it: {error.description}",
                about,
            )
            if not errors:
                await trio.sleep(OFFLINE_RETRY_S)
            raise error
        self._log.info(f"JetStream has purged account {quote(account_name)}", about)
