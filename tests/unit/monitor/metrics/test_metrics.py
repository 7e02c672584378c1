"""Views turned into metrics, under their own names and under those of the exporter."""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from prometheus_client.openmetrics.parser import text_string_to_metric_families as read_openmetrics
from prometheus_client.parser import text_string_to_metric_families as read_plain

from services.monitor.metrics import exposition, native
from services.monitor.metrics.exporter import ExporterNames
from services.monitor.metrics.exposition import ROWS_MAX
from services.shared.runtime.node_usage import RoleUsage
from tests.kit.recorded_pages import recorded_page

Values = dict[tuple[str, tuple[tuple[str, str], ...]], float]

ENGINE = {
    "punts": 9, "flush_stalls": 2, "stalled": 3, "stuck_bytes": 4096, "waiting_events": 1, "dropped_events": 0,
}  # fmt: skip
ROUTER = RoleUsage(role="router", cpu_s=1.5, resident_bytes=30_000_000, open_fds=20, started_s=1_700_000_000.25)


def views(**changed: Any) -> dict[str, Any]:
    return {
        "varz": recorded_page("varz-single-full"),
        "expvarz": {"engine": ENGINE},
        "healthz": {"status": "ok"},
        "accstatz": recorded_page("accstatz-single-unused"),
        "routez": recorded_page("routez-cluster"),
        "gatewayz": recorded_page("gatewayz-gw"),
        "leafz": recorded_page("leafz-cluster-hub-subs"),
        "subsz": recorded_page("subsz-single"),
        "connz": recorded_page("connz-single"),
        "jsz": recorded_page("jsz-single-consumers-config-raft"),
        **changed,
    }


def told(*, in_openmetrics: bool = True, **changed: Any) -> Values:
    text, _ = exposition.written(native.families(views(**changed), [ROUTER]), in_openmetrics=in_openmetrics)
    return values(text.decode(), in_openmetrics=in_openmetrics)


def values(text: str, *, in_openmetrics: bool) -> Values:
    read = read_openmetrics if in_openmetrics else read_plain
    return {
        (sample.name, tuple(sorted(sample.labels.items()))): sample.value
        for family in read(text)
        for sample in family.samples
    }


def one(found: Values, name: str, **labels: str) -> float:
    return found[name, tuple(sorted(labels.items()))]


def test_a_server_is_told_of_with_its_traffic_and_its_troubles() -> None:
    varz = recorded_page("varz-single-full")
    varz |= {"in_msgs": 100, "in_client_msgs": 60}
    varz["slow_consumer_stats"] |= {"routes": 2}
    found = told(varz=varz)
    assert one(found, "natsfleet_received_messages_total", peer="client") == 60
    assert one(found, "natsfleet_received_messages_total", peer="server") == 40
    assert one(found, "natsfleet_slow_consumers_total", kind="route") == 2
    assert one(found, "natsfleet_connections_max") == varz["max_connections"]
    assert one(found, "natsfleet_healthy") == 1
    assert one(found, "natsfleet_http_requests_total", path="/varz") == varz["http_req_stats"]["/varz"]


def test_what_the_engine_and_the_processes_take_is_told() -> None:
    found = told()
    assert one(found, "natsfleet_engine_punts_total") == 9
    assert one(found, "natsfleet_engine_held_output_bytes") == 4096
    assert one(found, "natsfleet_process_cpu_seconds_total", role="router") == 1.5
    assert one(found, "natsfleet_process_start_time_seconds", role="router") == 1_700_000_000.25


def test_each_connection_to_another_server_has_counters_of_its_own() -> None:
    found = told()
    route = recorded_page("routez-cluster")["routes"][1]
    labels = {"remote": route["remote_name"], "account": "", "cid": str(route["rid"])}
    assert one(found, "natsfleet_route_received_messages_total", **labels) == route["in_msgs"]
    assert one(found, "natsfleet_route_round_trip_seconds", **labels) == 0.000231
    assert one(found, "natsfleet_gateway_sent_bytes_total", remote="GB", direction="outbound", cid="6") == 6566
    assert one(found, "natsfleet_leafnode_sent_messages_total", remote="leaf1", account="APP", cid="25") == 3


