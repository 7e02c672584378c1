"""`STREAM.IMPORT`: loads messages, consumers and their positions into a staged stream.

See `docs/design/operations.md#staged-streams`.
"""

from __future__ import annotations

from natsfleet.jetstream_node.api.handlers.confined_restores import check_restored_consumer, check_restored_letters
from natsfleet.jetstream_node.api.handlers.fragments import FragmentBuffers, decode_packed
from natsfleet.jetstream_node.api.handlers.request import Request
from natsfleet.jetstream_node.api.handlers.responses import Empty
from natsfleet.jetstream_node.backup.adaptation import fit_replicas
from natsfleet.jetstream_node.backup.consumers import build_position_step
from natsfleet.jetstream_node.backup.letters import check_letters
from natsfleet.jetstream_node.backup.loader import check_batch_size, load_batch
from natsfleet.jetstream_node.consumers.validation import normalize_restored
from natsfleet.jetstream_node.replicas.lifecycle import StreamLifecycle
from natsfleet.jetstream_node.schema.config import ConsumerConfig
from natsfleet.jetstream_node.schema.decoding import decode
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.storage.worker_client import WorkerClient
from natsfleet.jetstream_node.streams.registry import Stream
from natsfleet.jetstream_node.streams.settings import NodeSettings
from natsfleet.jetstream_node.streams.staging import is_staged
from natsfleet.shared.backup.requests import ImportBatch
from natsfleet.shared.engine import queries
from natsfleet.shared.engine.commands import EndBatch, LoadResult, Purge, SequenceRange, SourcePosition
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.quote import quote


class ImportHandler:
    """Runs on the leader of the staged stream."""

    def __init__(self, store: WorkerClient, lifecycle: StreamLifecycle, settings: NodeSettings) -> None:
        self._store = store
        self._lifecycle = lifecycle
        self._settings = settings
        self._fragments = FragmentBuffers()

    def _check_size(self, size: int) -> None:
        check_batch_size(size, max_payload=self._settings.max_payload)

    async def handle(self, request: Request) -> LoadResult | Empty:
        """Buffer a fragment. After the last one, apply the batch and return the stream's totals."""
        stream = request.stream()
        if not is_staged(stream.config):
            raise ApiError(ErrorCode.BAD_REQUEST, "only a stream that was created for a migration accepts imports")
        if (encoded := self._fragments.add(request, check_size=self._check_size)) is None:
            return Empty()
        batch = decode_packed(encoded, ImportBatch)
        if batch.after_seq and await self._query_last_seq(stream) < batch.after_seq:
            raise ApiError(ErrorCode.UNAVAILABLE, "the previous batch is missing; send this one again after it")
        removed = [SequenceRange(*each) for each in batch.remove]
        loaded = await load_batch(self._store, stream, batch.entries, removed, is_granted=request.is_granted)
        if batch.entries and stream.config.storage_tier:
            from natsfleet.jetstream_node.api.handlers.tiered_restores import (
                wait_for_uploads,
            )  # Lazy import.

            await wait_for_uploads(self._store, stream, object_bytes=self._settings.tier_object_bytes)
        if batch.supplements:
            await self._store.execute(stream.group, EndBatch(supplements=batch.supplements))
        if batch.dead_letters:
            check_restored_letters(request)
            check_letters(batch.dead_letters)
            await self._store.execute(stream.group, EndBatch(dead_letters=batch.dead_letters))
        for name, config in batch.definitions.items():
            await self._define_consumer(request, stream, name, config)
        for name, state in batch.consumers.items():
            await self._store.execute(stream.group, build_position_step(name, state, part=batch.part).to_command())
        if batch.sources:
            views = await self._store.query(stream.group, queries.Sources())
            behind = [view.index for view in views if view.seq < batch.sources.get(view.index, 0)]
            positions = [SourcePosition(index, batch.sources[index]) for index in behind]
            await self._store.execute(stream.group, EndBatch([], positions))
        if batch.history:
            await self._store.execute(stream.group, EndBatch(history=batch.history))
        if batch.was_purged and not loaded.last_seq:
            await self._store.execute(stream.group, Purge())
        return loaded

    async def _query_last_seq(self, stream: Stream) -> int:
        return (await self._store.query(stream.group, queries.InfoRequest())).state.last_seq

    async def _define_consumer(self, request: Request, stream: Stream, name: str, encoded: bytes) -> None:
        final = stream.assignment.final_config or stream.config
        try:
            config = normalize_restored(decode(encoded, ConsumerConfig, strict=False), name, final.name)
            request.read_scope.check_consumer(config, final)
            check_restored_consumer(request, config)
        except ApiError as error:
            raise ApiError(error.err_code, f"consumer {quote(name)}: {error}", code=error.code) from None
        if (existing := stream.consumers.get(name)) is not None:
            await self._lifecycle.delete_consumer(request.account, stream, existing)
        config = fit_replicas(config, final)
        await self._store.commit(
            self._lifecycle.propose_consumer(request.account, stream, config, name=name, created=request.now)
        )
