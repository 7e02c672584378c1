"""The metrics of a node under their own names (`docs/metrics.md`). Pure: views in, metrics out.

Counters of connections are told one by one, not added up: a sum falls when one of several ends, which Prometheus would take
for a restart. How many rows there may be of a kind is bounded; what is left out is counted.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from operator import itemgetter
from typing import Any, Final

import msgspec
from prometheus_client.metrics_core import Metric

from services.monitor.metrics.cluster import replication_metrics, router_metrics
from services.monitor.metrics.exposition import ALONE, ROWS_MAX, Row, metric
from services.monitor.metrics.readings import epoch_s, round_trip_s
from services.monitor.metrics.streams import left_out, stream_metrics
from services.shared.member.reports import JetStreamReport, Process, RouterReport
from services.shared.runtime.node_usage import RoleUsage
from services.shared.telemetry.release import PRODUCT_VERSION

View = Mapping[str, Any]
Views = Mapping[str, View]

_KINDS: Final = {"clients": "client", "routes": "route", "gateways": "gateway", "leafs": "leafnode"}
_TRAFFIC: Final = (
    ("received_messages", "Messages received", "in_msgs"),
    ("received_bytes", "Bytes of messages received", "in_bytes"),
    ("sent_messages", "Messages sent", "out_msgs"),
    ("sent_bytes", "Bytes of messages sent", "out_bytes"),
)
"""What is told of traffic: the end of a name, what it means, and where a view has it."""
_CERTIFICATES: Final = {"cluster": "cluster", "gateway": "gateway", "leaf": "leafnodes", "websocket": "websocket"}


def families(views: Views, processes: Iterable[RoleUsage]) -> list[Metric]:
    """All metrics of a node. `views` are those named in `page.NATIVE_VIEWS`."""
    found = [made for section in SECTIONS for made in section(views)]
    # Separately started roles report their own processes.
    by_role: dict[str, RoleUsage | Process] = {}
    if views.get("nodez"):
        router = msgspec.convert(views["nodez"], RouterReport)
        found += router_metrics(router)
        by_role |= {process.role: process for process in router.processes}
    if views.get("groupz"):
        jetstream = msgspec.convert(views["groupz"], JetStreamReport)
        found += replication_metrics(jetstream)
        by_role |= {jetstream.process.role: jetstream.process} if jetstream.process else {}
    found += _processes(list((by_role | {process.role: process for process in processes}).values()))
    found.append(_left_out(views))
    return found


def _server(views: Views) -> Iterator[Metric]:
    varz = views["varz"]
    about = {name: str(varz[name]) for name in ("server_id", "server_name")}
    about |= {"cluster": varz["cluster"].get("name", ""), "nats_version": varz["version"], "version": PRODUCT_VERSION}
    yield metric("gauge", "natsfleet_server_info", "Which server this is; always 1.", [(about, 1)])
    is_healthy = float(views["healthz"]["status"] == "ok")
    yield metric("gauge", "natsfleet_healthy", "1 while /healthz says ok, else 0.", [(ALONE, is_healthy)])
    for name, text, at in (
        ("start", "When the node started.", varz["start"]),
        ("config_load", "When its configuration was read last.", varz["config_load_time"]),
    ):
        yield metric("gauge", f"natsfleet_{name}_time_seconds", text, [(ALONE, epoch_s(at))])
    ends = {"client": varz, **{name: varz[part] for part, name in _CERTIFICATES.items()}}
    yield metric(
        "gauge", "natsfleet_certificate_end_time_seconds", "When the certificate of a listener runs out.",
        [
            ({"listener": name}, epoch_s(part["tls_cert_not_after"]))
            for name, part in ends.items()
            if "tls_cert_not_after" in part
        ],
    )  # fmt: skip
    yield metric(
        "counter", "natsfleet_http_requests_total", "Requests to the monitoring port.",
        [({"path": path}, count) for path, count in varz["http_req_stats"].items()],
    )  # fmt: skip


def _clients(views: Views) -> Iterator[Metric]:
    varz = views["varz"]
    for name, text, value in (
        ("connections", "Clients that are connected.", varz["connections"]),
        ("connections_max", "Clients that may be connected at a time.", varz["max_connections"]),
        ("subscriptions", "Subscriptions in all accounts.", varz["subscriptions"]),
        ("route_servers", "Other servers of the cluster with routes to this one.", varz["remotes"]),
    ):
        yield metric("gauge", f"natsfleet_{name}", text, [(ALONE, value)])
    opened = varz["total_connections"]
    yield metric("counter", "natsfleet_connections_opened_total", "Clients that ever came.", [(ALONE, opened)])
    for name, text, of in _TRAFFIC:
        of_clients = varz[of.replace("_", "_client_")]
        rows: list[Row] = [({"peer": "client"}, of_clients), ({"peer": "server"}, varz[of] - of_clients)]
        yield metric("counter", f"natsfleet_{name}_total", f"{text}, by what the other end is.", rows)
    for name, text in (
        ("slow_consumer", "Times that a connection was too slow to take what it was sent."),
        ("stale_connection", "Connections that were closed because they answered no pings."),
    ):
        stats = varz[f"{name}_stats"]
        rows = [({"kind": kind}, stats[kinds]) for kinds, kind in _KINDS.items()]
        yield metric("counter", f"natsfleet_{name}s_total", text, rows)


def _engine(views: Views) -> Iterator[Metric]:
    engine = views["expvarz"].get("engine")
    if engine is None:
        return  # another kind of server
    for name, text, of in (
        ("punts", "Frames that waited for a decision of the control plane.", "punts"),
        ("flush_stalls", "Times that a socket began to take less than there was for it.", "flush_stalls"),
        ("publisher_stalls", "Times that a publisher had to rest for a receiver that was nearly full.", "stalled"),
        ("events_dropped", "Reports to the control plane that were lost because it was too slow.", "dropped_events"),
    ):
        yield metric("counter", f"natsfleet_engine_{name}_total", text, [(ALONE, engine[of])])
    for name, text, of in (
        ("events_waiting", "Reports that the control plane has not read yet.", "waiting_events"),
        ("held_output_bytes", "Memory for output that slow sockets have not taken yet.", "stuck_bytes"),
    ):
        yield metric("gauge", f"natsfleet_engine_{name}", text, [(ALONE, engine[of])])


def _accounts(views: Views) -> Iterator[Metric]:
    rows = [({"account": row["name"]}, row) for row in views["accstatz"]["account_statz"][:ROWS_MAX]]
    for name, text, of in (
        ("connections", "Clients of an account that are connected.", "conns"),
        ("leafnode_connections", "Leaf node connections of an account.", "leafnodes"),
        ("subscriptions", "Subscriptions in an account.", "num_subscriptions"),
    ):
        yield metric("gauge", f"natsfleet_account_{name}", text, [(labels, row[of]) for labels, row in rows])
    for name, text, _ in _TRAFFIC:
        direction, unit = name.split("_")
        moved = [(labels, row[direction]["msgs" if unit == "messages" else unit]) for labels, row in rows]
        yield metric("counter", f"natsfleet_account_{name}_total", f"{text} in an account.", moved)
    slow = [(labels, row["slow_consumers"]) for labels, row in rows]
    yield metric("counter", "natsfleet_account_slow_consumers_total", "Times that a client was too slow.", slow)


def _routes(views: Views) -> Iterator[Metric]:
    rows = _oldest(views["routez"]["routes"], "rid")
    labelled = [
        ({"remote": row["remote_name"], "account": row.get("account", ""), "cid": str(row["rid"])}, row) for row in rows
    ]
    yield from _connections("route", "a route", labelled, pending="pending_size")


def _gateways(views: Views) -> Iterator[Metric]:
    rows = _oldest(_gateway_rows(views["gatewayz"]), "cid")
    labelled = [({"remote": row["remote"], "direction": row["direction"], "cid": str(row["cid"])}, row) for row in rows]
    yield from _connections("gateway", "a gateway connection", labelled, pending="pending_bytes")


def _gateway_rows(gatewayz: View) -> list[dict[str, Any]]:
    """Every connection, with the cluster it leads to."""
    outbound = [("outbound", name, gateway) for name, gateway in gatewayz["outbound_gateways"].items()]
    inbound = [("inbound", name, gateway) for name, all_ in gatewayz["inbound_gateways"].items() for gateway in all_]
    return [
        {**gateway["connection"], "remote": name, "direction": direction}
        for direction, name, gateway in outbound + inbound
        if "connection" in gateway
    ]


def _leafnodes(views: Views) -> Iterator[Metric]:
    rows = _oldest(views["leafz"]["leafs"], "id")
    labelled = [({"remote": row["name"], "account": row["account"], "cid": str(row["id"])}, row) for row in rows]
    yield from _connections("leafnode", "a leaf node connection", labelled, pending="")
    # Not limited to ROWS_MAX: a leafnode without a row would count as missing.
    inbound = {(row["name"], row["account"]) for row in views["leafz"]["leafs"] if not row.get("is_spoke")}
    connected = [({"remote": name, "account": account}, 1) for name, account in sorted(inbound)]
    yield metric(
        "gauge", "natsfleet_leafnode_connected", "1 for each leafnode of which this node is the hub.", connected
    )


def _connections(
    kind: str, what: str, rows: Sequence[tuple[dict[str, str], View]], *, pending: str
) -> Iterator[Metric]:
    """What is told of connections to other servers; `pending` names the output that waits, where the view has it."""
    for name, text, of in _TRAFFIC:
        moved = [(labels, row[of]) for labels, row in rows]
        yield metric("counter", f"natsfleet_{kind}_{name}_total", f"{text} over {what}.", moved)
    gauges = [("subscriptions", f"Subjects wanted by the other end of {what}.", "subscriptions")]
    if pending:
        gauges.append(("pending_bytes", f"Output that waits for {what}.", pending))
    for name, text, of in gauges:
        yield metric("gauge", f"natsfleet_{kind}_{name}", text, [(labels, row[of]) for labels, row in rows])
    yield metric(
        "gauge", f"natsfleet_{kind}_round_trip_seconds", f"Round trip over {what}, as measured last.",
        [(labels, round_trip_s(row["rtt"])) for labels, row in rows if "rtt" in row],
    )  # fmt: skip


def _oldest(rows: Iterable[dict[str, Any]], number: str) -> list[dict[str, Any]]:
    """The first of them, so that the same ones are told of each time."""
    return sorted(rows, key=itemgetter(number))[:ROWS_MAX]


def _processes(processes: Sequence[RoleUsage | Process]) -> Iterator[Metric]:
    def rows(value: Callable[[RoleUsage | Process], float]) -> list[Row]:
        return [({"role": process.role}, value(process)) for process in processes]

    yield metric("counter", "natsfleet_process_cpu_seconds_total", "Processor time of a role.", rows(lambda p: p.cpu_s))
    for name, text, value in (
        ("resident_memory_bytes", "Resident memory of a role.", lambda p: p.resident_bytes),
        ("open_fds", "Descriptors that a role has open.", lambda p: p.open_fds),
        ("start_time_seconds", "When the process of a role started.", lambda p: p.started_s),
    ):
        yield metric("gauge", f"natsfleet_process_{name}", text, rows(value))


def _left_out(views: Views) -> Metric:
    rows = {
        "account": views["accstatz"]["account_statz"],
        "route": views["routez"]["routes"],
        "gateway": _gateway_rows(views["gatewayz"]),
        "leafnode": views["leafz"]["leafs"],
    }
    text = f"What no metric tells of, because there are more than {ROWS_MAX} of a kind."
    counts = {kind: max(0, len(of) - ROWS_MAX) for kind, of in rows.items()} | left_out(views)
    left = [({"kind": kind}, count) for kind, count in counts.items()]
    return metric("gauge", "natsfleet_metrics_left_out", text, left)


SECTIONS: Final = (_server, _clients, _engine, _accounts, _routes, _gateways, _leafnodes, stream_metrics)
"""What is told of, in the order of the page."""