def test_certificates_are_told_of_by_listener() -> None:
    found = told(varz=recorded_page("varz-tls-ws-mqtt"))
    listeners = {dict(labels)["listener"] for name, labels in found if name == "natsfleet_certificate_end_time_seconds"}
    assert listeners == {"client", "websocket"}


def test_accounts_beyond_the_bound_are_counted_only() -> None:
    accstatz = recorded_page("accstatz-single-unused")
    accstatz["account_statz"] = [
        {**accstatz["account_statz"][0], "name": f"A{number}"} for number in range(ROWS_MAX + 7)
    ]
    found = told(accstatz=accstatz)
    told_of = [labels for name, labels in found if name == "natsfleet_account_connections"]
    assert told_of == [(("account", f"A{number}"),) for number in range(ROWS_MAX)]
    assert one(found, "natsfleet_metrics_left_out", kind="account") == 7
    assert one(found, "natsfleet_metrics_left_out", kind="route") == 0


def test_every_metric_is_documented() -> None:
    varz, jsz = recorded_page("varz-tls-ws-mqtt"), recorded_page("jsz-single-consumers-config-raft")
    account = jsz["account_details"][0] | {"reserved_memory": 1, "reserved_storage": 1}
    account["stream_detail"][0] |= {"cluster": {}, "mirror": {"name": "ORIGIN", "lag": 0}}
    nodez = {
        "version": "1",
        "has_jetstream": True,
        "processes": [],
        "expiries": [{"kind": "certificate", "name": "a.pem", "time_s": 1}],
        "unreachable_routes": [],
        "leaf_remotes": 0,
        "leaf_remotes_connected": 0,
    }
    replica = {"leader": "a", "followers": [{"name": "b", "is_current": True}]}
    group = {"configured_replicas": 2, "peers": ["a", "b"], "replica": replica}
    groupz = {"name": "a", "reachable": {}, "groups": [group, group | {"stream": "S"}]}
    samples = told(varz=varz, jsz=jsz | {"account_details": [account]}, nodez=nodez, groupz=groupz)
    names = {re.sub(r"_(bucket|count|sum)$", "", name) for name, _ in samples}
    page = (Path(__file__).parents[4] / "docs" / "metrics.md").read_text(encoding="utf-8")
    assert set(re.findall(r"`(natsfleet_\w+)`", page)) == names


def test_both_formats_say_the_same() -> None:
    assert told(in_openmetrics=False) == told()


def exported(**changed: Any) -> Values:
    detail: Mapping[str, Any] = recorded_page("accountz-full-APP")["account_detail"]
    names = ExporterNames(prefix="gnatsd", server_id="N1")
    text, _ = exposition.written(names.families(views(**changed), [detail]), in_openmetrics=False)
    return values(text.decode(), in_openmetrics=False)


def test_numbers_of_varz_are_named_by_where_they_stand() -> None:
    varz = recorded_page("varz-single-full")
    found = exported()
    assert one(found, "gnatsd_varz_slow_consumer_stats_clients", server_id="N1") == 0
    assert one(found, "gnatsd_varz_http_req_stats_varz", server_id="N1") == varz["http_req_stats"]["/varz"]
    assert one(found, "gnatsd_varz_version", server_id="N1", value=varz["version"]) == 1
    assert one(found, "gnatsd_varz_start", server_id="N1") > 1_700_000_000_000
    assert not [name for name, _ in found if name.startswith(("gnatsd_varz_leaf_", "gnatsd_varz_auth_required"))]


def test_zero_is_well_under_the_names_of_the_exporter() -> None:
    assert one(exported(), "gnatsd_healthz_status", server_id="N1") == 0
    assert one(exported(healthz={"status": "unavailable"}), "gnatsd_healthz_status", server_id="N1") == 1


def test_gateways_are_told_of_with_times_in_seconds() -> None:
    labels = {"server_id": "N1", "gateway_name": "GA", "cid": "6", "remote_gateway_name": "GB"}
    assert one(exported(), "gnatsd_gatewayz_outbound_gateway_conn_uptime_seconds", **labels) == 38
    assert one(exported(), "gnatsd_gatewayz_outbound_gateway_conn_rtt", **labels) == 0.000331
