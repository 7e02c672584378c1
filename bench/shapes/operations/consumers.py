"""Creating, reading, changing and deleting consumers, and acknowledging their messages."""

from __future__ import annotations

import collections
from collections.abc import Iterator
from functools import partial
from typing import Literal, TypeAlias, get_args

from bench.shapes.answers import expect
from bench.shapes.connection import Fields
from bench.shapes.operations.operation import Effect, Operation, Trial
from bench.shapes.operations.reads import find_moment
from bench.shapes.shapes import CONSUMER, FILTER_KINDS, KEYS, STREAM, FilterKind, Selection
from bench.shapes.stream import HELD, SECOND_NS

_Policy: TypeAlias = Literal["all", "last", "new", "by_start_sequence", "by_start_time", "last_per_subject"]
_WATCHERS = 500


def _own_messages(trial: Trial) -> int:
    """Return how many messages match the filter of the first consumer."""
    return KEYS if trial.shape.filtered_consumers else trial.shape.messages


def _create(policy: _Policy, kind: FilterKind, trial: Trial) -> None:
    """Create a consumer, pull its first message, which a server may look for only then, and delete it."""
    shape, stream = trial.shape, trial.stream
    skipped = shape.messages // 2
    start: Fields = {}
    if policy == "by_start_sequence":
        start = {"opt_start_seq": skipped + 1}
    elif policy == "by_start_time":
        moment = find_moment(trial, skipped + 1)
        start, skipped = {"opt_start_time": moment.time}, moment.first_seq - 1

    def check(selection: Selection, pending: int) -> None:
        counts = {"last": 1, "new": 0, "last_per_subject": shape.count_subjects(selection)}
        wanted = counts.get(policy, shape.count_messages(selection, after=skipped if start else 0))
        expect("pending messages", pending, wanted)

    def action(number: int) -> None:
        selection, name = shape.select(kind, number), f"new{number}"
        pending = stream.put_consumer(name, filter_subject=selection.filter, deliver_policy=policy, **start).num_pending
        check(selection, pending)
        list(stream.pull(name, min(pending, 1)))
        stream.delete_consumer(name)

    trial.repeat(action)


def _create_with_filters(trial: Trial) -> None:
    """Use the older endpoint, and one filter from each tenth."""

    def action(number: int) -> None:
        selections, name = [trial.shape.select("prefix", number, tenth=tenth) for tenth in range(10)], f"new{number}"
        request = trial.stream.consumer_request(name, filter_subjects=[each.filter for each in selections])
        pending = trial.connection.call(f"CONSUMER.DURABLE.CREATE.{STREAM}.{name}", request).num_pending
        expect("pending messages", pending, sum(map(trial.shape.count_messages, selections)))
        trial.stream.delete_consumer(name)

    trial.repeat(action)


