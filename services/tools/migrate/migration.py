"""The phases of a migration. Each can be repeated after an interruption."""

from __future__ import annotations

import math
import time
from pathlib import Path
from typing import Final, NamedTuple

from services.jetstream_node.api.import_handler import ImportBatch
from services.jetstream_node.schema.fields import JsonObject
from services.jetstream_node.schema.metadata_keys import CONSUMER_KEYS, STAGED_KEY, STREAM_KEYS, find_unknown_keys
from services.shared.wire.jetstream_errors import ErrorCode
from services.shared.wire.quote import quote
from services.tools.command import CommandError, progress
from services.tools.migrate import freeze
from services.tools.migrate.api import JetStream, StreamInfo, StreamState
from services.tools.migrate.journal import Journal, StreamRecord
from services.tools.migrate.replica import copy_consumers, copy_messages, fetch_consumer_states
from services.tools.migrate.verify import verify

CAUGHT_UP_S: Final = 1.0
"""Catch-up ends when a round takes less than this, or is not clearly faster than the previous one."""
CONVERGENCE_RATIO: Final = 0.8
SETTLE_ATTEMPTS: Final = 20


class Settings(NamedTuple):
    """Command-line settings. An empty `streams` selects all streams."""

    state_file: Path
    streams: list[str]
    replicas: int | None
    drop_placement: bool
    ack_wait_s: float


def _report_unknown_keys(name: str, record: StreamRecord) -> None:
    owners = {f"stream {name}": find_unknown_keys(record.config.get("metadata") or (), known=STREAM_KEYS)}
    for consumer, config in record.consumers.items():
        owners[f"consumer {name} > {consumer}"] = find_unknown_keys(config.get("metadata") or (), known=CONSUMER_KEYS)
    for owner, keys in owners.items():
        for key in keys:
            progress(f"warning: the metadata key {quote(key)} of {owner} is copied, but has no effect")


