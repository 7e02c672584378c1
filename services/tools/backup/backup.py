"""Makes one run of a backup."""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import Final, TypedDict

import trio
from msgspec.structs import replace

from natsfleet.shared.backup.plans import is_replacement_name, name_replacement
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.jetstream import ApiError
from natsfleet.shared.process.command_line import ProgressBar
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.jetstream_values import STAGED_KEY
from natsfleet.shared.wire.plurals import counted
from natsfleet.shared.wire.quote import quote_unprintable
from natsfleet.shared.wire.times import rfc3339
from natsfleet.tools.backup.codec import DamageError
from natsfleet.tools.backup.deployment import Deployment
from natsfleet.tools.backup.lock import Lock
from natsfleet.tools.backup.manifest import Chunk, Run, Scope, StreamBackup, StreamKey, format_size
from natsfleet.tools.backup.planning import find_origins, order_streams
from natsfleet.tools.backup.repository import Repository
from natsfleet.tools.backup.stream_copy import StreamCopy
from natsfleet.tools.backup.upkeep import ChunkChecker
from natsfleet.tools.command import progress
from natsfleet.tools.stream_reader import StreamReader
from natsfleet.tools.tasks import compute, open_tasks

STREAMS_AT_ONCE: Final = 4
RESTARTS_MAX: Final = 3
"""How often a stream may be deleted and created again during one step."""
CHECKPOINT_BYTES: Final = 32 << 20
CHECKPOINT_S: Final = 30.0
CHECKPOINT_COST: Final = 20
"""At least so many times a checkpoint's own size is copied before the next."""


class BackupResult(TypedDict):
    """The output of `--json`."""

    run: int
    streams: int
    messages: int
    jwts: int
    received_bytes: int
    written_bytes: int
    failures: list[str]


