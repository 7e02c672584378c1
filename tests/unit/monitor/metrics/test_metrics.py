"""Tests for converting monitoring responses to native and exporter-compatible metrics."""

from __future__ import annotations

from typing import Any

import msgspec
from prometheus_client.openmetrics.parser import text_string_to_metric_families as read_openmetrics
from prometheus_client.parser import text_string_to_metric_families as read_plain

from natsfleet.monitor.metrics import exposition, native
from natsfleet.monitor.metrics.endpoint import FLATTENED_VIEWS
from natsfleet.monitor.metrics.exporter import ExporterMetrics
from natsfleet.monitor.metrics.views import ExporterViews, NativeViews
from natsfleet.monitor.system.views import AccountDetail
from natsfleet.shared.config.options.node import METRICS_OBJECTS_MAX
from natsfleet.shared.linux.usage import RoleUsage
from tests.kit.recorded_pages import load_recorded_page

Values = dict[tuple[str, tuple[tuple[str, str], ...]], float]

ENGINE = {
    "punts": 9,
    "flush_stalls": 2,
    "stalled": 3,
    "stuck_bytes": 4096,
    "waiting_events": 1,
    "dropped_events": 0,
}
ROUTER = RoleUsage(role="router", cpu_s=1.5, resident_bytes=30_000_000, open_fds=20, started_s=1_700_000_000.25)


def views(**overrides: Any) -> dict[str, Any]:
    return {
        "varz": load_recorded_page("varz-single-full"),
        "expvarz": {"engine": ENGINE},
        "healthz": {"status": "ok"},
        "accstatz": load_recorded_page("accstatz-single-unused"),
        "routez": load_recorded_page("routez-cluster"),
        "gatewayz": load_recorded_page("gatewayz-gw"),
        "leafz": load_recorded_page("leafz-cluster-hub-subs"),
        "subsz": load_recorded_page("subsz-single"),
        "connz": load_recorded_page("connz-single"),
        "jsz": load_recorded_page("jsz-single-consumers-config-raft"),
        **overrides,
    }


def scrape(*, use_openmetrics: bool = True, **overrides: Any) -> Values:
    text, _ = exposition.encode_metrics(
        native.collect_metrics(
            msgspec.convert(views(**overrides), NativeViews), [ROUTER], internal_errors={"monitor": 0}
        ),
        use_openmetrics=use_openmetrics,
    )
    return parse_samples(text.decode(), use_openmetrics=use_openmetrics)


def parse_samples(text: str, *, use_openmetrics: bool) -> Values:
    read = read_openmetrics if use_openmetrics else read_plain
    return {
        (sample.name, tuple(sorted(sample.labels.items()))): sample.value
        for family in read(text)
        for sample in family.samples
    }


def get_sample(samples: Values, name: str, **labels: str) -> float:
    return samples[name, tuple(sorted(labels.items()))]


def test_server_traffic_and_health_metrics() -> None:
    varz = load_recorded_page("varz-single-full")
    varz |= {"in_msgs": 100, "in_client_msgs": 60}
    varz["slow_consumer_stats"] |= {"routes": 2}
    samples = scrape(varz=varz)
    assert get_sample(samples, "natsfleet_received_messages_total", peer="client") == 60
    assert get_sample(samples, "natsfleet_received_messages_total", peer="server") == 40
    assert get_sample(samples, "natsfleet_slow_consumers_total", kind="route") == 2
    assert get_sample(samples, "natsfleet_connections_max") == varz["max_connections"]
    assert get_sample(samples, "natsfleet_healthy") == 1
    assert get_sample(samples, "natsfleet_http_requests_total", path="/varz") == varz["http_req_stats"]["/varz"]


def test_engine_and_process_metrics() -> None:
    samples = scrape()
    assert get_sample(samples, "natsfleet_engine_punts_total") == 9
    assert get_sample(samples, "natsfleet_engine_held_output_bytes") == 4096
    assert get_sample(samples, "natsfleet_process_cpu_seconds_total", role="router") == 1.5
    assert get_sample(samples, "natsfleet_process_start_time_seconds", role="router") == 1_700_000_000.25


def test_server_connections_have_separate_counters() -> None:
    samples = scrape()
    route = load_recorded_page("routez-cluster")["routes"][1]
    labels = {"remote": route["remote_name"], "account": "", "account_id": "", "cid": str(route["rid"])}
    assert get_sample(samples, "natsfleet_route_received_messages_total", **labels) == route["in_msgs"]
    assert get_sample(samples, "natsfleet_route_round_trip_seconds", **labels) == 0.000231
    assert get_sample(samples, "natsfleet_gateway_sent_bytes_total", remote="GB", direction="outbound", cid="6") == 6566
    labels = {"remote": "leaf1", "account": "APP", "account_id": "APP", "cid": "25"}
    assert get_sample(samples, "natsfleet_leafnode_sent_messages_total", **labels) == 3


