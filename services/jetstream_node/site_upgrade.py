"""Finalizes the upgrade of an enrolled site, which nobody visits, once the new release has shown that it works."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from services.jetstream_node.api.maintenance import Maintenance
from services.jetstream_node.schema.errors import ApiError
from services.jetstream_node.storage.worker_client import WorkerClient
from services.jetstream_node.streams.registry import Registry
from services.shared.engine import queries
from services.shared.process.ticks import wait_for_tick
from services.shared.wire.jetstream_values import COPY_KEY, UNSENT_KEY

CHECK_INTERVAL_S: Final = 5.0


async def finalize_once_confirmed(maintenance: Maintenance, registry: Registry, store: WorkerClient) -> None:
    """Wait until the hub confirms a stream that is to keep its unsent messages, which takes the newest format.

    A site that cannot reach its hub with this release can thus still be rolled back.
    """
    while not await _has_confirmation(registry, store):
        await wait_for_tick(CHECK_INTERVAL_S)
    await maintenance.finalize_when_possible()


async def _has_confirmation(registry: Registry, store: WorkerClient) -> bool:
    for group, (_, stream) in list(registry.by_group.items()):
        metadata = stream.config.metadata
        if metadata.get(COPY_KEY) and metadata.get(UNSENT_KEY) != "drop":
            with suppress(ApiError):  # deleted concurrently
                copy = (await store.query(group, queries.InfoRequest(at_once=True))).copy
                if copy and copy.confirmed_seq is not None:
                    return True
    return False
