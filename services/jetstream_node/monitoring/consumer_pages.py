"""Reads all consumers of a replica in pages, so that neither the stream worker nor the control plane takes a long step."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from services.jetstream_node.storage.worker_client import WorkerClient
from services.shared.engine import queries
from services.shared.engine.queries import ConsumerDefinition, ConsumerView
from services.shared.process.batches import PAGE_SIZE


async def for_each_consumer(
    store: WorkerClient, group: int, visit: Callable[[ConsumerDefinition, ConsumerView], Awaitable[None]]
) -> None:
    """Call `visit` in the order of the names. A consumer that is created or deleted meanwhile may be left out.

    Raise ApiError if the replica is gone.
    """
    after = ""
    while page := await store.query(group, queries.ConsumerDefinitions(after=after, limit=PAGE_SIZE)):
        definitions = {each.name: each for each in page}
        for view in await store.query(group, queries.Consumers(list(definitions), at_once=True)):
            await visit(definitions[view.name], view)
        if len(page) < PAGE_SIZE:
            break
        after = page[-1].name
