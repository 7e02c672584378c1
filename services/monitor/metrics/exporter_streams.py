"""Stream and consumer metrics matching prometheus-nats-exporter with `-jsz=all`.

Every replica is reported, with labels that identify the leader.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from prometheus_client.metrics_core import Metric

from natsfleet.monitor.metrics.exposition import Row, gauge
from natsfleet.monitor.metrics.times import parse_timestamp_s
from natsfleet.monitor.system.jsz import AccountUsage, Cluster, HostedConsumer, HostedStream, Jsz
from natsfleet.shared.system.jetstream_status import Source

Labels = dict[str, str]

_SERVER_FIELDS: Final = {
    "total_streams": "streams",
    "total_consumers": "consumers",
    "total_messages": "messages",
    "total_message_bytes": "bytes",
}
_ACCOUNT_FIELDS: Final = {
    "max_memory": "reserved_memory",
    "max_storage": "reserved_storage",
    "storage_used": "storage",
    "memory_used": "memory",
}
_STREAM_FIELDS: Final = {
    "total_messages": "messages",
    "total_bytes": "bytes",
    "first_seq": "first_seq",
    "last_seq": "last_seq",
    "consumer_count": "consumer_count",
    "subject_count": "num_subjects",
}
_LIMITS: Final = {"limit_bytes": "max_bytes", "limit_messages": "max_msgs"}
_CONSUMER_FIELDS: Final = ("num_ack_pending", "num_redelivered", "num_waiting", "num_pending")
_POSITION_FIELDS: Final = {"delivered": "last_delivery_seconds", "ack_floor": "last_ack_seconds"}


class ExporterStreamMetrics:
    """JetStream metrics for one server. Every metric name starts with `prefix` and has a `server_id` label."""

    def __init__(self, jsz: Jsz, *, prefix: str, server_id: str, server_name: str) -> None:
        self._prefix = prefix
        self._jsz = jsz
        self._server_name = server_name
        meta = jsz.meta_cluster
        self._server_labels = {
            "server_id": server_id,
            "server_name": self._server_name,
            "cluster": meta.name,
            "domain": jsz.config.domain,
            "meta_leader": meta.leader or "",
            "is_meta_leader": self._is_leader_label(meta),
        }

    def collect(self) -> Iterator[Metric]:
        """Yield all metrics."""
        jsz = self._jsz
        yield self._gauge("server_jetstream_disabled", [(self._server_labels, float(jsz.disabled))])
        for name in ("max_memory", "max_storage"):
            yield self._gauge(f"server_{name}", [(self._server_labels, getattr(jsz.config, name))])
        for name, key in _SERVER_FIELDS.items():
            yield self._gauge(f"server_{name}", [(self._server_labels, getattr(jsz, key))])
        accounts = [(self._account_labels(account), account) for account in jsz.account_details or ()]
        for name, key in _ACCOUNT_FIELDS.items():
            yield self._gauge(f"account_{name}", [(labels, getattr(account, key)) for labels, account in accounts])
        streams = [
            (labels | self._stream_labels(stream), stream)
            for labels, account in accounts
            for stream in account.stream_detail or ()
        ]
        yield from self._streams(streams)
        yield from self._consumers(
            (labels | self._consumer_labels(consumer), consumer)
            for labels, stream in streams
            for consumer in stream.consumer_detail or ()
        )

    def _gauge(self, name: str, rows: Iterable[Row]) -> Metric:
        return gauge(f"{self._prefix}_{name}", name, rows)

    def _is_leader_label(self, cluster: Cluster) -> str:
        return "true" if cluster.is_led_by(self._server_name) else "false"

    def _account_labels(self, account: AccountUsage) -> Labels:
        return self._server_labels | {
            "account": account.name,
            "account_name": account.name,
            "account_id": account.id,
        }

    def _stream_labels(self, stream: HostedStream) -> Labels:
        cluster = stream.cluster
        return {
            "stream_name": stream.name,
            "stream_leader": cluster.leader or "",
            "is_stream_leader": self._is_leader_label(cluster),
            "stream_raft_group": stream.stream_raft_group,
        }

    def _consumer_labels(self, consumer: HostedConsumer) -> Labels:
        cluster = consumer.cluster
        return {
            "consumer_name": consumer.name,
            "consumer_leader": cluster.leader or "",
            "is_consumer_leader": self._is_leader_label(cluster),
            "consumer_desc": consumer.config.description,
        }

    def _streams(self, streams: Iterable[tuple[Labels, HostedStream]]) -> Iterator[Metric]:
        rows = list(streams)
        for name, key in _STREAM_FIELDS.items():
            yield self._gauge(f"stream_{name}", [(labels, getattr(stream.state, key)) for labels, stream in rows])
        for name, key in _LIMITS.items():
            yield self._gauge(f"stream_{name}", [(labels, getattr(stream.config, key)) for labels, stream in rows])
        for kind, sources in (
            ("source", [(labels, source) for labels, stream in rows for source in stream.sources]),
            ("mirror", [(labels, stream.mirror) for labels, stream in rows if stream.mirror is not None]),
        ):
            labelled = [(labels | _source_labels(kind, source), source) for labels, source in sources]
            yield self._gauge(f"stream_{kind}_lag", [(labels, source.lag) for labels, source in labelled])
            active = [(labels, source.active) for labels, source in labelled]
            yield self._gauge(f"stream_{kind}_active_duration_ns", active)

    def _consumers(self, consumers: Iterable[tuple[Labels, HostedConsumer]]) -> Iterator[Metric]:
        rows = list(consumers)
        for name in _CONSUMER_FIELDS:
            yield self._gauge(f"consumer_{name}", [(labels, getattr(consumer, name)) for labels, consumer in rows])
        for position, age_metric in _POSITION_FIELDS.items():
            positions = [(labels, consumer.ts, getattr(consumer, position)) for labels, consumer in rows]
            for key in ("consumer_seq", "stream_seq"):
                sequences = [(labels, getattr(each, key)) for labels, _, each in positions]
                yield self._gauge(f"consumer_{position}_{key}", sequences)
            ages = [
                (labels, parse_timestamp_s(now) - parse_timestamp_s(each.last_active))
                for labels, now, each in positions
                if each.last_active is not None
            ]
            yield self._gauge(f"consumer_{age_metric}", ages)


def _source_labels(kind: str, source: Source) -> Labels:
    return {
        f"{kind}_name": source.name,
        f"{kind}_api": source.external.api,
        f"{kind}_deliver": source.external.deliver,
    }
