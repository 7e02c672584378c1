"""Restores a run into staged streams, and activates them once all are filled and verified.

The marker of a staged stream identifies the restore, so resuming needs no state file.

See `docs/design/operations.md#staged-streams`.
"""

from __future__ import annotations

import hashlib
from collections.abc import Awaitable, Callable, Iterable
from typing import Final, TypedDict

from natsfleet.shared.backup.letters import LETTERS_FORMAT_MIN, WITHOUT_LETTERS
from natsfleet.shared.backup.plans import Activation
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.jetstream import ApiError, JetStream
from natsfleet.shared.net.jetstream import StreamInfo
from natsfleet.shared.process.command_line import ProgressBar
from natsfleet.shared.wire.edge import RECORDS_STREAM
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.jetstream_values import STAGED_KEY
from natsfleet.shared.wire.plurals import counted
from natsfleet.shared.wire.quote import quote_unprintable
from natsfleet.tools.backup import site_records
from natsfleet.tools.backup.deployment import Deployment
from natsfleet.tools.backup.manifest import Chunk, Run, StreamKey, format_size
from natsfleet.tools.backup.planning import list_dead_letter_targets
from natsfleet.tools.backup.repository import Repository
from natsfleet.tools.backup.restore_plan import Planner, Task
from natsfleet.tools.backup.retries import OutageError
from natsfleet.tools.backup.selection import RestoreSettings, Selection
from natsfleet.tools.backup.stream_restore import (
    MismatchError,
    RestoredStream,
    check_readable,
    fill,
    verify_live,
    verify_staged,
)
from natsfleet.tools.command import progress
from natsfleet.tools.staging import check_release, create_staged
from natsfleet.tools.tasks import compute

UNAVAILABLE_MAX: Final = 3
"""If so many streams in a row get no answer, the fault is not theirs, and the restore stops."""


class NotRestored(TypedDict):
    """`stream` is empty if an account's JWT was not restored."""

    account: str
    stream: str
    cause: str


class StreamName(TypedDict):
    account: str
    stream: str


class RestoreResult(TypedDict):
    """The output of `--json`. `kept` has the streams that `--skip-existing` has left as they were.

    `skipped_runs` are the later runs that `--time` has passed over, because their manifest is damaged. `admitted_sites`
    are the edge sites that the hub admits on the word of the backup.
    """

    run: int
    skipped_runs: list[int]
    jwts: int
    streams: list[RestoredStream]
    kept: list[StreamName]
    failures: list[NotRestored]
    admitted_sites: list[site_records.AdmittedSite]


