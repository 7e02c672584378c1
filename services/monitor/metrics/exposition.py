"""Encode metrics in the OpenMetrics or the classic Prometheus text format."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final

from prometheus_client import exposition as plain
from prometheus_client.metrics_core import Metric
from prometheus_client.openmetrics import exposition as openmetrics
from prometheus_client.registry import Collector

Row = tuple[Mapping[str, str], float]
"""One sample: its labels and value."""

_write_openmetrics: Final[Callable[[Collector], bytes]] = openmetrics.generate_latest


class _StaticCollector(Collector):
    """A collector that yields only the given metrics, without prometheus_client's defaults."""

    def __init__(self, metrics: Iterable[Metric]) -> None:
        self._metrics = metrics

    def collect(self) -> Iterator[Metric]:
        yield from self._metrics


def gauge(name: str, help_text: str, samples: Iterable[Row] | float) -> Metric:
    """Build a metric family from its samples. A number stands for one sample without labels."""
    return _fill(Metric(name, help_text, "gauge"), name, samples)


def counter(name: str, help_text: str, samples: Iterable[Row] | float) -> Metric:
    """Like `gauge`. A counter's name must end in `_total`."""
    return _fill(Metric(name.removesuffix("_total"), help_text, "counter"), name, samples)


def _fill(family: Metric, name: str, samples: Iterable[Row] | float) -> Metric:
    for labels, value in samples if isinstance(samples, Iterable) else [({}, samples)]:
        family.add_sample(name, dict(labels), value)
    return family


def encode_metrics(metrics: Iterable[Metric], *, use_openmetrics: bool) -> tuple[bytes, str]:
    """Return the encoded metrics and their content type. Metrics without samples are omitted."""
    collector = _StaticCollector([family for family in metrics if family.samples])
    if use_openmetrics:
        return _write_openmetrics(collector), openmetrics.CONTENT_TYPE_LATEST
    return plain.generate_latest(collector), plain.CONTENT_TYPE_PLAIN_0_0_4
