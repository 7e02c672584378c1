"""Convert monitoring responses to the `natsfleet_*` metrics.

Connection counters are reported per connection. A sum would decrease when a connection closes, which Prometheus would
treat as a counter reset. The number of objects with series is limited, and omitted ones are counted.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from prometheus_client.metrics_core import Metric

from natsfleet.monitor.metrics.cluster import collect_replication_metrics, collect_router_metrics
from natsfleet.monitor.metrics.exposition import Row, counter, gauge
from natsfleet.monitor.metrics.object_limit import CountedKind, ObjectLimit
from natsfleet.monitor.metrics.problems import collect_problem_metrics
from natsfleet.monitor.metrics.streams import collect_stream_metrics
from natsfleet.monitor.metrics.times import parse_rtt_s, parse_timestamp_s
from natsfleet.monitor.metrics.views import NativeViews
from natsfleet.monitor.system.views import Listener, Peer, Varz
from natsfleet.shared.config.options.node import METRICS_OBJECTS_MAX
from natsfleet.shared.linux.usage import RoleUsage
from natsfleet.shared.problems.harm_checks import NodeReports, check_nodes
from natsfleet.shared.system.reports import Process
from natsfleet.shared.telemetry.release import PRODUCT_VERSION

_KINDS: Final = {"clients": "client", "routes": "route", "gateways": "gateway", "leafs": "leafnode"}
_TRAFFIC: Final = (
    ("received_messages", "Messages received", "in_msgs"),
    ("received_bytes", "Message bytes received", "in_bytes"),
    ("sent_messages", "Messages sent", "out_msgs"),
    ("sent_bytes", "Message bytes sent", "out_bytes"),
)
"""The traffic counters: metric name suffix, help text and JSON field."""


class _Link(NamedTuple):
    """A connection to another server."""

    labels: dict[str, str]
    peer: Peer
    number: int
    """It grows with each connection."""


def collect_metrics(
    views: NativeViews, processes: Iterable[RoleUsage], *, internal_errors: Mapping[str, int]
) -> list[Metric]:
    """Return all metrics of a node.

    `internal_errors` has the counts, by role, that the router does not report.
    """
    router, jetstream = views.nodez, views.groupz
    node, now_s = NodeReports(views.varz.server_name, router, jetstream), time.time()
    problems = list(check_nodes([node], now_s))
    limit = ObjectLimit((router and router.metrics_objects_max) or METRICS_OBJECTS_MAX, problems)
    metrics = [family for collect in _NODE_COLLECTORS for family in collect(views)]
    metrics += [family for collect in _OBJECT_COLLECTORS for family in collect(views, limit)]
    if router:
        metrics += collect_router_metrics(router, limit, now_s)
        internal_errors = {**router.internal_errors, **internal_errors}
    if router and router.has_sites:
        from natsfleet.monitor.metrics.sites import collect_site_metrics  # Lazy import: only a hub needs it.

        metrics += collect_site_metrics(router, limit, now_s)
    if jetstream:
        metrics += collect_replication_metrics(jetstream, limit)
    if jetstream and jetstream.tiers.tiers:
        from natsfleet.monitor.metrics.tiers import collect_tier_metrics  # Lazy import: few nodes have tiers.

        metrics += collect_tier_metrics(jetstream.tiers, limit)
    durables = [
        sample.labels for family in metrics if family.name == "natsfleet_consumer_paused" for sample in family.samples
    ]
    metrics += collect_problem_metrics(node, problems, limit, durables=durables)
    usages: list[RoleUsage | Process] = [*node.processes, *processes]
    metrics += _collect_processes(list({usage.role: usage for usage in usages}.values()))
    help_text = "Unexpected exceptions that ended a connection, a request or the handling of a record."
    errors: list[Row] = [({"role": role.removesuffix("_node")}, count) for role, count in internal_errors.items()]
    metrics.append(counter("natsfleet_internal_errors_total", help_text, errors))
    omitted: list[Row] = [({"kind": kind}, count) for kind, count in limit.left_out.items()]
    metrics.append(
        gauge("natsfleet_metrics_left_out", "Objects without series, because of metrics_objects_max.", omitted)
    )
    # Where `account` is not a display name, it is already the account's ID.
    for sample in (sample for family in metrics for sample in family.samples if "account" in sample.labels):
        sample.labels.setdefault("account_id", sample.labels["account"])
    return metrics


def _collect_server(views: NativeViews) -> Iterator[Metric]:
    varz = views.varz
    labels = {"server_id": varz.server_id, "server_name": varz.server_name}
    labels |= {"cluster": varz.cluster.name, "nats_version": varz.version, "version": PRODUCT_VERSION}
    yield gauge("natsfleet_server_info", "Server identity and version; always 1.", [(labels, 1)])
    is_healthy = float(views.healthz.status == "ok")
    yield gauge("natsfleet_healthy", "1 if /healthz reports ok, otherwise 0.", is_healthy)
    for name, help_text, timestamp in (
        ("start", "Unix time at which the node started.", varz.start),
        ("config_load", "Unix time of the last configuration load.", varz.config_load_time),
    ):
        yield gauge(f"natsfleet_{name}_time_seconds", help_text, parse_timestamp_s(timestamp))
    listeners: dict[str, Varz | Listener] = {
        "client": varz,
        "cluster": varz.cluster,
        "gateway": varz.gateway,
        "leafnodes": varz.leaf,
        "websocket": varz.websocket,
        "mqtt": varz.mqtt,
    }
    yield gauge(
        "natsfleet_certificate_end_time_seconds",
        "Unix time at which a listener's certificate expires.",
        [
            ({"listener": name}, parse_timestamp_s(part.tls_cert_not_after))
            for name, part in listeners.items()
            if part.tls_cert_not_after is not None
        ],
    )
    yield counter(
        "natsfleet_http_requests_total",
        "Requests to the monitoring port.",
        [({"path": path}, count) for path, count in varz.http_req_stats.items()],
    )


def _collect_clients(views: NativeViews) -> Iterator[Metric]:
    varz = views.varz
    yield gauge("natsfleet_connections", "Current client connections.", varz.connections)
    yield gauge("natsfleet_connections_max", "The max_connections limit.", varz.max_connections)
    yield gauge("natsfleet_subscriptions", "Subscriptions in all accounts.", varz.subscriptions)
    yield gauge("natsfleet_route_servers", "Cluster peers with a route to this server.", varz.remotes)
    yield counter("natsfleet_connections_opened_total", "Client connections accepted.", varz.total_connections)
    for name, help_text, key in _TRAFFIC:
        client_total = getattr(varz, key.replace("_", "_client_"))
        rows: list[Row] = [({"peer": "client"}, client_total), ({"peer": "server"}, getattr(varz, key) - client_total)]
        yield counter(f"natsfleet_{name}_total", f"{help_text}, by peer: client or server.", rows)
    for name, help_text in (
        ("slow_consumer", "Slow consumers, by kind: client, route, gateway or leafnode."),
        ("stale_connection", "Connections closed after unanswered pings."),
    ):
        stats = getattr(varz, f"{name}_stats")
        rows = [({"kind": kind}, getattr(stats, kinds)) for kinds, kind in _KINDS.items()]
        yield counter(f"natsfleet_{name}s_total", help_text, rows)


def _collect_engine(views: NativeViews) -> Iterator[Metric]:
    engine = views.expvarz.engine
    if engine is None:
        return  # not a natsfleet server
    for name, help_text, key in (
        ("punts", "Frames deferred to the control plane for a decision, mostly CONNECT.", "punts"),
        ("flush_stalls", "Times a socket's send buffer filled up with output pending.", "flush_stalls"),
        ("publisher_stalls", "Times a publisher was stalled by a nearly full subscriber buffer.", "stalled"),
        ("events_dropped", "Engine events dropped because the control plane fell behind.", "dropped_events"),
    ):
        yield counter(f"natsfleet_engine_{name}_total", help_text, getattr(engine, key))
    for name, help_text, key in (
        ("events_waiting", "Engine events queued for the control plane.", "waiting_events"),
        ("held_output_bytes", "Memory in outbound buffers, which pending_bytes_max limits.", "stuck_bytes"),
    ):
        yield gauge(f"natsfleet_engine_{name}", help_text, getattr(engine, key))


def _collect_mqtt(views: NativeViews) -> Iterator[Metric]:
    mqtt = views.expvarz.mqtt
    if mqtt is None or not views.varz.mqtt.port:
        return
    yield gauge("natsfleet_mqtt_connections", "Current MQTT connections.", mqtt.connections)
    received: list[Row] = [({"qos": qos}, getattr(mqtt, f"received_qos{qos}")) for qos in "012"]
    yield counter("natsfleet_mqtt_received_messages_total", "MQTT messages received, by QoS.", received)
    for name, help_text in (
        ("store_failures", "MQTT messages that JetStream rejected, and connections closed because it failed."),
        ("protocol_errors", "MQTT connections closed for an invalid packet."),
    ):
        yield counter(f"natsfleet_mqtt_{name}_total", help_text, getattr(mqtt, name))


def _collect_accounts(views: NativeViews, limit: ObjectLimit) -> Iterator[Metric]:
    labelled = [({"account": row.name, "account_id": row.acc}, row) for row in views.accstatz.account_statz or ()]
    rows = limit.select(labelled, lambda row: limit.has_problem(row[0]), kind="account").kept
    for name, help_text, key in (
        ("connections", "Current client connections in an account.", "conns"),
        ("leafnode_connections", "Current leafnode connections in an account.", "leafnodes"),
        ("subscriptions", "Subscriptions in an account.", "num_subscriptions"),
    ):
        yield gauge(f"natsfleet_account_{name}", help_text, [(labels, getattr(row, key)) for labels, row in rows])
    for name, help_text, _ in _TRAFFIC:
        direction, unit = name.split("_")
        samples = [
            (labels, getattr(getattr(row, direction), "msgs" if unit == "messages" else unit)) for labels, row in rows
        ]
        yield counter(f"natsfleet_account_{name}_total", f"{help_text} in an account.", samples)
    slow = [(labels, row.slow_consumers) for labels, row in rows]
    yield counter("natsfleet_account_slow_consumers_total", "Slow consumers in an account.", slow)
    waits = [(labels, row.rate_wait_ns / 1e9) for labels, row in rows]
    help_text = "Time that an account's connections have waited for rate limits; its rate is how many wait on average."
    yield counter("natsfleet_account_rate_limit_wait_seconds_total", help_text, waits)


def _collect_routes(views: NativeViews, limit: ObjectLimit) -> Iterator[Metric]:
    links = [
        _Link({"remote": each.remote_name, "account": each.account}, each, each.rid) for each in views.routez.routes
    ]
    yield from _collect_connections("route", "a route", links, limit, pending_key="pending_size")


def _collect_gateways(views: NativeViews, limit: ObjectLimit) -> Iterator[Metric]:
    links = [
        _Link({"remote": name, "direction": direction}, gateway.connection, gateway.connection.cid)
        for name, direction, gateway in views.gatewayz.list_gateways()
        if gateway.connection is not None
    ]
    yield from _collect_connections("gateway", "a gateway connection", links, limit, pending_key="pending_bytes")


def _collect_leafnodes(views: NativeViews, limit: ObjectLimit) -> Iterator[Metric]:
    leafnodes = views.leafz.leafs or ()
    links = [_Link({"remote": each.name, "account": each.account}, each, each.id) for each in leafnodes]
    yield from _collect_connections("leafnode", "a leafnode connection", links, limit, pending_key="")
    # Not limited, because a leafnode without a row would count as missing.
    inbound = {(each.name, each.account) for each in leafnodes if not each.is_spoke}
    connected = [({"remote": name, "account": account}, 1) for name, account in sorted(inbound)]
    yield gauge("natsfleet_leafnode_connected", "1 for each leafnode connected to this hub.", connected)


def _collect_connections(
    kind: CountedKind, description: str, links: Iterable[_Link], limit: ObjectLimit, *, pending_key: str
) -> Iterator[Metric]:
    """Yield metrics for server-to-server connections.

    `pending_key` is the field for pending output, if there is one.
    """
    # The oldest are kept, so that the selection is stable between scrapes.
    kept = limit.select(sorted(links, key=lambda link: link.number), kind=kind).kept
    rows = [(link.labels | {"cid": str(link.number)}, link.peer) for link in kept]
    for name, help_text, key in _TRAFFIC:
        samples = [(labels, getattr(row, key)) for labels, row in rows]
        yield counter(f"natsfleet_{kind}_{name}_total", f"{help_text} over {description}.", samples)
    gauges = [("subscriptions", f"Remote subscriptions on {description}.", "subscriptions")]
    if pending_key:
        gauges.append(("pending_bytes", f"Bytes waiting to be sent on {description}.", pending_key))
    for name, help_text, key in gauges:
        yield gauge(f"natsfleet_{kind}_{name}", help_text, [(labels, getattr(row, key)) for labels, row in rows])
    yield gauge(
        f"natsfleet_{kind}_round_trip_seconds",
        f"Last measured round-trip time of {description}.",
        [(labels, parse_rtt_s(row.rtt)) for labels, row in rows if row.rtt],
    )


def _collect_processes(processes: Sequence[RoleUsage | Process]) -> Iterator[Metric]:
    def rows(value: Callable[[RoleUsage | Process], float]) -> list[Row]:
        return [({"role": process.role}, value(process)) for process in processes]

    yield counter("natsfleet_process_cpu_seconds_total", "CPU time used by a role.", rows(lambda p: p.cpu_s))
    for name, help_text, value in (
        ("resident_memory_bytes", "Resident memory of a role.", lambda p: p.resident_bytes),
        ("open_fds", "Open file descriptors of a role.", lambda p: p.open_fds),
        ("start_time_seconds", "Unix time at which a role's process last started.", lambda p: p.started_s),
    ):
        yield gauge(f"natsfleet_process_{name}", help_text, rows(value))


_NODE_COLLECTORS: Final = (_collect_server, _collect_clients, _collect_engine, _collect_mqtt)
_OBJECT_COLLECTORS: Final = (
    _collect_accounts,
    _collect_routes,
    _collect_gateways,
    _collect_leafnodes,
    collect_stream_metrics,
)
