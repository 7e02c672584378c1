"""The steps that return one account to nats-server after a cut-over, with what was written since.

Each frozen original is replaced by a restore of its frozen copy. The markers on both sides are the only state.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import IO, Final, NamedTuple

import msgspec

from natsfleet.shared.backup.reader import rewrite_messages
from natsfleet.shared.backup.spool import open_spool
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.jetstream import READER_PREFIX, JetStream
from natsfleet.shared.engine.native import drop_origin_identities
from natsfleet.shared.net.jetstream import StreamInfo
from natsfleet.shared.process.command_line import ProgressBar
from natsfleet.shared.wire.go_json.fields import JsonObject
from natsfleet.shared.wire.jetstream_values import STAGED_KEY
from natsfleet.tools.command import progress
from natsfleet.tools.migrate import freeze
from natsfleet.tools.migrate.download import CHUNK_BYTES, CHUNK_TIMEOUT_S, save_snapshot
from natsfleet.tools.migrate.journal import StreamRecord
from natsfleet.tools.migrate.mqtt_queues import check_mqtt_queues
from natsfleet.tools.migrate.selection import Settings, select_streams
from natsfleet.tools.migrate.verify import Verdict, verify
from natsfleet.tools.tasks import compute

RESTORE_END_S: Final = 3600.0
"""The server answers the last chunk of a restore only when it has stored the whole stream."""


class _RestoreResponse(msgspec.Struct, frozen=True):
    deliver_subject: str


class _Snapshot(NamedTuple):
    stream: StreamInfo
    file: IO[bytes]


class WayBack:
    """Moves the streams of one account from `natsfleet` to the `original` server. It is a `cutover.Move`."""

    def __init__(self, *, original: JetStream, natsfleet: JetStream, settings: Settings) -> None:
        self.source = natsfleet
        self.pending: Mapping[str, StreamRecord] = {}
        self.verdicts: list[Verdict] = []
        self._original = original
        self._settings = settings
        self._has_begun = False
        self._names: list[str] = []
        self._layouts: dict[str, JsonObject] = {}
        self._early_snapshots: dict[str, _Snapshot] = {}

    async def prepare(self) -> None:
        """Check that each stream to be replaced is a verified original of this very copy. This changes neither side."""
        if not self._original.has_archives:
            raise CommandError(
                "the way back needs nats-server 2.15 or newer; upgrade it in place, which keeps its frozen streams"
            )
        pending, has_original = {}, False
        for stream in await select_streams(self.source, self._settings.streams, is_return=True):
            name, own = stream.name, freeze.read_marker(stream)
            if STAGED_KEY in stream.metadata:
                raise CommandError(f"the migration of {name} is not finished; finish it, or undo it with --abort")
            original = await self._original.find_stream(name)
            if original is not None and original.created == stream.created:
                raise CommandError("--from and --to name the same account of the same JetStream")
            self._names.append(name)
            self._has_begun |= own is not None
            has_original |= original is not None or own is not None
            if own is not None and own.at_cutover is not None:
                if original is None or original.created != own.copy_created:
                    raise CommandError(
                        f"stream {name} was returned to {own.target}, but --from does not have that copy"
                    )
                continue
            if original is not None:
                _check_replaceable(original, copy=stream)
            pending[name] = await freeze.read_original(self.source, stream)
            self._layouts[name] = self._choose_layout(stream, original)
        if self._names and not has_original and not self._settings.streams:
            raise CommandError("none of the streams came from --from; check its account, or name them with --stream")
        self.pending = pending

    def _choose_layout(self, stream: StreamInfo, original: StreamInfo | None) -> JsonObject:
        """An original keeps its layout. The options are those of the way there, and may not fit its server."""
        if original is not None:
            return {"num_replicas": original.config["num_replicas"], "placement": original.config.get("placement")}
        own = {"num_replicas": stream.config["num_replicas"], "placement": stream.config.get("placement")}
        layout: JsonObject = {"placement": None}
        layout |= self._settings.adapt(own)
        if not self._original.client.info.cluster:
            layout["num_replicas"] = 1
        return layout

    def check_can_abort(self) -> None:
        """Raise CommandError once the original server may have accepted writes."""
        if len(self.pending) < len(self._names):
            raise CommandError("too late to abort: nats-server may have accepted writes. Run without --abort to finish")

    async def check_left_behind(self, *, ack_wait_s: float) -> None:
        if not self._has_begun:
            await check_mqtt_queues(self.source, self._settings, is_return=True, ack_wait_s=ack_wait_s)

    async def pause(self) -> None:
        await freeze.pause_consumers(self.source, self.pending, target=str(self._original.client.servers))

    async def unfreeze(self) -> None:
        await freeze.resume(self.source, self.pending)

    async def save_early(self, name: str) -> None:
        """Take the snapshot of a stream now, and keep it for `finish`."""
        self._early_snapshots[name] = await self._save(name)

    async def finish(self) -> None:
        # All originals go first, or one that sources from a restored work queue would take its messages.
        for name in reversed(list(self.pending)):
            if await self._original.find_stream(name) is not None:
                await self._original.call(f"STREAM.DELETE.{name}")
        for name, record in self.pending.items():
            await self._transfer(name, record)
        progress("Verifying")
        for name, record in self.pending.items():
            verdict = await verify(self.source, self._original, name, record.at_cutover, is_return=True)
            self.verdicts.append(verdict)
            if verdict["problem"]:
                raise CommandError(f"verification failed for {name}")

    async def _save(self, name: str) -> _Snapshot:
        for reader in await self.source.names(f"CONSUMER.NAMES.{name}"):
            if reader.startswith(READER_PREFIX):  # left by a run that was killed while it verified
                await self.source.delete_consumer(name, reader)
        stream = await self.source.stream(name)
        file = open_spool()
        self.pending[name].at_cutover = (await save_snapshot(self.source, stream, file, consumers=True)).state
        return _Snapshot(stream, file)

    async def _transfer(self, name: str, record: StreamRecord) -> None:
        if name in self._early_snapshots:
            stream, saved = self._early_snapshots.pop(name)
        else:
            stream, saved = await self._save(name)
        with saved, open_spool() as rewritten:
            file = saved
            if stream.config.get("sources"):
                # nats-server identifies an origin by its creation time, which a restore renews. With the old identity
                # it would take the origin for a new one, and store its messages a second time.
                await compute(rewrite_messages, saved, file := rewritten, drop_origin_identities)
            # The restored stream is frozen too, and a later attempt may replace it like the original.
            target = str(self.source.client.servers)
            marker = freeze.build_cutover_marker(record, target=target, copy=stream, is_verified=True)
            request = {"config": freeze.with_marker(stream, marker) | self._layouts[name], "state": record.at_cutover}
            await self._upload(
                name, await self._original.read(_RestoreResponse, f"STREAM.RESTORE.{name}", request), file
            )
        for consumer in await self._original.consumers(name, of_sources=True):
            await self._original.delete_consumer(name, consumer.name)

    async def _upload(self, name: str, restore: _RestoreResponse, file: IO[bytes]) -> None:
        with ProgressBar(f"{name}, written", total=file.tell()) as bar:
            file.seek(0)
            while chunk := file.read(min(CHUNK_BYTES, self._original.client.info.max_payload)):
                await self._original.request(restore.deliver_subject, chunk, timeout_s=CHUNK_TIMEOUT_S)
                bar.update(file.tell())
        await self._original.request(restore.deliver_subject, b"", timeout_s=RESTORE_END_S)

    async def commit(self) -> None:
        for name, record in self.pending.items():
            copy = await self._original.stream(name)
            await freeze.record_cutover(self.source, record, target=str(self._original.client.servers), copy=copy)

    async def activate(self) -> None:
        for name in self._names:
            if freeze.read_marker(stream := await self._original.stream(name)) is not None:
                await freeze.resume(self._original, {name: await freeze.read_original(self._original, stream)})
        self._settings.state_file.unlink(missing_ok=True)


def _check_replaceable(original: StreamInfo, *, copy: StreamInfo) -> None:
    if (marker := freeze.read_marker(original)) is None or marker.copy_created != copy.created:
        raise CommandError(
            f"stream {copy.name} on --to is not the migrated copy of the one on --from, which would be replaced; "
            "check both accounts, or choose streams with --stream"
        )
    if not marker.is_verified:
        raise CommandError(
            f"the migration of {copy.name} was never verified, so its original may hold messages that the copy lacks; "
            "run again without --back, or back up and delete the original"
        )