class Migration:
    """Moves the streams of one account."""

    def __init__(self, source: JetStream, target: JetStream, journal: Journal, settings: Settings) -> None:
        self._source = source
        self._target = target
        self._journal = journal
        self._settings = settings

    async def run(self, *, copy_only: bool) -> None:
        """Run the migration, resuming from the phase recorded in the journal."""
        journal = self._journal
        if journal.phase == "copying":
            await self._copy()
            if copy_only:
                return progress("The target is caught up. Run again without --copy-only to cut over.")
        elif copy_only:
            raise CommandError("the cut-over has begun; run again without --copy-only")
        else:
            await self._check_same_migration()
        if journal.phase != "active":
            await self._cut_over()
        await self._report_skipped()
        progress("Verifying")
        source, target = self._source, self._target
        failed = [
            name for name, item in journal.streams.items() if not await verify(source, target, name, item.at_cutover)
        ]
        if failed:
            raise CommandError(f"verification failed for {', '.join(failed)}; the source still has its messages")
        progress(f"Migrated and verified {len(journal.streams)} stream(s).")

    async def abort(self) -> None:
        """Resume the source and delete the staged streams."""
        if not self._settings.state_file.exists():
            raise CommandError(f"there is no migration to abort in {self._settings.state_file}")
        if self._journal.phase not in ("copying", "frozen"):
            raise CommandError("too late to abort: the target may have accepted writes. Run without --abort to finish")
        if self._journal.phase == "frozen":
            await self._check_same_migration()
            await self._unfreeze()
        for name in list(self._journal.streams):
            await self._discard(name)
        self._settings.state_file.unlink()
        progress("Aborted. The source is serving clients again.")

    def _save(self) -> None:
        self._journal.save(self._settings.state_file)

    async def _check_same_migration(self) -> None:
        """Check that the journal matches the source's streams. The URLs alone do not identify the account."""
        streams = self._journal.streams
        infos = [
            await self._source.find(StreamInfo, f"STREAM.INFO.{name}", missing=ErrorCode.STREAM_NOT_FOUND)
            for name in streams
        ]
        is_same_account = any(item and item.created == streams[item.name].created for item in infos)
        if not is_same_account or not set(self._settings.streams) <= streams.keys():
            raise CommandError(
                f"{self._settings.state_file} belongs to other streams or another account; use another --state"
            )

    async def _report_skipped(self) -> None:
        streams = self._journal.streams
        if not self._settings.streams and (others := set(await self._source.names("STREAM.NAMES")) - streams.keys()):
            progress(
                f"warning: not part of this migration: {', '.join(sorted(others))}; move them with another --state"
            )

    async def _copy(self) -> None:
        await self._stage(check_consumers=True)
        count = len(self._journal.streams)
        progress(f"Copying {count} stream(s)")
        for number, name in enumerate(self._journal.streams, 1):
            stream = await self._source.stream(name)
            loaded = await copy_messages(self._source, self._target, stream)
            progress(f"  [{number}/{count}] {name}: {loaded.messages} messages, {stream.state.bytes >> 20} MiB")
        previous_s = math.inf
        while True:
            start_s = time.monotonic()
            await self._stage(check_consumers=False)
            for name in self._journal.streams:
                await copy_messages(self._source, self._target, await self._source.stream(name))
            round_s = time.monotonic() - start_s
            progress(f"Catching up took {round_s:.1f} s")
            if round_s < CAUGHT_UP_S or round_s > CONVERGENCE_RATIO * previous_s:
                return
            previous_s = round_s

    async def _stage(self, *, check_consumers: bool) -> None:
        """Create the staged streams, so that the target rejects unsupported settings before the source is modified."""
        source, target = self._source, self._target
        streams = [await source.stream(name) for name in self._settings.streams or await source.names("STREAM.NAMES")]
        if not streams:
            raise CommandError("the source account has no streams")
        for name in self._journal.streams.keys() - {stream.name for stream in streams}:
            await self._discard(name)
        # Copy origins first: a message that leaves a work queue meanwhile is then found in the sourcing stream.
        streams.sort(key=lambda stream: stream.has_origin)
        self._journal.streams = {stream.name: StreamRecord(stream.created, stream.config) for stream in streams}
        self._save()
        for stream in streams:
            name, staged = stream.name, await self._find_on_target(stream.name)
            if freeze.FROZEN_PREFIX + name in stream.config.get("subjects", ()):
                raise CommandError(
                    f"stream {name} was frozen by another migration; resume that one with its state file"
                )
            if staged is None:
                config = self._target_config(stream.config) | {"sealed": False}
                config["metadata"] = config.get("metadata", {}) | {STAGED_KEY: stream.created}
                await target.call(f"STREAM.CREATE.{name}", config)
            elif staged.config["metadata"].get(STAGED_KEY) != stream.created:
                raise CommandError(
                    f"the target has another stream named {name}; delete it, or choose streams with --stream"
                )
            record = self._journal.streams[name]
            record.consumers = {item.name: item.config for item in await source.consumers(name)}
            if check_consumers:
                await copy_consumers(target, name, record.consumers)
                _report_unknown_keys(name, record)

    def _target_config(self, config: JsonObject) -> JsonObject:
        filtered = {
            key: value for key, value in config.items() if key != "placement" or not self._settings.drop_placement
        }
        return filtered | {"num_replicas": self._settings.replicas or config["num_replicas"]}

    async def _find_on_target(self, name: str) -> StreamInfo | None:
        return await self._target.find(StreamInfo, f"STREAM.INFO.{name}", missing=ErrorCode.STREAM_NOT_FOUND)

    async def _discard(self, name: str) -> None:
        record, staged = self._journal.streams.pop(name), await self._find_on_target(name)
        if staged is not None and staged.config["metadata"].get(STAGED_KEY) == record.created:
            await self._target.call(f"STREAM.DELETE.{name}")
            progress(f"Deleted the unfinished copy of {name}")

    async def _cut_over(self) -> None:
        journal, start_s = self._journal, time.monotonic()
        if journal.phase != "activating":
            journal.phase = "frozen"
            self._save()
            try:
                progress("Cut-over: pausing consumers on the source")
                await freeze.pause_consumers(self._source, journal.streams, ack_wait_s=self._settings.ack_wait_s)
                progress("Cut-over: stopping publishes on the source")
                start_s = time.monotonic()
                await freeze.stop_publishes(self._source, journal.streams)
                for name, record in journal.streams.items():
                    await self._finish(name, record)
            except BaseException as error:
                progress(f"The cut-over failed ({str(error) or 'interrupted'}); resuming the source")
                await self._unfreeze()
                raise
            journal.phase = "activating"
            self._save()
        for name, record in journal.streams.items():
            if STAGED_KEY in (await self._target.stream(name)).config.get("metadata", ()):
                active = await self._target.read(
                    StreamInfo, f"STREAM.UPDATE.{name}", self._target_config(record.config)
                )
                if (dropped := record.at_cutover.messages - active.state.messages) > 0 and not active.changes_by_itself:
                    progress(f"  warning: retention removed {dropped} message(s) of {name} that the source still has")
        journal.phase = "active"
        self._save()
        progress(
            f"The target is live; publishing was paused for {time.monotonic() - start_s:.1f} s. Point clients at it now."
        )

    async def _unfreeze(self) -> None:
        await freeze.resume(self._source, self._journal.streams)
        self._journal.phase = "copying"
        self._save()

    async def _finish(self, name: str, record: StreamRecord) -> None:
        """Do the final sync of a stream. Consumer positions are read first, so that none is ahead of the messages."""
        source, target = self._source, self._target
        consumers = await source.consumers(name)
        states = await fetch_consumer_states(source, await source.stream(name), consumers)
        record.at_cutover = await self._settle(name)
        if (
            0 < record.config["max_bytes"] < (size := (await target.stream(name)).state.bytes)
            and record.config["storage"] == "memory"
        ):
            raise CommandError(f"replicated memory stream {name} takes {size} bytes on the target; raise its max_bytes")
        await copy_consumers(
            target, name, {item.name: record.consumers.get(item.name, item.config) for item in consumers}
        )
        await target.load(name, ImportBatch(consumers=states))

    async def _settle(self, name: str) -> StreamState:
        """Copy until both sides match. Publishes already queued on the source may still arrive."""
        stream = await self._source.stream(name)
        for _ in range(SETTLE_ATTEMPTS):
            loaded = await copy_messages(self._source, self._target, stream)
            stream = await self._source.stream(name)
            has_all = loaded.last_seq == stream.state.last_seq or stream.has_origin
            if has_all and (loaded.messages == stream.state.messages or stream.changes_by_itself):
                return loaded
        raise CommandError(
            f"stream {name} did not converge: {stream.state.messages} messages up to {stream.state.last_seq} on the source, "
            f"{loaded.messages} up to {loaded.last_seq} on the target"
        )
