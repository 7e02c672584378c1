"""The steps that move one account to natsfleet. Each can be repeated after an interruption."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

import msgspec

from natsfleet.shared.backup.plans import PlannedStream, PlanRequest, StreamPlan
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.jetstream import JetStream
from natsfleet.shared.config.options.jetstream import JetStreamLimits
from natsfleet.shared.net.jetstream import StreamInfo, StreamState
from natsfleet.shared.wire.jetstream_values import CONSUMER_KEYS, STAGED_KEY, STREAM_KEYS, find_unknown_keys
from natsfleet.shared.wire.plurals import counted
from natsfleet.shared.wire.quote import quote
from natsfleet.tools.command import progress
from natsfleet.tools.migrate import freeze
from natsfleet.tools.migrate.history import copy_capture
from natsfleet.tools.migrate.journal import Journal, StreamRecord
from natsfleet.tools.migrate.mqtt_queues import check_mqtt_queues
from natsfleet.tools.migrate.replica import copy_consumers, copy_messages, fetch_consumer_states
from natsfleet.tools.migrate.selection import Settings, list_session_streams, select_streams
from natsfleet.tools.migrate.verify import Verdict, verify
from natsfleet.tools.staging import create_staged, plan_streams, set_positions

SETTLE_ATTEMPTS: Final = 20


def _warn_about_settings(name: str, record: StreamRecord) -> None:
    owners = {f"stream {name}": find_unknown_keys(record.config.get("metadata") or (), known=STREAM_KEYS)}
    for consumer, config in record.consumers.items():
        owners[f"consumer {name} > {consumer}"] = find_unknown_keys(config.get("metadata") or (), known=CONSUMER_KEYS)
    for owner, keys in owners.items():
        for key in keys:
            progress(f"warning: the metadata key {quote(key)} of {owner} is copied, but has no effect")
    if record.config["max_consumers"] <= 0 and len(record.consumers) >= JetStreamLimits().default_max_consumers:
        progress(
            f"warning: all {len(record.consumers)} consumers of {name} are copied, but further ones need a higher "
            "default_max_consumers on the target, or max_consumers on the stream"
        )


class Migration:
    """Moves the streams of one account. It is a `cutover.Move`."""

    def __init__(
        self, source: JetStream, target: JetStream, journal: Journal, settings: Settings, *, with_history: bool
    ) -> None:
        self._with_history = with_history
        self.source = source
        self._target = target
        self._journal = journal
        self._settings = settings
        self._moved_earlier: set[str] = set()

    @property
    def is_copying(self) -> bool:
        """Whether the cut-over has yet to begin."""
        return self._journal.phase == "copying"

    @property
    def is_active(self) -> bool:
        """Whether the target serves all streams."""
        return self._journal.phase == "active"

    @property
    def streams(self) -> Mapping[str, StreamRecord]:
        """The streams of this migration."""
        return self._journal.streams

    @property
    def pending(self) -> Mapping[str, StreamRecord]:
        return self._journal.streams if self._journal.phase in ("copying", "frozen") else {}

    async def prepare(self) -> None:
        """Find out how far an earlier run got, from the state file or else from the source's markers."""
        if not self.is_copying:
            return await self._check_same_migration()
        streams = await select_streams(self.source, self._settings.streams)
        markers = {stream.name: marker for stream in streams if (marker := freeze.read_marker(stream))}
        if len(verified := {name for name, marker in markers.items() if marker.is_verified}) < len(streams):
            self._moved_earlier = verified
        records, may_be_serving = {}, False
        for stream in streams:
            if stream.name in markers.keys() - self._moved_earlier:
                marker, record = markers[stream.name], await freeze.read_original(self.source, stream)
                records[stream.name] = record
                if marker.at_cutover is not None:
                    record.at_cutover, copy = marker.at_cutover, await self._target.find_stream(stream.name)
                    if copy is None or copy.created != marker.copy_created:
                        raise CommandError(
                            f"stream {stream.name} was moved to {marker.target}, but the target does not have that "
                            "copy; check --to and its account"
                        )
                    may_be_serving |= STAGED_KEY not in copy.metadata
        if records:
            progress("Continuing a migration whose state file is missing")
            self._journal.streams = records
            self._journal.phase = "activating" if may_be_serving else "frozen"
            if not may_be_serving:
                await self.unfreeze()  # the earlier run may have marked only some of its streams

    async def _check_same_migration(self) -> None:
        """Check that the journal matches the source's streams. The URLs alone do not identify the account."""
        streams = self._journal.streams
        infos = [await self.source.find_stream(name) for name in streams]
        is_same_account = any(item and item.created == streams[item.name].created for item in infos)
        if not is_same_account or not set(self._settings.streams) <= streams.keys():
            raise CommandError(
                f"{self._settings.state_file} belongs to other streams or another account; use another --state"
            )

    def check_can_abort(self) -> None:
        """Raise CommandError once the target may have accepted writes."""
        if self._journal.phase not in ("copying", "frozen"):
            raise CommandError(
                "too late to abort: the target may have accepted writes. Run without --abort to finish; "
                "--back then returns to the source"
            )

    async def abort(self) -> None:
        """Resume the source and delete the staged streams."""
        if self._journal.phase == "frozen":
            await self.unfreeze()
        created = {stream.name: stream.created for stream in await select_streams(self.source, self._settings.streams)}
        for name, time in (created | {name: record.created for name, record in self.streams.items()}).items():
            await self._discard(name, created=time)
        self._settings.state_file.unlink(missing_ok=True)

    def _save(self) -> None:
        self._journal.save(self._settings.state_file)

    # Copying.

    async def plan(self) -> None:
        """Read the source's streams, and check that the target can take them. This changes neither side."""
        streams = await select_streams(self.source, self._settings.streams)
        records = {}
        for stream in (stream for stream in streams if stream.name not in self._moved_earlier):
            records[stream.name] = await freeze.read_original(self.source, stream)
            if (staged := await self._target.find_stream(stream.name)) is None:
                continue
            if staged.created == stream.created:
                raise CommandError("--from and --to name the same account of the same JetStream")
            if staged.metadata.get(STAGED_KEY) != stream.created:
                raise CommandError(
                    f"the target has another stream named {stream.name}; delete it, or choose streams with --stream"
                )
        for name, record in self.streams.items():
            if name not in records:
                await self._discard(name, created=record.created)
        self._journal.streams = records

    async def stage(self, *, check_consumers: bool) -> None:
        """Create the staged streams, so that the target rejects unsupported settings before the source is modified."""
        self._save()
        if new := [name for name in self.streams if await self._target.find_stream(name) is None]:
            for name, plan in zip(new, await self._plan_streams(new), strict=True):
                config = self._settings.adapt(self.streams[name].config)
                await create_staged(self._target, config, plan.staging, marker=self.streams[name].created)
        for name, record in self.streams.items() if check_consumers else ():
            await copy_consumers(self._target, name, record.consumers)
            _warn_about_settings(name, record)

    async def _plan_streams(self, names: Sequence[str]) -> list[StreamPlan]:
        """Raise CommandError with every stream that the target would refuse, or has no room for."""
        streams = [
            PlannedStream(
                msgspec.json.encode(self._settings.adapt(self.streams[name].config)),
                (await self.source.stream(name)).state.bytes,
            )
            for name in names
        ]
        plans = (await plan_streams(self._target, PlanRequest(streams))).streams
        if refused := [
            f"{name}: {plan.error.description}" for name, plan in zip(names, plans, strict=True) if plan.error
        ]:
            raise CommandError(f"the target cannot take {counted(len(refused), 'stream')}: {'; '.join(refused)}")
        return plans

    async def copy(self, *, is_first: bool) -> None:
        """Copy what the target lacks."""
        for number, name in enumerate(self.streams, 1):
            loaded = await copy_messages(self.source, self._target, stream := await self.source.stream(name))
            if is_first:
                size = f"{loaded.messages} messages, {stream.state.bytes >> 20} MiB"
                progress(f"  [{number}/{len(self.streams)}] {name}: {size}")

    async def _discard(self, name: str, *, created: str) -> None:
        staged = await self._target.find_stream(name)
        if staged is not None and staged.metadata.get(STAGED_KEY) == created:
            await self._target.call(f"STREAM.DELETE.{name}")
            progress(f"Deleted the unfinished copy of {name}")

    # Verification.

    async def verify(self) -> list[Verdict]:
        """Compare each stream with its copy, and note on the source which are equal."""
        if not self._settings.streams:
            names = await self.source.names("STREAM.NAMES")
            if sessions := list_session_streams(names):
                progress(f"MQTT sessions do not migrate, so these streams stay behind: {', '.join(sessions)}")
            if others := set(names) - self.streams.keys() - set(sessions) - self._moved_earlier:
                progress(
                    f"warning: not part of this migration: {', '.join(sorted(others))}; move them with another --state"
                )
        verdicts = []
        for name, record in self.streams.items():
            verdicts.append(verdict := await verify(self.source, self._target, name, record.at_cutover))
            if not verdict["problem"]:
                await self._record_cutover(name, record, is_verified=True)
        return verdicts

    # The cut-over.

    async def check_left_behind(self, *, ack_wait_s: float) -> None:
        if self.is_copying:
            await check_mqtt_queues(self.source, self._settings, is_return=False, ack_wait_s=ack_wait_s)

    async def pause(self) -> None:
        self._journal.phase = "frozen"
        self._save()
        await freeze.pause_consumers(self.source, self.streams, target=self._journal.target)

    async def unfreeze(self) -> None:
        await freeze.resume(self.source, self.streams)
        self._journal.phase = "copying"
        self._save()

    async def commit(self) -> None:
        for name, record in self.streams.items():
            await self._record_cutover(name, record)
        self._journal.phase = "activating"
        self._save()

    async def _record_cutover(self, name: str, record: StreamRecord, *, is_verified: bool = False) -> None:
        copy = await self._target.stream(name)
        await freeze.record_cutover(
            self.source, record, target=self._journal.target, copy=copy, is_verified=is_verified
        )

    async def activate(self) -> None:
        for name, record in self.streams.items():
            if STAGED_KEY in (await self._target.stream(name)).metadata:
                config = self._settings.adapt(record.config)
                active = await self._target.read(StreamInfo, f"STREAM.UPDATE.{name}", config)
                if (dropped := record.at_cutover.messages - active.state.messages) > 0 and not active.changes_by_itself:
                    progress(
                        f"  warning: retention removed {counted(dropped, 'message')} of {name} that the source still has"
                    )
        self._journal.phase = "active"
        self._save()

    async def finish(self) -> None:
        for name, record in self.streams.items():
            copy = await self._target.stream(name)
            if copy.metadata.get(STAGED_KEY) != record.created:
                raise CommandError(f"stream {name} on the target is not the unfinished copy of this migration")
            await self.finish_stream(name, record)

    async def finish_stream(self, name: str, record: StreamRecord) -> None:
        """Do the final sync of a stream. Consumer positions are read first, so that none is ahead of the messages."""
        source, target = self.source, self._target
        consumers = await source.consumers(name)
        states = await fetch_consumer_states(source, await source.stream(name), consumers)
        record.at_cutover = await self._settle(name)
        if self._with_history:
            record.at_cutover = await copy_capture(source, target, name, loaded=record.at_cutover)
        if (
            0 < record.config["max_bytes"] < (size := (await target.stream(name)).state.bytes)
            and record.config["storage"] == "memory"
        ):
            raise CommandError(f"replicated memory stream {name} takes {size} bytes on the target; raise its max_bytes")
        await copy_consumers(
            target, name, {item.name: record.consumers.get(item.name, item.config) for item in consumers}
        )
        await set_positions(target, name, states)

    async def _settle(self, name: str) -> StreamState:
        """Copy until both sides match. Publishes already queued on the source may still arrive."""
        stream = await self.source.stream(name)
        for _ in range(SETTLE_ATTEMPTS):
            loaded = await copy_messages(self.source, self._target, stream)
            stream = await self.source.stream(name)
            has_all = loaded.last_seq == stream.state.last_seq or stream.has_origin
            if has_all and (loaded.messages == stream.state.messages or stream.changes_by_itself):
                return loaded
        raise CommandError(
            f"stream {name} did not converge: {stream.state.messages} messages up to {stream.state.last_seq} on the source, "
            f"{loaded.messages} up to {loaded.last_seq} on the target"
        )
