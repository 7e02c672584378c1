"""`natsfleet backup list`, `verify` and `prune`, which need no server."""

from __future__ import annotations

from collections.abc import Collection
from datetime import UTC, datetime, timedelta
from typing import Final, NamedTuple, TypedDict

from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.engine.native import SequenceSet
from natsfleet.shared.process.command_line import ProgressBar
from natsfleet.shared.wire.plurals import counted
from natsfleet.shared.wire.quote import quote_unprintable
from natsfleet.tools.backup.codec import DamageError
from natsfleet.tools.backup.lock import Lock
from natsfleet.tools.backup.manifest import Chunk, Run, StreamBackup, StreamKey, format_size
from natsfleet.tools.backup.repository import Repository
from natsfleet.tools.command import progress

_OUTPACED: Final = "publishers outpaced the backup, so overwritten keys may be missing"


class StreamRow(TypedDict):
    account: str
    stream: str
    taken: str
    messages: int
    last_seq: int
    consumers: int
    reached_end: bool


class RunRow(TypedDict):
    """`stored_bytes` counts all chunks of the run, including those that it shares with others."""

    run: int
    started: str
    finished: str
    stored_bytes: int
    jwts: int
    failures: list[str]
    streams: list[StreamRow]


class ListResult(TypedDict):
    runs: list[RunRow]


class VerifyResult(TypedDict):
    runs: list[int]
    problems: list[str]


class PruneResult(TypedDict):
    removed_runs: list[int]
    freed_bytes: int


class Retention(NamedTuple):
    """A run stays if it is among the `last` or finished `within` this time. Runs named in `remove` go in any case."""

    last: int | None
    within: timedelta | None
    remove: Collection[int]


def select_runs(repository: Repository, number: int | None) -> list[int]:
    """Return one run or all of them. Raise CommandError if there is none."""
    if not (numbers := repository.list_runs()):
        raise CommandError("the backup has no finished run")
    if number is not None and number not in numbers:
        raise CommandError(f"the backup has no run {number}; `natsfleet backup list` shows the kept ones")
    return numbers if number is None else [number]


def list_runs(repository: Repository, *, number: int | None) -> ListResult:
    """Print a line for each run or, for a single one, also for each of its streams."""
    result, problems = ListResult(runs=[]), []
    progress(f"{'RUN':>5}  {'FINISHED':<20}  {'STREAMS':>7}  {'MESSAGES':>12}  {'JWTS':>5}  {'SIZE':>10}")
    for each in repository.list_runs() if number is None else select_runs(repository, number):
        try:
            row = _describe(repository.read_run(each))
        except DamageError as error:
            problems.append(str(error))
            continue
        result["runs"].append(row)
        counts = (
            f"{len(row['streams']):>7}  {sum(stream['messages'] for stream in row['streams']):>12}  {row['jwts']:>5}"
        )
        note = f"  {counted(len(row['failures']), 'failure')}" if row["failures"] else ""
        progress(f"{each:>5}  {_round_up(row['finished'])}  {counts}  {format_size(row['stored_bytes']):>10}{note}")
        if number is not None:
            _print_details(row)
    if problems:
        raise CommandError("; ".join(problems), result=result)
    return result


def _round_up(time: str) -> str:
    """Return the next whole second, which `restore --time` takes to include the run."""
    return f"{datetime.fromisoformat(time) + timedelta(microseconds=999_999):%Y-%m-%dT%H:%M:%SZ}"


def _describe(run: Run) -> RunRow:
    streams = [
        StreamRow(
            account=each.account,
            stream=each.name,
            taken=each.taken,
            messages=each.messages,
            last_seq=each.last_seq,
            consumers=len(each.consumers),
            reached_end=each.reached_end,
        )
        for each in run.streams
    ]
    return RunRow(
        run=run.number,
        started=run.started,
        finished=run.finished,
        stored_bytes=sum(chunk.stored_bytes for chunk in run.iter_chunks()),
        jwts=len(run.jwts),
        failures=run.failures,
        streams=streams,
    )


def _print_details(row: RunRow) -> None:
    for each in row["streams"]:
        progress(
            f"  {quote_unprintable(each['account'])} > {quote_unprintable(each['stream'])}: "
            f"{counted(each['messages'], 'message')} "
            f"up to sequence {each['last_seq']}, {counted(each['consumers'], 'consumer')}, as of {each['taken']}"
            + ("" if each["reached_end"] else ", behind its publishers")
        )
    for failure in row["failures"]:
        progress(f"  FAILED {quote_unprintable(failure)}")


