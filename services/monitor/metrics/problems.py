"""Metrics for harm, and for the problems that one node can tell by itself. The alerts thus share the console's checks."""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping, Sequence

from prometheus_client.metrics_core import Metric

from services.monitor.metrics.exposition import ROWS_MAX, Row, counter, gauge
from services.monitor.problems.harm_checks import NodeReports, check_nodes
from services.monitor.problems.kinds import first_of_each_kind
from services.shared.system.harms import merge_harms
from services.shared.system.reports import ConsumerWait, StreamName


def _without_empty(**labels: str) -> Mapping[str, str]:
    return {name: text for name, text in labels.items() if text}


def collect_problem_metrics(node: NodeReports, *, durables: Sequence[Mapping[str, str]]) -> Iterator[Metric]:
    """`durables` has the labels of the consumers that the other metrics describe."""
    harms: list[Row] = [
        (_without_empty(cause=each.cause, account=each.account, stream=each.stream, consumer=each.consumer), each.total)
        for each in merge_harms([node.harms])[:ROWS_MAX]
    ]
    yield counter("natsfleet_harm_total", "What the node has refused, dropped or given up.", harms)
    problems = list[Row]()
    for each in first_of_each_kind(check_nodes([node], time.time())):
        names = _without_empty(reason=each.reason, account=each.account, stream=each.stream, consumer=each.consumer)
        problems.append(({"kind": each.kind, **names}, 1))
    yield gauge("natsfleet_problem", "1 for each problem that the node has.", problems or [({}, 0)])
    waits = node.jetstream.waits if node.jetstream else []
    # A consumer that a full list lacks may have waiting messages too.
    idle = [ConsumerWait(StreamName(each["account"], each["stream"]), each["consumer"], 0) for each in durables]
    ages = {(each.stream, each.consumer): each.age_s for each in [*(idle if len(waits) < ROWS_MAX else ()), *waits]}
    yield gauge(
        "natsfleet_consumer_oldest_message_age_seconds",
        "Age of a consumer's oldest message that is undelivered or due for redelivery.",
        [
            ({"account": name.account, "stream": name.stream, "consumer": consumer}, age)
            for (name, consumer), age in ages.items()
        ],
    )
