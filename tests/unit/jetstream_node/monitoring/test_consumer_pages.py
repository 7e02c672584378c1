"""Monitoring reads a stream's consumers in bounded pages."""

from types import SimpleNamespace

import pytest

from services.jetstream_node.monitoring.consumer_pages import for_each_consumer
from services.shared.engine import queries
from services.shared.process.batches import PAGE_SIZE


class Store:
    """The consumers in `deleted` disappear between the query of their definitions and that of their state."""

    def __init__(self, names, deleted=()):
        self.names, self.deleted, self.answer_sizes = names, deleted, []

    async def query(self, group, query):
        if isinstance(query, queries.ConsumerDefinitions):
            names = [name for name in self.names if name > query.after][: query.limit]
        else:
            names = [name for name in query.names if name not in self.deleted]
        self.answer_sizes.append(len(names))
        return [SimpleNamespace(name=name) for name in names]


async def list_visited(store):
    visited = []

    async def visit(definition, view):
        assert definition.name == view.name
        visited.append(view.name)

    await for_each_consumer(store, 1, visit)
    return visited


@pytest.mark.parametrize("count", [0, 1, PAGE_SIZE, 3 * PAGE_SIZE + 1])
async def test_every_consumer_is_visited_in_bounded_steps(count):
    store = Store([f"C{number:04}" for number in range(count)])
    assert await list_visited(store) == store.names
    assert max(store.answer_sizes) <= PAGE_SIZE
    assert len(store.answer_sizes) <= 2 * (count // PAGE_SIZE + 1)


async def test_deleted_consumers_do_not_end_the_list():
    names = [f"C{number:04}" for number in range(PAGE_SIZE + 2)]
    assert await list_visited(Store(names, deleted=names[:PAGE_SIZE])) == names[PAGE_SIZE:]
