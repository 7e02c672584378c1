"""Reads the consumers of replicas in pages, so that neither the stream worker nor the control plane takes a long step."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping

from natsfleet.jetstream_node.storage.worker_client import WorkerClient
from natsfleet.shared.engine import queries
from natsfleet.shared.engine.queries import ConsumerDefinition, ConsumerView
from natsfleet.shared.process.batches import BATCH_SIZE, PAGE_SIZE


def split_groups(consumer_counts: Mapping[int, int]) -> Iterator[list[int]]:
    """Yield the groups in batches whose consumers fit into one page. A group with more has a batch of its own."""
    batch, consumers = list[int](), 0
    for group, count in consumer_counts.items():
        if batch and (len(batch) == BATCH_SIZE or consumers + count > PAGE_SIZE):
            yield batch
            batch, consumers = [], 0
        batch.append(group)
        consumers += count
    if batch:
        yield batch


async def for_each_consumer(
    store: WorkerClient,
    groups: Iterable[int],
    visit: Callable[[int, ConsumerDefinition, ConsumerView], Awaitable[None]],
) -> None:
    """Call `visit` with the consumers of a batch of groups, each group's in the order of their names.

    A consumer that is created or deleted meanwhile, alone or with its stream, may be left out.
    """
    last_names = dict.fromkeys(groups, "")
    while last_names:
        pages = await store.query_each(
            {group: queries.ConsumerDefinitions(after=name, limit=PAGE_SIZE) for group, name in last_names.items()}
        )
        definitions = {group: {each.name: each for each in page} for group, page in pages.items() if page}
        views = await store.query_each(
            {group: queries.Consumers(list(by_name), at_once=True) for group, by_name in definitions.items()}
        )
        for group, page in views.items():
            for view in page:
                await visit(group, definitions[group][view.name], view)
        last_names = {group: page[-1].name for group, page in pages.items() if len(page) == PAGE_SIZE}
