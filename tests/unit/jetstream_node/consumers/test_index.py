"""The index of a stream's consumers follows every change."""

from __future__ import annotations

import pytest

from natsfleet.jetstream_node.consumers.index import ConsumerIndex
from natsfleet.jetstream_node.schema.config import ConsumerConfig
from natsfleet.jetstream_node.schema.errors import ApiError

SOURCING = ConsumerConfig(direct=True, sourcing=True)


def filtered(*subjects: str) -> ConsumerConfig:
    return ConsumerConfig(filter_subjects=subjects)


def test_names_follow_changes() -> None:
    index = ConsumerIndex()
    index.add("b", filtered())
    index.add("hidden", SOURCING)
    assert index.visible_names() == ["b"]
    for name in "cab":
        index.add(name, filtered())
    index.add_pending("d", filtered())
    index.remove("hidden")
    assert index.visible_names() == ["a", "b", "c"]
    index.remove("b")
    assert index.visible_names() == ["a", "c"]


def test_a_pending_consumer_counts_once() -> None:
    index = ConsumerIndex()
    index.add("hidden", SOURCING)
    index.add("a", filtered())
    for name in "ab":
        index.add_pending(name, filtered())
    index.remove("a")
    assert index.counted == 2
    index.remove_pending("a")
    assert index.counted == 1
    index.remove_pending("b")
    index.add("b", filtered())
    assert index.counted == 1


def test_workqueue_filters_follow_changes() -> None:
    index = ConsumerIndex()
    index.add("hidden", SOURCING)
    index.check_workqueue_overlap("new", filtered())
    index.add("old", filtered("s.b"))
    index.check_workqueue_overlap("new", filtered("s.a"))
    index.check_workqueue_overlap("old", filtered())
    with pytest.raises(ApiError, match="multiple non-filtered consumers"):
        index.check_workqueue_overlap("new", filtered())
    index.add_pending("old", filtered("s.b", "s.c"))
    for taken in ("s.*", "s.b", "s.c"):
        with pytest.raises(ApiError, match="filtered consumer not unique"):
            index.check_workqueue_overlap("new", filtered(taken))
    index.remove_pending("old")
    index.add("old", filtered("s.c"))
    index.check_workqueue_overlap("new", filtered("s.b"))
    index.remove("old")
    index.check_workqueue_overlap("new", filtered())


def test_a_new_consumer_is_not_compared_with_each_other_one() -> None:
    """Comparing each pair would run for many minutes."""
    index = ConsumerIndex()
    for number in range(30_000):
        config = filtered(f"jobs.*.{number}.>")
        index.check_workqueue_overlap(str(number), config)
        index.add(str(number), config)
        assert len(index.visible_names()) == index.counted == number + 1
