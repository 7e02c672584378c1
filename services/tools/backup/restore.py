"""Restores a run into staged streams (ADR-0029), and activates them once all are verified.

The marker of a staged stream identifies the restore, so resuming needs no state file.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from typing import Final, Literal, NamedTuple, TypedDict

import msgspec

from services.jetstream_node.schema.metadata_keys import STAGED_KEY
from services.shared.client.errors import CommandError
from services.shared.client.jetstream import ApiError, JetStream, StreamInfo
from services.shared.process.command_line import ProgressBar
from services.shared.wire.go_json.fields import JsonObject
from services.shared.wire.jetstream_errors import ErrorCode
from services.tools.backup.codec import DamageError
from services.tools.backup.deployment import Deployment
from services.tools.backup.manifest import Chunk, Run, Scope, StreamBackup, StreamKey, format_size, printable
from services.tools.backup.planning import list_dead_letter_targets, order_streams
from services.tools.backup.repository import Repository
from services.tools.backup.stream_restore import RestoredStream, restore_consumers, restore_messages
from services.tools.backup.upkeep import ChunkChecker
from services.tools.command import progress
from services.tools.migrate.replica import stage_config
from services.tools.migrate.selection import adapt_config

NAMES_SHOWN_MAX: Final = 10
_VERIFIED: Final = ", verified"
"""Ends the marker of the stream that is activated last, from just before the first activation."""


class RestoreSettings(NamedTuple):
    scope: Scope
    existing: Literal["refuse", "skip", "replace"]
    replicas: int | None
    drop_placement: bool
    with_jwts: bool


class RestoreResult(TypedDict):
    """The output of `--json`. A restore that only had streams left to activate lists none."""

    run: int
    jwts: int
    streams: list[RestoredStream]


class _Plan(NamedTuple):
    streams: list[StreamBackup]
    replaced: list[StreamBackup]


def _list_names(streams: Sequence[StreamBackup]) -> str:
    more = f" and {len(streams) - NAMES_SHOWN_MAX} more" if len(streams) > NAMES_SHOWN_MAX else ""
    return ", ".join(str(stream.key) for stream in streams[:NAMES_SHOWN_MAX]) + more


class Restore:
    """Checks the selection on construction."""

    def __init__(self, deployment: Deployment, repository: Repository, run: Run, settings: RestoreSettings) -> None:
        self._deployment = deployment
        self._repository = repository
        self._run = run
        self._settings = settings
        scope = settings.scope
        chosen = {stream.key: stream for stream in run.streams if scope.has(stream.key)}
        self._streams = [chosen[key] for group in order_streams(list(chosen.values())) for key in group]
        self._accounts = {key.account for key in chosen}
        jwts = {account: jwt for account, jwt in run.jwts.items() if scope.has_account(account)}
        for name in set(scope.accounts) - {stream.account for stream in run.streams} - jwts.keys():
            raise CommandError(f"run {run.number} has no account {printable(name)}")
        for name in set(scope.streams) - {key.stream for key in chosen}:
            raise CommandError(f"run {run.number} has no stream {printable(name)}")
        if not chosen and not jwts:
            raise CommandError(f"run {run.number} is empty; choose another with --run or --time")
        if not deployment.is_system and len(self._accounts) > 1:
            raise CommandError(
                f"run {run.number} has several accounts; choose one with --account, or log in to the system account"
            )
        self._jwts = {
            account: jwt
            for account, jwt in jwts.items()
            if settings.with_jwts and deployment.is_system and (not scope.streams or account in self._accounts)
        }
        self._reachable = self._accounts - (self._jwts.keys() - set(deployment.accounts))
        """The other accounts have no streams yet, and may not exist until their JWTs are restored."""
        identity = msgspec.json.encode([run.finished, sorted(chosen), settings.replicas, settings.drop_placement])
        self._marker = f"restore of run {run.number}, {hashlib.sha256(identity).hexdigest()[:16]}"
        self._existing: dict[StreamKey, StreamInfo] = {}

    def _api(self, stream: StreamBackup) -> JetStream:
        return self._deployment.api(stream.account)

    def _config(self, stream: StreamBackup) -> JsonObject:
        settings = self._settings
        return adapt_config(stream.config, replicas=settings.replicas, drop_placement=settings.drop_placement)

    def _marker_of(self, stream: StreamBackup) -> str:
        return self._existing[stream.key].metadata.get(STAGED_KEY, "") if stream.key in self._existing else ""

    async def run(self, *, is_dry_run: bool) -> RestoreResult:
        """Say what will be restored, and do it."""
        result = RestoreResult(run=self._run.number, jwts=0, streams=[])
        await self._find_existing()
        staged = [stream for stream in self._streams if self._marker_of(stream).startswith(self._marker)]
        if any(self._marker_of(stream).endswith(_VERIFIED) for stream in staged):
            progress(f"An earlier attempt has only {len(staged)} stream(s) left to activate")
            if not is_dry_run:
                await self._activate(staged)
            return result
        streams, replaced = await self._plan(resumed={stream.key for stream in staged})
        if is_dry_run:
            progress("This was a dry run, so nothing has changed.")
            return result
        await self._check_before_deleting(replaced)
        result["jwts"] = await self._push_jwts()
        for stream in replaced:
            progress(f"Deleting {stream.key}")
            await self._api(stream).find(object, f"STREAM.DELETE.{stream.name}", missing=ErrorCode.STREAM_NOT_FOUND)
        for stream in streams:
            await self._stage(stream, "CREATE", marker=self._marker)
        result["streams"] = await self._load(streams)
        for stream in streams:
            await restore_consumers(self._api(stream), stream)
        for stream in streams[-1:]:
            await self._stage(stream, "UPDATE", marker=self._marker + _VERIFIED)
        await self._activate(streams)
        return result

    async def _find_existing(self) -> None:
        for stream in self._streams:
            if info := await self._find(stream.key):
                self._existing[stream.key] = info

    async def _find(self, key: StreamKey) -> StreamInfo | None:
        if key.account not in self._reachable:
            return None
        return await self._deployment.api(key.account).find_stream(key.stream)

    async def _plan(self, *, resumed: set[StreamKey]) -> _Plan:
        others = [stream for stream in self._streams if stream.key in self._existing and stream.key not in resumed]
        policy, run = self._settings.existing, self._run
        if others and policy == "refuse":
            raise CommandError(
                f"these streams exist: {_list_names(others)}. Nothing has changed; add --skip-existing or --replace"
            )
        skipped = {stream.key for stream in others if policy == "skip"}
        streams = [stream for stream in self._streams if stream.key not in skipped]
        await self._check_complete(streams)
        await self._check_subjects(streams)
        target = "" if self._deployment.is_system else f" into account {printable(self._deployment.accounts[0])}"
        size = format_size(sum(chunk.plain_bytes for stream in streams for chunk in stream.chunks))
        progress(
            f"Restoring run {run.number} of {run.finished}{target}: {len(streams)} stream(s) of up to {size}, "
            f"{sum(len(stream.consumers) for stream in streams)} consumer(s) and {len(self._jwts)} JWT(s)"
        )
        if resumed:
            progress(f"  Resuming {len(resumed)} stream(s) of an earlier attempt")
        if run.jwts and self._settings.with_jwts and not self._deployment.is_system:
            progress("  The run's JWTs are left out, because they need a user of the system account")
        for stream in others:
            count = self._existing[stream.key].state.messages
            progress(f"  {stream.key} exists with {count} message(s), and is {'kept' if skipped else 'replaced'}")
        for failure in run.failures:
            progress(f"  warning: the run has no copy, or an earlier one, of {printable(failure)}")
        for stream in (stream for stream in streams if not stream.reached_end):
            progress(f"  warning: publishers outpaced the backup of {stream.key}, so overwritten keys may be missing")
        return _Plan(streams, replaced=[] if skipped else others)

    async def _check_complete(self, streams: list[StreamBackup]) -> None:
        sizes, keys = self._repository.list_chunks(), {stream.key for stream in self._streams}
        for stream in streams:
            for chunk in (chunk for chunk in stream.chunks if sizes.get(chunk.name) != chunk.stored_bytes):
                raise DamageError(f"{chunk.name} of {stream.key} is missing or truncated; choose another run or stream")
            for target in list_dead_letter_targets(stream) - keys:
                if not await self._find(target):
                    raise CommandError(
                        f"{stream.key} sends dead letters to {target}; restore or create that stream too"
                    )

    async def _check_subjects(self, streams: list[StreamBackup]) -> None:
        keys = {stream.key for stream in streams}
        for stream in (stream for stream in streams if stream.account in self._reachable):
            for subject in stream.config.get("subjects") or ():
                for name in await self._api(stream).names("STREAM.NAMES", subject=subject):
                    if (other := StreamKey(stream.account, name)) not in keys:
                        raise CommandError(f"the subjects of {stream.key} overlap with those of the existing {other}")

    async def _check_before_deleting(self, replaced: list[StreamBackup]) -> None:
        """Check that the backup is intact. The server validates a configuration before it finds its name in use."""
        if problems := ChunkChecker(self._repository).find_problems(replaced, label="checked"):
            raise DamageError(f"{problems[0]}. Nothing has changed")
        for stream in replaced:
            try:
                await self._stage(stream, "CREATE", marker=self._marker)
            except ApiError as error:
                if error.err_code != ErrorCode.STREAM_NAME_IN_USE:
                    raise

    async def _push_jwts(self) -> int:
        count = 0
        for account, jwt in self._jwts.items():
            if await self._deployment.push_jwt(account, jwt):
                count += 1
            else:
                progress(f"  The resolver keeps its newer JWT of {printable(account)}")
        return count

    async def _stage(self, stream: StreamBackup, verb: Literal["CREATE", "UPDATE"], *, marker: str) -> None:
        if verb == "CREATE" and self._marker_of(stream) == marker:
            return
        try:
            await self._api(stream).call(f"STREAM.{verb}.{stream.name}", stage_config(self._config(stream), marker))
        except ApiError as error:
            is_placement = error.err_code in (ErrorCode.REPLICAS_NEED_CLUSTER, ErrorCode.NO_SUITABLE_PEERS)
            hint = "; --replicas and --drop-placement change where it goes" * is_placement
            raise ApiError(f"{stream.key}: {error}{hint}", error.err_code) from None

    async def _load(self, streams: list[StreamBackup]) -> list[RestoredStream]:
        restored, done_bytes = [], 0

        def on_loaded(chunk: Chunk) -> None:
            nonlocal done_bytes
            done_bytes += chunk.plain_bytes
            bar.update(done_bytes)

        total_bytes = sum(chunk.plain_bytes for stream in streams for chunk in stream.chunks)
        for number, stream in enumerate(streams, 1):
            with ProgressBar("restored", total=total_bytes) as bar:
                try:
                    each = await restore_messages(self._api(stream), self._repository, stream, on_loaded=on_loaded)
                except (ApiError, DamageError) as error:
                    raise CommandError(f"{stream.key}: {error}. No stream is active yet") from None
            expired = f"; {each['expired']} have expired" if each["expired"] else ""
            equal = f"{each['messages']} message(s) equal, sha256 {each['sha256']}{expired}"
            progress(f"  [{number}/{len(streams)}] {stream.key}: {equal}")
            restored.append(each)
        return restored

    async def _activate(self, streams: list[StreamBackup]) -> None:
        for stream in streams:
            await self._api(stream).call(f"STREAM.UPDATE.{stream.name}", self._config(stream))
            progress(f"  {stream.key} is active")
        progress(f"Restored and verified {len(streams)} stream(s).")
