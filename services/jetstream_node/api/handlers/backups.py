"""Handlers for `ACCOUNT.BACKUP`, `STREAM.SNAPSHOT` and `STREAM.RESTORE`."""

from __future__ import annotations

from contextlib import suppress
from typing import IO

import msgspec
from msgspec.structs import replace

from natsfleet.jetstream_node.api.handlers import bodies
from natsfleet.jetstream_node.api.handlers.confined_restores import check_restored_consumer, check_restored_letters
from natsfleet.jetstream_node.api.handlers.read_scope import ReadScope
from natsfleet.jetstream_node.api.handlers.request import Request, parse_client
from natsfleet.jetstream_node.api.handlers.responses import Failure, RestoreStarted, SnapshotStarted, encode_typed
from natsfleet.jetstream_node.api.meta_leader.account_purge import AccountPurger
from natsfleet.jetstream_node.api.meta_leader.assignments import StreamAssigner
from natsfleet.jetstream_node.backup.aborted_restores import RestoreNotice, build_abort_error
from natsfleet.jetstream_node.backup.captures import Capture, take_capture
from natsfleet.jetstream_node.backup.consumers import (
    HistoryStep,
    LettersStep,
    SupplementsStep,
    decode_configs,
    plan_restore,
)
from natsfleet.jetstream_node.backup.letters import check_letters
from natsfleet.jetstream_node.backup.transfer import BackupTransfers, describe_state
from natsfleet.jetstream_node.meta.entries import RecordBackup
from natsfleet.jetstream_node.rpc import messages
from natsfleet.jetstream_node.rpc.peer_rpc import PeerRpc
from natsfleet.jetstream_node.schema.config import ConsumerConfig, StreamConfig
from natsfleet.jetstream_node.schema.decoding import decode, decode_optional, is_empty
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.storage.meta_store import MetaStore
from natsfleet.jetstream_node.storage.worker_client import WorkerClient
from natsfleet.jetstream_node.streams import validation
from natsfleet.jetstream_node.streams.capacity import Capacity
from natsfleet.jetstream_node.streams.registry import Account, Stream
from natsfleet.jetstream_node.streams.settings import NodeSettings
from natsfleet.jetstream_node.streams.subjects import is_reserved_destination, is_too_long
from natsfleet.shared.backup.archive import HISTORY_FORMAT_MIN, read_entry
from natsfleet.shared.backup.letters import (
    LETTERS_FORMAT_MIN,
    SUPPLEMENTS_FORMAT_MIN,
    WITHOUT_LETTERS,
    split_letters,
    split_supplements,
)
from natsfleet.shared.backup.requests import BackupAccounts
from natsfleet.shared.engine.queries import LetterBackup
from natsfleet.shared.process.batches import for_each_batch
from natsfleet.shared.subjects.tokens import has_wildcard, is_valid_subject
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.lines import is_line_text
from natsfleet.shared.wire.times import SECOND_NS