def _create_watchers(trial: Trial) -> None:
    """Keep the consumers, so that the cell shows their memory."""
    count = min(_WATCHERS, trial.shape.messages // KEYS)

    def action() -> None:
        for number in range(count):
            selection = trial.shape.select("prefix", number)
            info = trial.stream.put_consumer(
                f"w{number}", filter_subject=selection.filter, deliver_policy="last_per_subject"
            )
            expect("pending messages", info.num_pending, KEYS)

    trial.once(action)


def _pull(kind: FilterKind, trial: Trial) -> None:
    selection = trial.shape.select(kind, 0)
    pending = trial.stream.put_consumer(
        "puller", filter_subject=selection.filter, ack_policy="none", max_ack_pending=0
    ).num_pending
    batch = min(pending, KEYS)
    pulls = trial.repeat(lambda _: list(trial.stream.pull("puller", batch)), min(pending // batch, KEYS))
    expect("pending messages", trial.stream.consumer_info("puller").num_pending, pending - pulls * batch)
    trial.stream.delete_consumer("puller")


def _change_filter(trial: Trial) -> None:
    trial.stream.put_consumer("changed", filter_subject=trial.shape.select("literal", 0).filter)

    def action(number: int) -> None:
        selection = trial.shape.select("inner" if number % 2 else "prefix", number)
        info = trial.stream.put_consumer("changed", filter_subject=selection.filter)
        expect("pending messages", info.num_pending, trial.shape.count_messages(selection))

    trial.repeat(action)
    trial.stream.delete_consumer("changed")


def _info(trial: Trial) -> None:
    def action(_: int) -> None:
        info = trial.stream.consumer_info(CONSUMER)
        expect("messages", info.num_pending + info.num_ack_pending, _own_messages(trial))

    trial.repeat(action)


def _page(call: str, trial: Trial) -> None:
    trial.repeat(lambda _: expect("consumers", trial.connection.call(f"{call}.{STREAM}").total, trial.shape.consumers))


def _monitor(trial: Trial) -> None:
    """Fetch the page from which Prometheus exporters read every consumer."""

    def action() -> None:
        page = trial.nodes.deployment.fetch(0, "/jsz?consumers=true&config=true", trial.nodes.timeout_s)
        expect("consumers", page.count(b'"num_ack_pending"'), trial.shape.consumers)

    trial.once(action)


def _scrape(trial: Trial) -> None:
    def action() -> None:
        lines = trial.nodes.deployment.fetch(0, "/metrics", trial.nodes.timeout_s).splitlines()
        totals = [float(line.split()[1]) for line in lines if line.startswith(b"natsfleet_jetstream_consumers ")]
        expect("consumers", totals, [trial.shape.consumers])

    trial.once(action)


def _pause(trial: Trial) -> None:
    def action(_: int) -> None:
        call = f"CONSUMER.PAUSE.{STREAM}.{CONSUMER}"
        expect("paused", trial.connection.call(call, {"pause_until": "2200-01-01T00:00:00Z"}).paused, True)
        expect("paused", trial.connection.call(call).paused, False)

    trial.repeat(action)


def _unpin(trial: Trial) -> None:
    trial.stream.put_consumer("pinned", priority_groups=["g"], priority_policy="pinned_client")
    trial.repeat(lambda _: trial.connection.call(f"CONSUMER.UNPIN.{STREAM}.pinned", {"group": "g"}))
    trial.stream.delete_consumer("pinned")


def _reset(trial: Trial) -> None:
    call = partial(trial.connection.call, f"CONSUMER.RESET.{STREAM}.{CONSUMER}", {"seq": 1})
    trial.once(lambda: expect("pending messages", call().num_pending, _own_messages(trial)))


def _delete(trial: Trial) -> None:
    trial.repeat(lambda number: trial.stream.delete_consumer(f"c{number}"), trial.shape.consumers)


def _acknowledge(trial: Trial) -> None:
    subjects = trial.stream.hold(trial.pending)
    before = trial.stream.consumer_info(CONSUMER).num_ack_pending
    acks = trial.repeat(lambda number: trial.stream.acknowledge(subjects[number]), HELD)
    trial.connection.poll(f"CONSUMER.INFO.{STREAM}.{CONSUMER}", lambda info: info.num_ack_pending == before - acks)


def _redeliveries(subject: str) -> int:
    """Return how often a message was delivered before, from an ack subject of either length."""
    tokens = subject.split(".")
    return int(tokens[4 if len(tokens) == 9 else 6]) - 1


def _refuse(trial: Trial) -> None:
    subjects = trial.stream.hold(trial.pending)

    def action(number: int) -> None:
        trial.stream.acknowledge(subjects[number], b"-NAK")
        expect("redeliveries", [*map(_redeliveries, trial.stream.pull(CONSUMER, 1))], [1])

    trial.repeat(action, HELD)


def _expire_acks(trial: Trial) -> None:
    """Lower the ack wait, so that every unacknowledged message is due at once, and pull some of them."""
    stream = trial.stream
    stream.hold(trial.pending)

    def action() -> None:
        # The limit keeps a pull from taking new messages instead.
        limit = trial.shape.messages if trial.pending else HELD
        own = trial.shape.consumer_filter(0)
        stream.put_consumer(CONSUMER, filter_subject=own, ack_wait=SECOND_NS // 2, max_ack_pending=limit)
        expect("all are redeliveries", all([*map(_redeliveries, stream.pull(CONSUMER, HELD))]), True)

    trial.once(action)


def _acknowledge_all(trial: Trial) -> None:
    """Acknowledge many messages with one ack: all in the shape that is about them, and otherwise a hundredth."""
    count = trial.shape.messages // (1 if trial.pending else 100)
    trial.stream.put_consumer("cumulative", ack_policy="all")
    (last,) = collections.deque(trial.stream.pull("cumulative", count), maxlen=1)

    def action() -> None:
        trial.stream.acknowledge(last)
        trial.connection.poll(f"CONSUMER.INFO.{STREAM}.cumulative", lambda info: info.num_ack_pending == 0)

    trial.once(action)
    trial.stream.delete_consumer("cumulative")


def list_operations() -> Iterator[Operation]:
    """Yield the operations of this module."""
    read, large = partial(Operation, effect=Effect.NONE), partial(Operation, effect=Effect.LARGE)
    yield read("consumer-info", _info, endpoints=("CONSUMER.INFO.*.*",))
    yield read("consumer-names", partial(_page, "CONSUMER.NAMES"), endpoints=("CONSUMER.NAMES.*",))
    yield read("consumer-list", partial(_page, "CONSUMER.LIST"), endpoints=("CONSUMER.LIST.*",))
    yield read("consumer-monitoring", _monitor)
    yield read("consumer-metrics", _scrape, is_ours_only=True)
    for kind in FILTER_KINDS:
        lookup = partial(read, is_prefix_lookup=kind == "prefix")
        for policy in get_args(_Policy):
            name = f"consumer-{policy.removeprefix('by_start_').replace('_', '-')}-{kind}"
            yield lookup(name, partial(_create, policy, kind), endpoints=("CONSUMER.CREATE.>",))
        yield lookup(f"pull-{kind}", partial(_pull, kind))
    yield read("consumer-ten-filters", _create_with_filters, endpoints=("CONSUMER.DURABLE.CREATE.*.*",))
    yield read("consumer-change-filter", _change_filter)
    yield read("consumer-pause", _pause, endpoints=("CONSUMER.PAUSE.*.*",))
    yield read("consumer-unpin", _unpin, endpoints=("CONSUMER.UNPIN.*.*",))
    yield read("ack-all", _acknowledge_all)
    yield large("ack", _acknowledge)
    yield large("ack-negative", _refuse)
    yield large("ack-wait-expiry", _expire_acks)
    yield large("consumer-watchers", _create_watchers)
    yield large("consumer-reset", _reset, endpoints=("CONSUMER.RESET.*.*",))
    yield large("consumer-delete", _delete, endpoints=("CONSUMER.DELETE.*.*",))
