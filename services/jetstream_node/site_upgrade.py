"""Finalizes the upgrade of an enrolled site, which nobody visits, once the new release has shown that it works."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from natsfleet.jetstream_node.api.maintenance import Maintenance
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.storage.worker_client import WorkerClient
from natsfleet.jetstream_node.streams.registry import Registry, Stream
from natsfleet.shared.engine import queries
from natsfleet.shared.process.ticks import wait_for_tick
from natsfleet.shared.wire.edge import MIRROR_API
from natsfleet.shared.wire.jetstream_values import COPY_KEY

CHECK_INTERVAL_S: Final = 5.0


async def finalize_once_confirmed(maintenance: Maintenance, registry: Registry, store: WorkerClient) -> None:
    """Wait until an upgraded hub confirms a stream or feeds a mirror.

    Keeping unsent messages and following a bucket's removals take the newest format. A site that cannot reach its hub
    with this release can still be rolled back.
    """
    while not await _has_confirmation(registry, store):
        await wait_for_tick(CHECK_INTERVAL_S)
    await maintenance.finalize_when_possible()


async def _has_confirmation(registry: Registry, store: WorkerClient) -> bool:
    for _, stream in list(registry.by_group.values()):
        with suppress(ApiError):  # deleted concurrently
            if await _is_confirmed(stream, store) or await _is_fed(stream, store):
                return True
    return False


async def _is_confirmed(stream: Stream, store: WorkerClient) -> bool:
    if not stream.config.metadata.get(COPY_KEY):
        return False
    copy = (await store.query(stream.group, queries.InfoRequest(at_once=True))).copy
    return copy is not None and copy.confirmed_seq is not None


async def _is_fed(stream: Stream, store: WorkerClient) -> bool:
    """Only the template of an upgraded hub gives a mirror the key, with an empty name."""
    mirror = stream.config.mirror
    if mirror is None or mirror.external.api != MIRROR_API or COPY_KEY not in stream.config.metadata:
        return False
    return any(view.active >= 0 for view in await store.query(stream.group, queries.Sources()))