def test_certificate_expiry_per_listener() -> None:
    samples = scrape(varz=load_recorded_page("varz-tls-ws-mqtt"))
    listeners = {
        dict(labels)["listener"] for name, labels in samples if name == "natsfleet_certificate_end_time_seconds"
    }
    assert listeners == {"client", "websocket"}


def test_accounts_over_limit_are_counted_as_omitted() -> None:
    accstatz = load_recorded_page("accstatz-single-unused")
    accstatz["account_statz"] = [
        {**accstatz["account_statz"][0], "name": f"A{number}", "acc": f"K{number}"}
        for number in range(METRICS_OBJECTS_MAX + 7)
    ]
    samples = scrape(accstatz=accstatz)
    reported = [labels for name, labels in samples if name == "natsfleet_account_connections"]
    assert reported == [
        (("account", f"A{number}"), ("account_id", f"K{number}")) for number in range(METRICS_OBJECTS_MAX)
    ]
    assert get_sample(samples, "natsfleet_metrics_left_out", kind="account") == 7
    assert get_sample(samples, "natsfleet_metrics_left_out", kind="route") == 0


def test_each_object_that_an_alert_is_about_has_its_series() -> None:
    names = [f"x{number}" for number in range(METRICS_OBJECTS_MAX + 44)]
    nodez = {
        "version": "1",
        "has_jetstream": True,
        "processes": [],
        "expiries": [{"kind": "account_jwt", "name": name, "time_s": 1} for name in names],
        "unreachable_routes": [],
        "expected_leafnodes": names,
        "harms": [
            {"cause": "dropped", "account": name, "total": 1, "recent": 1, "since_s": 1, "last_s": 1} for name in names
        ],
        "leaf_remotes": 0,
        "leaf_remotes_connected": 0,
    }
    replica = {"leader": "a", "followers": [{"name": "b", "is_current": False, "lag": 5000}]}
    group = {"configured_replicas": 2, "peers": ["a", "b"], "replica": replica, "move_obstacle": "waiting"}
    groupz = {"name": "a", "reachable": {}, "groups": [group, *(group | {"stream": name} for name in names)]}
    accstatz = load_recorded_page("accstatz-single-unused")
    accstatz["account_statz"] = [{**accstatz["account_statz"][0], "name": "label", "acc": name} for name in names]
    series = [name for name, _ in scrape(nodez=nodez, groupz=groupz, accstatz=accstatz)]
    metrics = [
        "problem",
        "harm_total",
        "expiry_warning_time_seconds",
        "leafnode_expected",
        "account_connections",
        "stream_quorum",
        "stream_move_blocked",
        "stream_replicas_missing",
        "stream_replica_lag_entries",
    ]
    assert {name: series.count(f"natsfleet_{name}") for name in metrics} == dict.fromkeys(metrics, len(names))


def test_both_formats_have_equal_samples() -> None:
    assert scrape(use_openmetrics=False) == scrape()


def scrape_exporter(**overrides: Any) -> Values:
    detail = msgspec.convert(load_recorded_page("accountz-full-APP")["account_detail"], AccountDetail)
    pages = views(**overrides)
    pages["flattened"] = {name: pages[name] for name in FLATTENED_VIEWS}
    names = ExporterMetrics(prefix="gnatsd", server_id="N1")
    text, _ = exposition.encode_metrics(
        names.collect(msgspec.convert(pages, ExporterViews), [detail]), use_openmetrics=False
    )
    return parse_samples(text.decode(), use_openmetrics=False)


def test_exporter_varz_names_follow_json_path() -> None:
    varz = load_recorded_page("varz-single-full")
    samples = scrape_exporter()
    assert get_sample(samples, "gnatsd_varz_slow_consumer_stats_clients", server_id="N1") == 0
    assert get_sample(samples, "gnatsd_varz_http_req_stats_varz", server_id="N1") == varz["http_req_stats"]["/varz"]
    assert get_sample(samples, "gnatsd_varz_version", server_id="N1", value=varz["version"]) == 1
    assert get_sample(samples, "gnatsd_varz_start", server_id="N1") > 1_700_000_000_000
    assert not [name for name, _ in samples if name.startswith(("gnatsd_varz_leaf_", "gnatsd_varz_auth_required"))]


def test_exporter_health_status_is_zero_when_healthy() -> None:
    assert get_sample(scrape_exporter(), "gnatsd_healthz_status", server_id="N1") == 0
    assert get_sample(scrape_exporter(healthz={"status": "unavailable"}), "gnatsd_healthz_status", server_id="N1") == 1


def test_exporter_gateway_times_are_in_seconds() -> None:
    labels = {"server_id": "N1", "gateway_name": "GA", "cid": "6", "remote_gateway_name": "GB"}
    assert get_sample(scrape_exporter(), "gnatsd_gatewayz_outbound_gateway_conn_uptime_seconds", **labels) == 38
    assert get_sample(scrape_exporter(), "gnatsd_gatewayz_outbound_gateway_conn_rtt", **labels) == 0.000331