class BackupHandlers:
    """Validates backup requests and starts their transfers."""

    def __init__(
        self,
        store: WorkerClient,
        assigner: StreamAssigner,
        purger: AccountPurger,
        rpc: PeerRpc,
        backups: BackupTransfers,
        capacity: Capacity,
        settings: NodeSettings,
        meta: MetaStore,
        log: Logger,
    ) -> None:
        self._store = store
        self._assigner = assigner
        self._purger = purger
        self._rpc = rpc
        self._backups = backups
        self._capacity = capacity
        self._settings = settings
        self._meta = meta
        self._log = log

    async def list_accounts(self, request: Request) -> BackupAccounts:
        """Tell the sender which accounts it reaches, which a domain or an import can hide. Record their backups."""
        account, machine = request.account, self._meta.machine
        names = {each.account for each in machine.assignments.values()} if account.is_system else {account.name}
        params = decode_optional(request.body, bodies.AccountBackup, strict=False)
        if succeeded := names.intersection(params.succeeded):
            await self._meta.commit(RecordBackup(tuple(sorted(succeeded)), request.now_ns // SECOND_NS))
        listed = [] if params.succeeded else sorted(names)
        return BackupAccounts(listed, is_system=account.is_system, staging_format=self._assigner.staging_format)

    async def snapshot(self, request: Request) -> SnapshotStarted:
        """Start a backup. Its chunks are sent after the response."""
        if is_empty(request.body):
            raise ApiError(ErrorCode.BAD_REQUEST)
        stream = request.stream()
        params = decode(request.body, bodies.Snapshot, strict=self._settings.options.strict)
        deliver = params.deliver_subject
        if not is_valid_subject(deliver) or has_wildcard(deliver) or is_too_long(deliver) or not is_line_text(deliver):
            raise ApiError(ErrorCode.SNAPSHOT_SUBJECT_INVALID)
        if is_reserved_destination(deliver):
            raise ApiError(ErrorCode.SNAPSHOT_SUBJECT_INVALID)
        chunk_bytes = min(max(params.chunk_size or 128 << 10, 1 << 10), 1 << 20)
        window_bytes = min(max(params.window_size or 8 << 20, chunk_bytes), 32 << 20)
        capture = await self._capture_readable(stream, request.read_scope, with_consumers=not params.no_consumers)
        self._backups.send(
            request.account,
            stream,
            capture,
            client=parse_client(request.headers, account=request.account.name),
            deliver=deliver,
            chunk_bytes=chunk_bytes,
            window_bytes=window_bytes,
        )
        return SnapshotStarted(capture.config, describe_state(capture))

    async def _capture_readable(self, stream: Stream, scope: ReadScope, *, with_consumers: bool) -> Capture:
        """Capture a stream. Raise ApiError unless the user may read all of the capture."""
        if scope.is_unrestricted:
            return await take_capture(self._store, stream, with_consumers=with_consumers)
        scope.check_lookup(">")
        capture = await take_capture(self._store, stream, with_consumers=with_consumers, subjects_filter=">")
        try:
            view = capture.stream.view
            if view.total > view.limit:
                scope.check_unrestricted(f"a snapshot of more than {view.limit} subjects")
            if capture.stream.dead_letters:
                scope.check_unrestricted("a snapshot with waiting dead letters")
            await scope.check_subject_counts(view.state.subjects)
        except ApiError:
            capture.release()
            raise
        # Nothing tells whether the user could have read the removed messages whose IDs these have.
        return capture._replace(stream=replace(capture.stream, supplements=[]))

    async def restore(self, request: Request) -> RestoreStarted:
        """Start a restore and return the subject to which the client uploads the backup."""
        if is_empty(request.body):
            raise ApiError(ErrorCode.BAD_REQUEST)
        params = decode(request.body, bodies.Restore, strict=self._settings.options.strict)
        request.read_scope.check_unrestricted("a restore, which can also create consumers,")
        account, name = request.account, request.args[0]
        config = replace(params.config.to_config(), name=params.config.name or name)
        validation.check_name(config, name)
        await self._purger.wait_until_purged(account)
        self._validate(account, config)
        purges = self._purger.request_counts[account.name]

        async def on_received(spool: IO[bytes], final_reply: bytes) -> bytes:
            try:
                stream = await self._create_stream(account, config, now=request.now, reply=request.reply, purges=purges)
                await self._fill_stream(request, stream, spool, state=params.state, reply=final_reply)
                info = await self._assigner.finish_create(account, stream, now=request.now, is_restored=True)
            except ApiError as error:
                return encode_typed("stream_create", Failure(error.info))
            return encode_typed("stream_create", info)

        client = parse_client(request.headers, account=account.name)
        return RestoreStarted(await self._backups.receive(account, config.name, on_received, client=client))

    def _validate(self, account: Account, config: StreamConfig) -> StreamConfig:
        """Return the normalized configuration. Raise ApiError if the stream cannot be created at the moment."""
        config = validation.normalize_config(config, limits=self._settings.options.limits, account=account)
        self._capacity.check_stream(account, config, replacing=account.streams.get(config.name))
        if config.name in account.streams:
            raise ApiError(ErrorCode.RESTORE_NAME_IN_USE)
        validation.check_replicas(config, standalone=self._settings.standalone)
        validation.check_subject_overlap(config, account.overlap_candidates(config))
        return config

    async def _create_stream(
        self, account: Account, config: StreamConfig, *, now: str, reply: bytes, purges: int
    ) -> Stream:
        """Create the stream, unless the account's count of `purges` has risen since the upload began."""
        async with self._assigner.account_locks[account.name].hold(), self._assigner.lock.hold():
            if self._purger.request_counts[account.name] != purges:
                raise ApiError(ErrorCode.STREAM_NOT_FOUND, "the account was purged during the restore")
            # Streams and limits may have changed during the upload.
            config = self._validate(account, config)
            stream = await self._assigner.create(
                account, config, created=now, restoring=self._store.incarnation, reply=reply
            )
            self._assigner.restoring.add(stream.group)
        return stream

    async def _fill_stream(
        self, request: Request, stream: Stream, spool: IO[bytes], *, state: object, reply: bytes
    ) -> None:
        """Restore a backup for the client that waits on `reply`. On failure, delete the stream and raise ApiError."""
        account, is_loaded = request.account, False
        try:
            await self._rpc.announce_restore(RestoreNotice(stream.group, reply.decode(errors="replace")))
            await self._load_backup(request, stream, spool, state=state)
            is_loaded = True
            await self._assigner.finish_restore(account, stream)
        except ApiError as cause:
            # The entry that completes the restore may still be committed.
            error = build_abort_error() if cause.err_code == ErrorCode.UNAVAILABLE and not is_loaded else cause
            if stream.group not in self._assigner.restoring:
                error = ApiError(ErrorCode.STREAM_NOT_FOUND, "the stream was deleted during the restore")
            self._log.warn(f"JetStream cannot restore stream '{account.name} > {stream.name}': {error.description}")
            self._assigner.restoring.discard(stream.group)
            with suppress(ApiError):  # the next meta leader deletes it
                await self._assigner.delete(stream.assignment)
            raise error from None
        finally:
            self._assigner.restoring.discard(stream.group)

    async def _load_backup(self, request: Request, stream: Stream, spool: IO[bytes], *, state: object) -> None:
        """Send the messages and consumers of a backup to the stream's leader."""
        account = request.account
        config, used, loaded_bytes = stream.config, await self._fetch_usage(account), 0

        async def store(entries: bytes) -> None:
            nonlocal loaded_bytes
            if (first := read_entry(entries)) is not None and first.name:
                if first.seq < config.first_seq:
                    raise ValueError(f"message sequence {first.seq} is below first_seq {config.first_seq}")
                # Archive entries are about the size of stored messages. The exact size is checked at the end.
                loaded_bytes += len(entries)
                size = min(loaded_bytes, config.max_bytes) if config.max_bytes > 0 else loaded_bytes
                self._capacity.check_restore(account, config, size, used)
            await self._rpc.call_leader(stream.group, messages.LoadMessages(), data=entries)

        async def add_supplements(supplements: list[bytes]) -> None:
            if self._meta.machine.store_format < SUPPLEMENTS_FORMAT_MIN:
                return
            for batch in split_supplements(supplements):
                step = SupplementsStep(msgspec.to_builtins(batch))
                await self._rpc.call_leader(stream.group, messages.RestoreConsumer(step))

        backup = await self._backups.load(store, spool, state, add_supplements=add_supplements)
        if backup.bounds.first_seq and not backup.bounds.last_seq:
            await self._rpc.call_leader(stream.group, messages.MarkEmptied())
        used = await self._fetch_usage(account)
        self._capacity.check_restore(account, config, used.get(stream.group, 0), used)
        configs = dict[str, ConsumerConfig]()
        await for_each_batch(list(backup.consumers.items()), lambda batch: configs.update(decode_configs(batch)))
        for consumer in configs.values():
            check_restored_consumer(request, consumer)
        await add_supplements(backup.supplements)
        await self._restore_letters(request, stream, backup.dead_letters)
        for phase in plan_restore(backup.consumers, configs, config, now=request.now):
            await self._rpc.call_side_by_side(stream.group, (map(messages.RestoreConsumer, steps) for steps in phase))
        if backup.history and self._meta.machine.store_format >= HISTORY_FORMAT_MIN:
            await self._rpc.call_leader(stream.group, messages.RestoreConsumer(HistoryStep(backup.history.hex())))
        await store(b"")  # An empty batch ends the restore, which starts schedules and delete markers.

    async def _restore_letters(self, request: Request, stream: Stream, letters: list[LetterBackup]) -> None:
        if not letters:
            return
        if self._meta.machine.store_format < LETTERS_FORMAT_MIN:
            self._log.warn(f"JetStream restores stream '{request.account.name} > {stream.name}' {WITHOUT_LETTERS}")
            return
        check_restored_letters(request)
        await for_each_batch(letters, check_letters)
        for batch in split_letters(letters):
            step = LettersStep(msgspec.to_builtins(batch))
            await self._rpc.call_leader(stream.group, messages.RestoreConsumer(step))

    async def _fetch_usage(self, account: Account) -> dict[int, int]:
        """Return the stored bytes, by group, of the streams that share a limit with the account."""
        usage = await self._rpc.call_leaders(self._capacity.competing_groups(account), messages.GetUsage())
        return {group: item.bytes for group, item in usage.items()}