class Backup:
    """First copies the bulk of every stream, and then finishes them all in a short time."""

    def __init__(
        self, deployment: Deployment, repository: Repository, lock: Lock, *, scope: Scope, is_full: bool
    ) -> None:
        self._deployment = deployment
        self._repository = repository
        self._lock = lock
        numbers = repository.list_runs()
        started = rfc3339(time.time_ns())
        self._run = Run(number=max(numbers, default=0) + 1, scope=scope, started=started, is_full=is_full)
        self._previous = self._read_previous(numbers)
        self._copies: dict[StreamKey, StreamCopy] = {}
        self._readers: list[StreamReader] = []
        self._failures: dict[StreamKey, str] = {}
        """An empty stream name stands for the whole account."""
        self._removed_accounts: set[str] = set()
        """The server still has their streams, but serves them no more."""
        self._expected_bytes = self._copied_bytes = self._checkpoint_bytes = self._bytes_at_checkpoint = 0
        self._checkpointed_s = time.monotonic()
        self._checkpointing = trio.Lock()

    def _read_previous(self, numbers: list[int]) -> Run | None:
        for number in reversed(numbers):
            try:
                run = self._repository.read_run(number)
            except DamageError as error:
                progress(f"warning: {error}; this run does not build on it")
                continue
            if run.scope != self._run.scope:
                raise CommandError(f"this location has a backup of {run.scope}; use another for {self._run.scope}")
            return run
        return None

    def _select_intact(self, run: Run | None) -> dict[StreamKey, StreamBackup]:
        sizes, intact = self._repository.list_chunks(), {}
        for stream in run.streams if run else ():
            if lost := [chunk.name for chunk in stream.chunks if sizes.get(chunk.name) != chunk.stored_bytes]:
                progress(
                    f"  warning: {lost[0]} is missing or truncated, so the earlier copy of {stream.key} is unusable"
                )
            else:
                intact[stream.key] = stream
        return intact

    def _find_bases(self) -> dict[StreamKey, StreamBackup]:
        run, checkpoint = self._run, self._repository.read_checkpoint(after=self._run.number - 1)
        if checkpoint is not None and checkpoint.scope == run.scope and (checkpoint.is_full or not run.is_full):
            progress(f"Resuming the run that started at {checkpoint.started}")
            self._run = replace(run, is_full=checkpoint.is_full)
            return self._select_intact(checkpoint)
        return {} if run.is_full else self._select_intact(self._previous)

    async def run(self, *, with_jwts: bool, verifies: bool) -> BackupResult:
        """Make the run. If some streams cannot be read, keep the others and raise CommandError.

        A run that `verifies` reads each of its chunks from the storage, the earlier ones first.
        """
        jwts = await self._fetch_jwts() if with_jwts and self._deployment.is_system else {}
        bases, checker = self._find_bases(), ChunkChecker(self._repository)
        if verifies:
            await self._drop_damaged_bases(bases, checker)
        await self._list_streams(bases, known=jwts)
        await self._for_each(list(self._copies), self._begin)
        size = format_size(self._expected_bytes)
        progress(
            f"Run {self._run.number} backs up {self._run.scope}: {counted(len(self._copies), 'stream')}, about {size} new"
        )
        with ProgressBar("copied", total=self._expected_bytes) as self._bar:
            await self._for_each(list(self._copies), StreamCopy.catch_up)
            streams = self._describe()
            for group in order_streams(streams):
                await self._for_each(group, StreamCopy.finish)
            await self._for_each(set[StreamKey]().union(*find_origins(streams).values()), StreamCopy.reserve_sequences)
        if verifies:
            await self._fail_damaged_copies(checker)
        result = self._commit(jwts)
        if verifies:
            self._repository.read_run(self._run.number)
        await self._report_success()
        if failures := result["failures"]:
            unread = counted(len(failures), "stream or account", "streams or accounts")
            text = f"{unread} could not be read; any previous copy is kept"
            raise CommandError(f"{text}: {failures[0]}", result=result)
        return result

    async def _drop_damaged_bases(self, bases: dict[StreamKey, StreamBackup], checker: ChunkChecker) -> None:
        damaged = await compute(partial(checker.find_damaged, list(bases.values()), label="earlier copies verified"))
        for key, problems in damaged.items():
            progress(f"  warning: {key} is copied in full, because {problems[0]}")
            del bases[key]

    async def _fail_damaged_copies(self, checker: ChunkChecker) -> None:
        damaged = await compute(partial(checker.find_damaged, self._describe(), label="verified"))
        for key, problems in damaged.items():
            del self._copies[key]
            self._fail(key, ApiError(f"its new copy cannot be read back: {problems[0]}", ErrorCode.BAD_REQUEST))

    async def _report_success(self) -> None:
        accounts = {key.account for key in self._copies} - {key.account for key in self._failures}
        try:
            await self._deployment.report_backup(sorted(accounts))
        except ApiError as error:
            progress(f"warning: the run is complete, but the server's metrics will not show it: {error}")

    async def _fetch_jwts(self) -> dict[str, str]:
        if (jwts := await self._deployment.fetch_jwts()) is None:
            if self._previous is not None and self._previous.jwts:
                raise CommandError("the previous run has JWTs, but no full resolver answers; --no-jwts leaves them out")
            progress("There is no full resolver, so the run has no JWTs")
        return {account: jwt for account, jwt in (jwts or {}).items() if self._run.scope.has_account(account)}

    async def _list_streams(self, bases: dict[StreamKey, StreamBackup], *, known: Iterable[str]) -> None:
        scope, previous = self._run.scope, self._previous
        for account in scope.accounts or self._deployment.accounts:
            js = self._deployment.api(account)
            try:
                names = await self._deployment.list_streams(account)
            except ApiError as error:
                if previous is None and account not in (*self._deployment.accounts, *known):
                    raise
                if scope.accounts or error.err_code != ErrorCode.NOT_ENABLED_FOR_ACCOUNT:
                    self._fail(StreamKey(account, ""), error)
                else:
                    self._removed_accounts.add(account)
                    cause = quote_unprintable(str(error))
                    progress(f"warning: account {quote_unprintable(account)} keeps its previous copy, if any: {cause}")
                continue
            for key in filter(scope.has, (StreamKey(account, name) for name in names if not is_replacement_name(name))):
                self._readers.append(reader := StreamReader(js, key.stream))
                copy = StreamCopy(key, reader, self._repository, base=bases.get(key), on_stored=self._on_stored)
                self._copies[key] = copy
            self._fail_missing_for_now(account, set(names))
        for name in sorted(set(scope.streams) - {key.stream for key in self._copies}):
            if previous is None:
                raise CommandError(f"there is no stream {quote_unprintable(name)}")
            progress(f"warning: there is no stream {quote_unprintable(name)}")

    def _fail_missing_for_now(self, account: str, names: set[str]) -> None:
        """A restore has deleted these streams and has yet to swap in their replacements, so they keep their copies."""
        for each in self._previous.streams if self._previous and any(map(is_replacement_name, names)) else ():
            if each.account == account and each.name not in names and name_replacement(each.name) in names:
                self._fail(each.key, ApiError("a restore has yet to finish it", ErrorCode.BAD_REQUEST))

    async def _begin(self, copy: StreamCopy) -> None:
        expected_bytes = await copy.begin()
        if STAGED_KEY in (copy.describe().config.get("metadata") or {}):
            raise ApiError("a migration or a restore has yet to finish it", ErrorCode.BAD_REQUEST)
        self._expected_bytes += expected_bytes

    async def _for_each(self, keys: Iterable[StreamKey], step: Callable[[StreamCopy], Awaitable[None]]) -> None:
        waiting = iter(keys)

        async def work() -> None:
            for key in waiting:
                if key in self._copies:
                    await self._take_step(self._copies[key], step)

        async with open_tasks() as workers:
            for _ in range(STREAMS_AT_ONCE):
                workers.start_soon(work)

    async def _take_step(self, copy: StreamCopy, step: Callable[[StreamCopy], Awaitable[None]]) -> None:
        """The failure boundary of a stream. One that has been deleted leaves the run, or starts again if it is back."""
        steps = [step]
        for _ in range(RESTARTS_MAX):
            try:
                while steps:
                    await steps[0](copy)
                    del steps[0]
                return
            except ApiError as error:
                failure = error
            if failure.err_code != ErrorCode.STREAM_NOT_FOUND:
                break
            if steps[0] == self._begin:
                progress(f"  {copy.key} was deleted during the run")
                del self._copies[copy.key]
                return
            steps = [self._begin, StreamCopy.catch_up, StreamCopy.finish]
        del self._copies[copy.key]
        self._fail(copy.key, failure)

    def _fail(self, key: StreamKey, error: ApiError) -> None:
        if not self._deployment.is_connected:
            raise CommandError(f"{error}; run the same command to resume")
        self._failures[key] = (
            f"{key if key.stream else quote_unprintable(key.account)}: {quote_unprintable(str(error))}"
        )
        progress(f"  FAILED {self._failures[key]}")

    def _describe(self) -> list[StreamBackup]:
        return [copy.describe() for copy in self._copies.values()]

    async def _on_stored(self, chunk: Chunk) -> None:
        self._copied_bytes += chunk.plain_bytes
        self._bar.update(self._copied_bytes)
        unsaved_bytes = self._copied_bytes - self._bytes_at_checkpoint
        is_due = unsaved_bytes >= CHECKPOINT_BYTES or time.monotonic() - self._checkpointed_s > CHECKPOINT_S
        if is_due and unsaved_bytes >= CHECKPOINT_COST * self._checkpoint_bytes and not self._checkpointing.locked():
            async with self._checkpointing:
                self._lock.check()
                self._bytes_at_checkpoint, self._checkpointed_s = self._copied_bytes, time.monotonic()
                checkpoint = replace(self._run, streams=self._describe())
                self._checkpoint_bytes = await trio.to_thread.run_sync(self._repository.write_checkpoint, checkpoint)

    def _commit(self, jwts: dict[str, str]) -> BackupResult:
        streams, failures = self._describe(), list(self._failures.values())
        if failures and not streams:
            raise CommandError(f"no stream could be read, so no run was added: {failures[0]}")
        unread = self._failures.keys() | {StreamKey(account, "") for account in self._removed_accounts}
        earlier = self._select_intact(self._previous) if unread else {}
        streams += [each for key, each in earlier.items() if unread & {key, key._replace(stream="")}]
        keys = {stream.key for stream in streams}
        for gone in (each for each in (self._previous.streams if self._previous else ()) if each.key not in keys):
            progress(f"  {gone.key} is no longer included")
        run = replace(self._run, finished=rfc3339(time.time_ns()), streams=streams, jwts=jwts, failures=failures)
        self._lock.check()
        self._repository.commit(run)
        result = BackupResult(
            run=run.number,
            streams=len(streams),
            messages=sum(stream.messages for stream in streams),
            jwts=len(jwts),
            received_bytes=sum(reader.received_bytes for reader in self._readers),
            written_bytes=self._repository.written_bytes,
            failures=failures,
        )
        progress(
            f"Run {run.number} has {counted(len(streams), 'stream')}, {counted(result['messages'], 'message')} "
            f"and {counted(len(jwts), 'JWT')}. "
            f"It received {format_size(result['received_bytes'])} and wrote {format_size(result['written_bytes'])}."
        )
        return result