class Restore:
    """Checks the selection on construction."""

    def __init__(
        self,
        deployment: Deployment,
        repository: Repository,
        run: Run,
        settings: RestoreSettings,
        *,
        skipped_runs: list[int],
    ) -> None:
        self._deployment = deployment
        self._repository = repository
        self._run = run
        self._settings = settings
        self._selection = Selection(run, settings, is_system=deployment.is_system)
        self._planner = Planner(deployment, self._selection, settings)
        self._tasks = {task.key: task for task in self._planner.tasks}
        self._result = RestoreResult(
            run=run.number, skipped_runs=skipped_runs, jwts=0, streams=[], kept=[], failures=[], admitted_sites=[]
        )
        self._staged: dict[StreamKey, StreamInfo] = {}
        self._digests: dict[StreamKey, str] = {}
        self._deleted: set[StreamKey] = set()
        """The streams whose live version is gone, and whose replacement is not active yet."""
        self._activated: set[StreamKey] = set()
        self._unavailable = 0

    async def run(self, *, is_dry_run: bool) -> RestoreResult:
        """Say what will be restored, and do it. Raise CommandError at the end unless everything was restored."""
        check_release(self._deployment.staging_format)
        await self._plan(is_dry_run=is_dry_run)
        due = [task for task in self._tasks.values() if task.is_due]
        if is_dry_run or self._settings.deletes_first:
            await self._check_readable([task for task in due if is_dry_run or task.existing.live])
            if any(task.failure for task in due):
                await self._planner.ask_server()
        self._announce()
        if not is_dry_run:
            await self._carry_out()
        for task in self._tasks.values():
            if task.key.stream == RECORDS_STREAM:
                await self._admit_sites(task, is_dry_run=is_dry_run)
        return self._report(is_dry_run=is_dry_run)

    async def _carry_out(self) -> None:
        try:
            await self._for_each(self._tasks.values(), self._clear)
            await self._for_each(self._tasks.values(), self._stage)
            await self._fill_all()
            await self._for_each(self._tasks.values(), self._activate, with_activated=True)
        except (CommandError, KeyboardInterrupt):
            for key in sorted(self._deleted):
                progress(f"  warning: {key} is deleted, and stays missing until this restore is resumed")
            raise

    # Planning.

    async def _plan(self, *, is_dry_run: bool) -> None:
        planner, jwts = self._planner, self._selection.jwts
        known = await self._deployment.fetch_jwts() if self._deployment.is_system and self._settings.with_jwts else None
        await planner.check_permission()
        await planner.survey(resolver_jwts=known)
        planner.apply_policy()
        if jwts and not is_dry_run:
            await self._push_jwts()
            await planner.survey(resolver_jwts=None)
            planner.apply_policy()
        elif jwts and known is None:
            for account in jwts:
                self._fail_jwt(account, "no resolver with a directory has answered; --no-jwts leaves JWTs out")
        planner.check_complete(self._repository)
        await planner.ask_server()

    async def _push_jwts(self) -> None:
        for account, jwt in self._selection.jwts.items():
            try:
                if await self._deployment.push_jwt(account, jwt):
                    self._result["jwts"] += 1
                else:
                    progress(f"The resolver keeps its newer JWT of {quote_unprintable(account)}")
            except CommandError as error:
                self._check_connected(error)
                self._fail_jwt(account, str(error))

    def _fail_jwt(self, account: str, cause: str) -> None:
        self._result["failures"].append(NotRestored(account=account, stream="", cause=cause))

    async def _check_readable(self, tasks: list[Task]) -> None:
        bar = _ChunkProgress("checked", tasks)

        async def check(task: Task) -> None:
            max_payload = self._api(task).client.server_max_payload
            with bar:
                await check_readable(self._repository, task.wanted.saved, max_payload=max_payload, on_read=bar.add)

        await self._for_each(tasks, check)

    def _announce(self) -> None:
        run, due = self._run, [task for task in self._tasks.values() if task.is_due]
        target = (
            "" if self._deployment.is_system else f" into account {quote_unprintable(self._deployment.accounts[0])}"
        )
        progress(
            f"Restoring run {run.number} of {run.finished}{target}: {counted(len(due), 'stream')} of "
            f"{format_size(sum(task.wanted.stored_bytes for task in due))}, "
            f"{counted(sum(len(task.wanted.consumers) for task in due), 'consumer')} "
            f"and {counted(len(self._selection.jwts), 'JWT')}"
        )
        if run.jwts and self._settings.with_jwts and not self._deployment.is_system:
            progress("  The run's JWTs are left out, because they need a user of the system account")
        for failure in run.failures:
            progress(f"  warning: the run has no copy, or an earlier one, of {quote_unprintable(failure)}")
        for task in self._tasks.values():
            for line in self._describe(task):
                progress(f"  {line}")

    def _describe(self, task: Task) -> Iterable[str]:
        if task.failure:
            yield f"{task.key} cannot be restored: {quote_unprintable(task.failure)}"
        elif task.was_activated:
            yield f"{task.key} was activated by an earlier attempt"
        elif task.gains_sites:
            yield f"{task.key} is kept, so that revoked sites stay locked out, and gains only the sites that it lacks"
        elif (live := task.existing.live) is not None:
            state = f"with {counted(live.info.state.messages, 'message')}" if live.info else "but does not answer"
            timing = "deleted first" if self._settings.deletes_first else "replaced once its copy is verified"
            yield f"{task.key} exists {state}, and is {'kept' if task.is_kept else timing}"
        for found in task.existing.unfinished if task.is_kept else ():
            yield f"warning: the unfinished copy {quote_unprintable(found.name)} takes room until you delete it"
        if not task.is_due:
            return
        if task.existing.unfinished:
            verb = "Resuming" if self._find_resumed(task) else "Discarding"
            yield f"{verb} the unfinished copy of {task.key} from an earlier attempt"
        if not task.wanted.saved.reached_end:
            yield f"warning: publishers outpaced the backup of {task.key}, so overwritten keys may be missing"
        if task.wanted.dead_letters and self._deployment.staging_format < LETTERS_FORMAT_MIN:
            yield f"warning: {task.key} is restored {WITHOUT_LETTERS}"
        names = self._planner.stream_names.get(task.key.account, ())
        for target in sorted(list_dead_letter_targets(task.wanted.saved)) if task.wanted.consumers else ():
            if target.stream not in names and (target not in self._tasks or self._tasks[target].failure):
                yield f"warning: the dead letters of {task.key} will wait until the stream {target} exists"

    # Steps.

    def _api(self, task: Task) -> JetStream:
        return self._deployment.api(task.key.account)

    def _find_resumed(self, task: Task) -> StreamInfo | None:
        name = task.staged_name
        matches = (
            each for each in task.existing.unfinished if (each.name, each.marker) == (name, self._planner.marker)
        )
        return next((each.info for each in matches), None)

    async def _delete(self, task: Task, name: str) -> None:
        await self._api(task).find(object, f"STREAM.DELETE.{name}", missing=ErrorCode.STREAM_NOT_FOUND)

    async def _delete_live(self, task: Task) -> None:
        if task.existing.live is not None and task.key not in self._deleted:
            progress(f"Deleting {task.key}")
            self._deleted.add(task.key)
            await self._delete(task, task.key.stream)

    async def _clear(self, task: Task) -> None:
        resumed = self._find_resumed(task)
        for found in task.existing.unfinished:
            if resumed is None or found.name != resumed.name:
                await self._delete(task, found.name)
        if self._settings.deletes_first:
            await self._delete_live(task)

    async def _stage(self, task: Task) -> None:
        self._staged[task.key] = self._find_resumed(task) or await create_staged(
            self._api(task), task.wanted.config, task.plan.staging, marker=self._planner.marker
        )

    async def _fill_all(self) -> None:
        tasks = [task for task in self._tasks.values() if task.is_due]
        bar = _ChunkProgress("restored", tasks)

        async def fill_one(task: Task) -> None:
            staged = self._staged[task.key].name
            digest = hashlib.sha256()

            async def on_loaded(chunk: Chunk, entries: bytes) -> None:
                bar.add(chunk)
                if self._settings.with_digests:
                    await compute(digest.update, entries)

            with bar:
                js, wanted = self._api(task), task.wanted
                store_format = self._deployment.staging_format
                await fill(js, self._repository, wanted, staged, store_format=store_format, on_loaded=on_loaded)
            self._digests[task.key] = digest.hexdigest() if self._settings.with_digests else ""
            equal = f"{counted(wanted.saved.messages, 'message')} equal"
            progress(f"  [{len(self._digests)}/{len(tasks)}] {task.key}: {equal}")

        await self._for_each(tasks, fill_one)

    async def _activate(self, task: Task) -> None:
        js, live = self._api(task), task.existing.live
        if task.was_activated and live is not None and live.info is not None:
            restored = await self._verify_earlier(task, live.info)
        else:
            staged = self._staged[task.key]
            if task.key not in self._deleted and (cause := self._planner.explain_hold(task, deleted=self._deleted)):
                raise CommandError(cause)
            await verify_staged(js, task.wanted, staged)
            await self._make_way(task)
            if task.plan.staging.is_replacement:
                await js.call(f"STREAM.DELETE.{task.key.stream}", Activation(staged.created))
            else:
                await js.call(f"STREAM.UPDATE.{task.key.stream}", task.wanted.config)
            del self._staged[task.key]
            self._deleted.discard(task.key)
            self._activated.add(task.key)
            restored = await verify_live(js, task.wanted, created=staged.created, sha256=self._digests[task.key])
        self._result["streams"].append(restored)
        removed = f"; its limits have removed {counted(restored['expired'], 'message')}" if restored["expired"] else ""
        progress(f"  {task.key} is active{removed}")

    async def _admit_sites(self, task: Task, *, is_dry_run: bool) -> None:
        """Add to a live record the sites that it lacks, and name every site that the backup lets in."""
        is_restored = task.key in self._activated or task.was_activated or (is_dry_run and task.is_due)
        if not (is_restored or task.gains_sites):
            return
        try:
            records = await site_records.read_saved_records(self._repository, task.wanted.saved)
            if task.gains_sites:
                known = await site_records.list_live_sites(self._api(task))
                records = {name: record for name, record in records.items() if name not in known}
                site_records.check_can_add(records, is_system=self._deployment.is_system)
                if not is_dry_run:
                    await site_records.add_records(self._api(task), records)
        except (CommandError, OSError) as error:
            task.is_kept, task.failure = False, str(error)
            return
        if names := site_records.list_admitted(records):
            account, verb = task.key.account, "would admit" if is_dry_run else "admits"
            self._result["admitted_sites"] += [site_records.AdmittedSite(account=account, site=name) for name in names]
            progress(f"  {task.key} {verb} {counted(len(names), 'edge site')} of the backup: {', '.join(names)}")
            progress("  If you have revoked or replaced any of them since the backup, do that again.")

    async def _verify_earlier(self, task: Task, live: StreamInfo) -> RestoredStream:
        """An earlier attempt has compared this stream with the backup, and clients have had time to change it since."""
        try:
            return await verify_live(self._api(task), task.wanted, created=live.created, sha256="")
        except MismatchError as error:
            progress(f"  warning: {task.key} has changed since its activation: {quote_unprintable(str(error))}")
            account, stream = task.key
            return RestoredStream(account=account, stream=stream, messages=live.state.messages, expired=0, sha256="")

    async def _make_way(self, task: Task) -> None:
        """Delete the streams that are about to be replaced anyway, and would get in the way of this one until then.

        One that has its subjects would prevent the activation. One that takes its messages would lose them.
        """
        displaced = [self._tasks.get(StreamKey(task.key.account, name)) for name in task.plan.displaces]
        for name, other in zip(task.plan.displaces, displaced, strict=True):
            if other is None or (other.failure and other.key not in self._deleted):
                raise CommandError(
                    f"its subjects overlap with those of {quote_unprintable(name)}, which was not replaced"
                )
        for other in (*displaced, *map(self._tasks.get, self._selection.takers.get(task.key, ()))):
            if other is not None and other.is_due and other.key in self._staged:
                await self._delete_live(other)

    async def _for_each(
        self, tasks: Iterable[Task], step: Callable[[Task], Awaitable[None]], *, with_activated: bool = False
    ) -> None:
        """The failure boundary of a stream. Its staged copy stays only if another attempt can make use of it."""
        for task in (task for task in tasks if task.is_due or (with_activated and task.was_activated)):
            try:
                await step(task)
                self._unavailable = 0
            except OutageError as error:
                raise CommandError(f"{error}; run the same command to resume", result=self._result) from None
            except (CommandError, OSError) as error:
                is_transient = isinstance(error, ApiError) and error.err_code == ErrorCode.UNAVAILABLE
                self._unavailable = self._unavailable + 1 if is_transient else 0
                self._check_connected(error)
                task.failure = str(error) + "; run the same command to resume" * is_transient
                progress(f"  FAILED {task.key}: {quote_unprintable(task.failure)}")
                if not is_transient and not (task.key in self._deleted and task.key in self._digests):
                    await self._discard(task)

    def _check_connected(self, error: Exception) -> None:
        if not self._deployment.is_connected or self._unavailable >= UNAVAILABLE_MAX:
            raise CommandError(f"{error}; run the same command to resume", result=self._result) from None

    async def _discard(self, task: Task) -> None:
        if (staged := self._staged.pop(task.key, None)) is not None:
            try:
                # An activation can take effect although its response is an error.
                now = await self._api(task).find_stream(staged.name)
                if now is None or now.created != staged.created:
                    task.failure += "; something else, such as a second restore, has removed its copy"
                elif STAGED_KEY in now.metadata:
                    await self._delete(task, staged.name)
            except ApiError as error:
                cause = quote_unprintable(str(error))
                progress(f"  warning: the unfinished stream {quote_unprintable(staged.name)} stays: {cause}")

    # The outcome.

    def _report(self, *, is_dry_run: bool) -> RestoreResult:
        result, due = self._result, sum(task.is_due for task in self._tasks.values())
        for (account, stream), task in self._tasks.items():
            if task.is_kept:
                result["kept"].append(StreamName(account=account, stream=stream))
            elif task.failure:
                cause = task.failure + ". The stream that it replaces was deleted" * (task.key in self._deleted)
                if task.key in self._activated:
                    replaced = " in place of the live stream" * bool(task.existing.live)
                    cause = f"its copy was activated{replaced}, but the last check failed: {cause}"
                result["failures"].append(NotRestored(account=account, stream=stream, cause=cause))
        if is_dry_run:
            progress(f"This was a dry run, so nothing has changed. {counted(due, 'stream')} can be restored.")
        else:
            kept = f" Kept {len(result['kept'])} that existed." if result["kept"] else ""
            progress(f"Restored and verified {counted(len(result['streams']), 'stream')}.{kept}")
        if lines := [_format_failure(failure) for failure in result["failures"]]:
            verb = "cannot be" if is_dry_run else "could not be"
            progress("\n  ".join([f"These {verb} restored:", *lines]))
            failed = counted(len(lines), "stream or JWT", "streams or JWTs")
            raise CommandError(f"{failed} {verb} restored: {lines[0]}", result=result)
        return result


def _format_failure(failure: NotRestored) -> str:
    account, stream = failure["account"], failure["stream"]
    name = StreamKey(account, stream) if stream else f"the JWT of {quote_unprintable(account)}"
    return f"{name}: {quote_unprintable(failure['cause'])}"


class _ChunkProgress(ProgressBar):
    """Counts the chunks of some streams by their size."""

    def __init__(self, label: str, tasks: Iterable[Task]) -> None:
        super().__init__(label, total=sum(chunk.plain_bytes for task in tasks for chunk in task.wanted.saved.chunks))
        self._done_bytes = 0

    def add(self, chunk: Chunk) -> None:
        self._done_bytes += chunk.plain_bytes
        self.update(self._done_bytes)
