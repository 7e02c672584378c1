"""Metrics named as in prometheus-nats-exporter, so that its dashboards work without running it.

As in the exporter, every number in `varz`, `subsz` and `routez` becomes a metric named after its JSON path, and the
other endpoints have fixed names. All metrics are gauges, labelled with `server_id`.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import chain
from operator import attrgetter
from typing import Any, Final

from prometheus_client.metrics_core import Metric

from natsfleet.monitor.metrics.exporter_streams import ExporterStreamMetrics
from natsfleet.monitor.metrics.exposition import Row, gauge
from natsfleet.monitor.metrics.times import parse_rtt_s, parse_timestamp_s, parse_uptime_s
from natsfleet.monitor.metrics.views import ExporterViews
from natsfleet.monitor.system.jsz import Jsz
from natsfleet.monitor.system.views import (
    AccountDetail,
    Accstatz,
    Connection,
    Connz,
    Gatewayz,
    Healthz,
    Leafnode,
    Leafz,
    RemoteGateway,
    Varz,
)

PREFIX: Final = "gnatsd"
STREAMS_PREFIX: Final = "jetstream"

View = Mapping[str, Any]

_EXCLUDED_FIELDS: Final = frozenset(
    {
        "leaf",
        "trusted_operators_claim",
        "cluster_tls_timeout",
        "cluster_cluster_port",
        "cluster_auth_timeout",
        "gateway_port",
        "gateway_auth_timeout",
        "gateway_tls_timeout",
        "gateway_connect_retries",
    }
)
_STRING_FIELDS: Final = frozenset({"server_id", "server_name", "version", "domain", "leader", "name"})
_TIMESTAMP_FIELDS: Final = frozenset({"start", "config_load_time"})
_SUMMED_FIELDS: Final = ("pending_bytes", "subscriptions", "in_bytes", "out_bytes", "in_msgs", "out_msgs")
_LIMITS: Final = ("subs", "data", "payload", "imports", "exports", "wildcards", "conn", "leaf")


class ExporterMetrics:
    """Exporter-compatible metrics for one server. A non-empty `prefix` replaces both default name prefixes."""

    def __init__(self, *, prefix: str, server_id: str) -> None:
        self._prefix = prefix or PREFIX
        self._streams_prefix = prefix or STREAMS_PREFIX
        self._labels = {"server_id": server_id}

    def collect(self, views: ExporterViews, accounts: Iterable[AccountDetail]) -> list[Metric]:
        """Return all metrics."""
        flattened = [self._collect_flattened(endpoint, page) for endpoint, page in views.flattened.items()]
        return [
            *chain.from_iterable(flattened),
            *self._connz(views.connz),
            *self._healthz(views.healthz),
            *self._gatewayz(views.gatewayz),
            *self._leafz(views.leafz),
            *self._accstatz(views.accstatz),
            *self._accountz(accounts),
            *self._jsz(views.varz, views.jsz),
        ]

    def _gauge(self, name: str, rows: Iterable[Row]) -> Metric:
        return gauge(f"{self._prefix}_{name}", name, [({**self._labels, **labels}, value) for labels, value in rows])

    def _collect_flattened(self, endpoint: str, view: View) -> Iterator[Metric]:
        for path, value in _flatten(view):
            name = f"{endpoint}_{re.sub('_+', '_', '_'.join(path).replace('/', '_')).strip('_')}"
            if isinstance(value, str):
                yield self._gauge(
                    name, [({"value": value}, 1)] if path[-1] in _STRING_FIELDS else [({}, _parse_timestamp_ms(value))]
                )
            else:
                yield self._gauge(name, [({}, value)])

    def _connz(self, view: Connz) -> Iterator[Metric]:
        for name in ("num_connections", "total", "offset", "limit"):
            yield self._gauge(f"connz_{name}", [({}, getattr(view, name))])
        for name in _SUMMED_FIELDS:
            yield self._gauge(f"connz_{name}", [({}, sum(getattr(row, name) for row in view.connections or ()))])

    def _healthz(self, view: Healthz) -> Iterator[Metric]:
        # As in the exporter, 0 means healthy.
        is_healthy = view.status == "ok"
        yield self._gauge("healthz_status", [({}, float(not is_healthy))])
        yield self._gauge("healthz_status_value", [({"value": view.status}, float(is_healthy))])

    def _gatewayz(self, view: Gatewayz) -> Iterator[Metric]:
        for direction in ("outbound", "inbound"):
            rows = [
                (_gateway_labels(view, each), each.gateway)
                for each in view.list_gateways()
                if each.direction == direction
            ]
            prefix = f"gatewayz_{direction}_gateway"
            yield self._gauge(f"{prefix}_configured", [(labels, float(entry.configured)) for labels, entry in rows])
            connected = [(labels, entry.connection) for labels, entry in rows if entry.connection is not None]
            for name, read in _GATEWAY_METRICS:
                yield self._gauge(f"{prefix}_conn_{name}", [(labels, read(entry)) for labels, entry in connected])

    def _leafz(self, view: Leafz) -> Iterator[Metric]:
        rows = [(_leaf_labels(leaf), leaf) for leaf in view.leafs or ()]
        yield self._gauge("leafz_conn_nodes_total", [({}, view.leafnodes)])
        yield self._gauge("leafz_info", [(labels, 1) for labels, _ in rows])
        yield self._gauge("leafz_conn_rtt", [(labels, parse_rtt_s(leaf.rtt)) for labels, leaf in rows])
        for name in ("in_msgs", "out_msgs", "in_bytes", "out_bytes"):
            yield self._gauge(f"leafz_conn_{name}", [(labels, getattr(leaf, name)) for labels, leaf in rows])
        subscriptions = [(labels, leaf.subscriptions) for labels, leaf in rows]
        yield self._gauge("leafz_conn_subscriptions_total", subscriptions)

    def _accstatz(self, view: Accstatz) -> Iterator[Metric]:
        rows = [
            ({"account": row.acc, "account_id": row.acc, "account_name": row.name}, row)
            for row in view.account_statz or ()
        ]
        for name, path in _ACCOUNT_METRICS:
            yield self._gauge(f"accstatz_{name}", [(labels, attrgetter(path)(row)) for labels, row in rows])

    def _accountz(self, accounts: Iterable[AccountDetail]) -> Iterator[Metric]:
        rows = [({"account_id": entry.account_name, "account_name": entry.name_tag}, entry) for entry in accounts]
        for name in ("client_connections", "leafnode_connections", "subscriptions"):
            yield self._gauge(f"accountz_{name}", [(labels, getattr(entry, name)) for labels, entry in rows])
        for name in ("is_system", "expired", "complete", "jetstream_enabled"):
            yield self._gauge(f"accountz_{name}", [(labels, float(getattr(entry, name))) for labels, entry in rows])
        for name in _LIMITS:
            limits = [(labels, float(getattr(entry.decoded_jwt.nats.limits, name))) for labels, entry in rows]
            yield self._gauge(f"accountz_limit_{name}", limits)

    def _jsz(self, varz: Varz, jsz: Jsz | None) -> Iterator[Metric]:
        if jsz is not None:
            server_id = self._labels["server_id"]
            streams = ExporterStreamMetrics(
                jsz, prefix=self._streams_prefix, server_id=server_id, server_name=varz.server_name
            )
            yield from streams.collect()


_GATEWAY_METRICS: Final[Iterable[tuple[str, Callable[[Connection], float]]]] = (
    ("start_time_seconds", lambda entry: int(parse_timestamp_s(entry.start))),
    ("last_activity_seconds", lambda entry: int(parse_timestamp_s(entry.last_activity))),
    ("uptime_seconds", lambda entry: parse_uptime_s(entry.uptime)),
    ("idle_seconds", lambda entry: parse_uptime_s(entry.idle)),
    ("rtt", lambda entry: parse_rtt_s(entry.rtt)),
    ("pending_bytes", lambda entry: entry.pending_bytes),
    ("in_msgs", lambda entry: entry.in_msgs),
    ("out_msgs", lambda entry: entry.out_msgs),
    ("in_bytes", lambda entry: entry.in_bytes),
    ("out_bytes", lambda entry: entry.out_bytes),
    ("subscriptions", lambda entry: entry.subscriptions),
)
_ACCOUNT_METRICS: Final = (
    ("current_connections", "conns"),
    ("total_connections", "total_conns"),
    ("subscriptions", "num_subscriptions"),
    ("leaf_nodes", "leafnodes"),
    ("sent_messages", "sent.msgs"),
    ("sent_bytes", "sent.bytes"),
    ("received_messages", "received.msgs"),
    ("received_bytes", "received.bytes"),
    ("slow_consumers", "slow_consumers"),
)


def _flatten(view: View, *parents: str) -> Iterator[tuple[tuple[str, ...], str | float]]:
    """Yield the JSON path and value of every number and every exported string."""
    for key, value in view.items():
        path = (*parents, key)
        if "_".join(path) in _EXCLUDED_FIELDS:
            continue
        if isinstance(value, Mapping):
            yield from _flatten(value, *path)
        elif (isinstance(value, int | float) and not isinstance(value, bool)) or (
            isinstance(value, str) and (key in _STRING_FIELDS or (key in _TIMESTAMP_FIELDS and not parents))
        ):
            yield path, value


def _parse_timestamp_ms(text: str) -> int:
    return int(parse_timestamp_s(text) * 1000)


def _gateway_labels(view: Gatewayz, remote: RemoteGateway) -> dict[str, str]:
    connection = remote.gateway.connection
    return {
        "gateway_name": view.name,
        "cid": str(connection.cid if connection else 0),
        "remote_gateway_name": remote.name,
    }


def _leaf_labels(leaf: Leafnode) -> dict[str, str]:
    account = leaf.account
    return {
        "account": account,
        "account_id": account,
        "ip": leaf.ip,
        "port": str(leaf.port),
        "name": leaf.name,
    }