class ChunkChecker:
    """Checks that streams can be restored, and reads each chunk only once for that."""

    def __init__(self, repository: Repository) -> None:
        self._repository = repository
        self._contents: dict[str, SequenceSet | str] = {}
        """The sequences in each chunk, or its damage."""

    def find_problems(self, streams: Collection[StreamBackup], *, label: str) -> list[str]:
        damaged = self.find_damaged(streams, label=label)
        return [f"{key}: {problem}" for key, problems in damaged.items() for problem in problems]

    def find_damaged(self, streams: Collection[StreamBackup], *, label: str) -> dict[StreamKey, list[str]]:
        """Return the problems of the streams that have any."""
        unread = [chunk for stream in streams for chunk in stream.chunks if chunk.name not in self._contents]
        with ProgressBar(label, total=len(unread)) as bar:
            for done, chunk in enumerate(unread, 1):
                self._contents[chunk.name] = self._read(chunk)
                bar.update(done)
        return {stream.key: problems for stream in streams if (problems := self._check(stream))}

    def _read(self, chunk: Chunk) -> SequenceSet | str:
        try:
            (found := SequenceSet()).add_entries(self._repository.read_chunk(chunk))
        except DamageError as error:
            return str(error)
        except ValueError as error:
            return f"{chunk.name} is damaged: {error}"
        return found

    def _check(self, stream: StreamBackup) -> list[str]:
        held, problems, count = stream.decode_sequences(), [], 0
        for chunk in stream.chunks:
            if isinstance(found := self._contents[chunk.name], str):
                problems.append(found)
            else:
                count += found.intersect(held).count(chunk.first, chunk.last)
        if not problems and count != stream.messages:
            problems.append(f"its chunks have {count} of its {stream.messages} messages")
        return problems


def verify(repository: Repository, *, number: int | None) -> VerifyResult:
    """Read every object of one run, or of all. Raise CommandError if any is damaged."""
    result, checker = VerifyResult(runs=[], problems=[]), ChunkChecker(repository)
    for each in select_runs(repository, number):
        try:
            streams = repository.read_run(each).streams
            problems = checker.find_problems(streams, label=f"run {each}")
            problems += [f"{stream.key}: {_OUTPACED}" for stream in streams if not stream.reached_end]
        except DamageError as error:
            problems = [str(error)]
        if problems and each not in repository.list_runs():
            progress(f"Run {each} was pruned meanwhile")
            continue
        progress(f"Run {each} is damaged:" + "\n  ".join(["", *problems]) if problems else f"Run {each} is intact")
        result["runs"].append(each)
        result["problems"] += [f"run {each}: {problem}" for problem in problems]
    if result["problems"]:
        raise CommandError("the backup is damaged; `natsfleet backup --full` adds an intact run", result=result)
    return result


def prune(repository: Repository, lock: Lock, retention: Retention, *, is_dry_run: bool) -> PruneResult:
    """Remove runs, and then the chunks that no other run has. The newest run always stays."""
    numbers = select_runs(repository, None)
    now = min(datetime.now(UTC), datetime.fromtimestamp(lock.taken_s, UTC))  # One wrong clock must not age the runs.
    for number in retention.remove:
        if select_runs(repository, number) == numbers[-1:]:
            raise CommandError(f"run {number} is the newest, which is never removed; make another run first")
    unused, removed = repository.list_chunks(), []
    keeps_all = retention.last is None and retention.within is None
    for age, number in enumerate(reversed(numbers)):
        is_kept = keeps_all or age < (retention.last or 1)
        if number in retention.remove or not (is_kept or retention.within):
            removed.append(number)
            continue
        try:
            run = repository.read_run(number)
        except DamageError as error:
            raise CommandError(f"{error}, so its chunks are unknown; remove it with --remove {number}") from None
        if is_kept or now - datetime.fromisoformat(run.finished) <= (retention.within or timedelta()):
            for chunk in run.iter_chunks():
                unused.pop(chunk.name, None)
        else:
            removed.append(number)
    if checkpoint := repository.read_checkpoint(after=numbers[-1]):
        for chunk in checkpoint.iter_chunks():
            unused.pop(chunk.name, None)
    result = PruneResult(removed_runs=sorted(removed), freed_bytes=sum(unused.values()))
    runs = f"{'run' if len(removed) == 1 else 'runs'} {', '.join(map(str, sorted(removed)))}" if removed else "no run"
    verb = "Would remove" if is_dry_run else "Removing"
    progress(f"{verb} {runs} and {counted(len(unused), 'unused chunk')} of {format_size(result['freed_bytes'])}")
    if not is_dry_run:
        for number in sorted(removed):
            lock.check()
            repository.delete_run(number)
        with ProgressBar("removed", total=len(unused)) as bar:
            for done, name in enumerate(unused, 1):
                lock.check()
                repository.delete_chunk(name)
                bar.update(done)
    return result
