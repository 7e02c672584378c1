"""Metrics for harm, and for the problems that one node can tell by itself. The alerts thus share the console's checks."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from prometheus_client.metrics_core import Metric

from natsfleet.monitor.metrics.exposition import Row, counter, gauge
from natsfleet.monitor.metrics.object_limit import ObjectLimit
from natsfleet.shared.problems.harm_checks import NodeReports
from natsfleet.shared.problems.kinds import Problem
from natsfleet.shared.system.harms import merge_harms
from natsfleet.shared.system.reports import ConsumerWait, StreamName


def _without_empty(**labels: str) -> Mapping[str, str]:
    return {name: text for name, text in labels.items() if text}


def collect_problem_metrics(
    node: NodeReports, found: Sequence[Problem], limit: ObjectLimit, *, durables: Sequence[Mapping[str, str]]
) -> Iterator[Metric]:
    """`durables` has the labels of the consumers that the other metrics describe."""
    harms: list[Row] = [
        (_without_empty(cause=each.cause, account=each.account, stream=each.stream, consumer=each.consumer), each.total)
        for each in limit.select(merge_harms([node.harms]), lambda harm: harm.recent > 0).kept
    ]
    yield counter("natsfleet_harm_total", "What the node has refused, dropped, closed or given up, by cause.", harms)
    problems = list[Row]()
    for each in found:
        names = _without_empty(reason=each.reason, account=each.account, stream=each.stream, consumer=each.consumer)
        problems.append(({"kind": each.kind, **names}, 1))
    yield gauge(
        "natsfleet_problem",
        "1 for each problem that the node detects by itself; without any, one series with 0.",
        problems or [({}, 0)],
    )
    waits = node.jetstream.waits if node.jetstream else []
    # A consumer that a full list lacks may have waiting messages too.
    idle = [ConsumerWait(StreamName(each["account"], each["stream"]), each["consumer"], 0) for each in durables]
    ages = {
        (each.stream, each.consumer): each.age_s for each in [*(idle if len(waits) < limit.objects_max else ()), *waits]
    }
    yield gauge(
        "natsfleet_consumer_oldest_message_age_seconds",
        "Age of a consumer's oldest message that is undelivered or due for redelivery.",
        [
            ({"account": name.account, "stream": name.stream, "consumer": consumer}, age)
            for (name, consumer), age in ages.items()
        ],
    )
