"""Monitoring reads the consumers of streams in bounded pages, and in few round trips."""

from types import SimpleNamespace

import pytest

from natsfleet.jetstream_node.monitoring.consumer_pages import for_each_consumer, split_groups
from natsfleet.shared.engine import queries
from natsfleet.shared.process.batches import BATCH_SIZE, PAGE_SIZE


class Store:
    """The consumers in `deleted` disappear between the query of their definitions and that of their state."""

    def __init__(self, names_by_group, deleted=()):
        self.names_by_group, self.deleted, self.answer_sizes = names_by_group, deleted, []

    async def query_each(self, requests):
        answers = {
            group: self.answer(group, query) for group, query in requests.items() if group in self.names_by_group
        }
        self.answer_sizes += [sum(map(len, answers.values()))] if requests else []
        return answers

    def answer(self, group, query):
        if isinstance(query, queries.ConsumerDefinitions):
            names = [name for name in self.names_by_group[group] if name > query.after][: query.limit]
        else:
            names = [name for name in query.names if name not in self.deleted]
        return [SimpleNamespace(name=name) for name in names]


def list_names(count):
    return [f"C{number:04}" for number in range(count)]


async def list_visited(store, counts):
    visited = {group: [] for group in counts}

    async def visit(group, definition, view):
        assert definition.name == view.name
        visited[group].append(view.name)

    for batch in split_groups(counts):
        assert len(batch) <= BATCH_SIZE
        await for_each_consumer(store, batch, visit)
    return visited


@pytest.mark.parametrize(
    ("counts", "round_trips_max"),
    [
        ([0], 1),
        ([1], 2),
        ([PAGE_SIZE], 3),
        ([3 * PAGE_SIZE + 1], 8),
        ([1] * 10 * BATCH_SIZE, 20),
        ([2, 0, PAGE_SIZE + 1, 100, 100, 100, 0], 10),
    ],
)
async def test_every_consumer_is_visited_in_bounded_steps(counts, round_trips_max):
    store = Store(dict(enumerate(map(list_names, counts))))
    assert await list_visited(store, dict(enumerate(counts))) == store.names_by_group
    assert max(store.answer_sizes) <= PAGE_SIZE
    assert len(store.answer_sizes) <= round_trips_max


async def test_deleted_consumers_do_not_end_the_list():
    names = list_names(PAGE_SIZE + 2)
    assert await list_visited(Store({1: names}, deleted=names[:PAGE_SIZE]), {1: len(names)}) == {1: names[PAGE_SIZE:]}


async def test_a_deleted_stream_does_not_hide_the_others_of_its_batch():
    assert await list_visited(Store({1: ["A"], 3: ["B"]}), {1: 1, 2: 1, 3: 1}) == {1: ["A"], 2: [], 3: ["B"]}
