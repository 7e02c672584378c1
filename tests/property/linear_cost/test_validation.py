"""Checks of API requests that compare one list with another. `tests/cluster/test_request_cost.py` has the requests."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

import pytest

from natsfleet.jetstream_node.api.handlers.read_scope import ReadScope
from natsfleet.jetstream_node.backup.adaptation import adapt_consumers
from natsfleet.jetstream_node.consumers.index import ConsumerIndex
from natsfleet.jetstream_node.meta.placement import Candidate, select_peers
from natsfleet.jetstream_node.meta.state_machine import StreamAssignment
from natsfleet.jetstream_node.schema.config import ConsumerConfig, ExternalStream, Placement, StreamConfig, StreamSource
from natsfleet.jetstream_node.streams.registry import Stream
from natsfleet.jetstream_node.streams.source_cycles import has_cycle
from natsfleet.jetstream_node.streams.source_validation import check_sources
from natsfleet.jetstream_node.streams.subject_index import SubjectIndex
from natsfleet.shared.system.requests import RequestOptions
from natsfleet.shared.system.server_info import ServerInfo
from tests.kit.growth import Meter, assert_linear

SIZE: Final = 200


def strings(template: str, count: int) -> list[str]:
    return [template.replace("#", str(number)) for number in range(count)]


def filtered_sources(origin: str, template: str, count: int) -> list[StreamSource]:
    return [StreamSource(name=origin, filter_subject=subject) for subject in strings(template, count)]


def reader(count: int) -> ReadScope:
    words = (*strings("+a.#.>", count), *strings("-*.#.secret", count))
    return ReadScope(f"NATS/1.0\r\nNatsfleet-Reader: {' '.join(words)}\r\n\r\n".encode())


def permissions_and_filters(count: int) -> Callable[[], object]:
    config = ConsumerConfig(filter_subjects=strings("*.#.x", count))
    return partial(reader(count).check_consumer, config, StreamConfig(subjects=strings("a.#.x", count)))


def permissions_and_sources(count: int) -> Callable[[], object]:
    origin = StreamConfig(name="O", subjects=strings("a.#.x", count))
    streams = {"O": Stream(StreamAssignment(account="A", config=origin, created="", group=1, peers=()))}
    config = StreamConfig(name="S", sources=filtered_sources("O", "*.#.x", count))
    return partial(reader(count).check_stream, config, streams)


def streams_that_source_each_other(count: int) -> Callable[[], object]:
    one = StreamConfig(name="A", subjects=["a.>"], sources=filtered_sources("B", "b.#", count))
    other = StreamConfig(name="B", subjects=["b.>"], sources=filtered_sources("A", "a.#", count))

    def check() -> None:
        assert not has_cycle(one, {"B": other}.get)

    return check


def chain_of_sources(count: int) -> Callable[[], object]:
    configs = {f"S{at}": StreamConfig(name=f"S{at}", sources=[StreamSource(name=f"S{at + 1}")]) for at in range(count)}
    return partial(has_cycle, configs["S0"], configs.get)


def deliver_prefixes_and_subjects(count: int) -> Callable[[], object]:
    sources = [StreamSource(name="O", external=ExternalStream(api=name, deliver=name)) for name in strings("p#", count)]
    return partial(check_sources, StreamConfig(name="S", subjects=strings("*.#", count), sources=sources))


def work_queue_filters(count: int) -> Callable[[], object]:
    index = ConsumerIndex()
    index.add("other", ConsumerConfig(filter_subjects=strings("a.#.x", count)))
    return partial(index.check_workqueue_overlap, "new", ConsumerConfig(filter_subjects=strings("*.#.y", count)))


def restored_workers(count: int) -> Callable[[], object]:
    configs = {name: ConsumerConfig(filter_subject=f"{name}.*", ack_policy="explicit") for name in strings("c#", count)}
    return partial(adapt_consumers, configs, StreamConfig(retention="workqueue"))


def streams_with_a_long_common_prefix(count: int) -> Callable[[], object]:
    def add_and_remove() -> None:
        index, names = SubjectIndex(), strings("S#", count)
        for name in names:
            index.add(name, [f"a.b.c.d.e.f.g.h.{name}"])
        for name in reversed(names):
            index.remove(name, [f"a.b.c.d.e.f.g.h.{name}"])

    return add_and_remove


def placement_and_server_tags(count: int) -> Callable[[], object]:
    tags = strings("t#", count)
    node = Candidate(
        node_id=1, name="n", cluster="", tags=tags, is_online=True, streams=0, memory_bytes=0, file_bytes=0
    )
    return partial(select_peers, StreamConfig(num_replicas=1, placement=Placement(tags=tags)), [node])


def filter_and_server_tags(count: int) -> Callable[[], object]:
    tags = strings("t#", count)
    return partial(
        RequestOptions(tags=tags).selects, ServerInfo(name="n", host="", id="", tags=tuple(tags), metadata={})
    )


ROWS: Final[dict[str, Callable[[int], Callable[[], object]]]] = {
    "permissions and consumer filters": permissions_and_filters,
    "permissions and sources": permissions_and_sources,
    "permissions and stored subjects": lambda n: partial(reader(n).check_stored, strings("a.#.x", n)),
    "streams that source each other": streams_that_source_each_other,
    "chain of sources": chain_of_sources,
    "deliver prefixes and subjects": deliver_prefixes_and_subjects,
    "work queue filters": work_queue_filters,
    "restored work queue consumers": restored_workers,
    "streams with a long common prefix": streams_with_a_long_common_prefix,
    "placement and server tags": placement_and_server_tags,
    "$SYS filter and server tags": filter_and_server_tags,
}


def validate(row: str, count: int, meter: Meter) -> None:
    meter.run("check", ROWS[row](count))


@pytest.mark.parametrize("row", ROWS)
def test_cost_is_linear(row: str) -> None:
    assert_linear(partial(validate, row), SIZE)
