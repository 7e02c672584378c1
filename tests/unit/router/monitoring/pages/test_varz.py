"""VARZ and STATSZ, compared with recorded nats-server responses."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from natsfleet.router.monitoring.pages.listeners import ActiveConfig
from natsfleet.router.monitoring.pages.varz import ResourceUsage, statsz, varz
from natsfleet.shared.config.options.listeners import WebsocketOptions
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.options.tls import TlsOptions
from natsfleet.shared.engine.views import CountsByKind, Totals, Traffic
from natsfleet.shared.process.role_plan import NATS_LISTENER, WEBSOCKET_LISTENER, Identity
from tests.kit.json_shape import differences
from tests.kit.json_values import returning_json
from tests.kit.recorded_pages import load_recorded_page

SECOND = 1_000_000_000
START = 1_700_000_000 * SECOND
USAGE = ResourceUsage(memory_bytes=17_000_000, cpu_percent=0.5, cores=2, usable_cores=2)
TOTALS = Totals(traffic=Traffic(21, 705, 21, 1929), subs=75, conns=1, total_conns=2)
CONFIG = ActiveConfig(
    identity=Identity(server_id="N" + "A" * 55, server_name="full1", xkey="X"),
    options=Options(
        host="127.0.0.1",
        port=-1,
        http_host="127.0.0.1",
        http_port=18322,
        max_connections=100,
        server_tags=("az:1", "disk:ssd"),
        server_metadata={"rack": "r1"},
        write_deadline_ns=5 * SECOND,
        websocket=WebsocketOptions(host="127.0.0.1", port=14380, no_tls=True),
        config_digest="sha256:1",
    ),
    ports={NATS_LISTENER: 14322, WEBSOCKET_LISTENER: 14380},
    git_commit="b2fd3ef",
    system_account="SYS",
    auth_required=True,
    started_ns=START,
    loaded_ns=START,
    certificate_expiries={},
)


def page(config: ActiveConfig = CONFIG, **totals: Any) -> dict[str, Any]:
    return returning_json(varz)(
        config, USAGE, now_ns=START + 38 * SECOND, totals=replace(TOTALS, **totals), http_requests={"/varz": 1, "/": 2}
    )


# The recorded servers had JetStream and MQTT enabled.
IGNORED = ("jetstream", "mqtt")


def test_accounts_and_websocket_match_recording() -> None:
    assert differences(page(), load_recorded_page("varz-single-full"), ignore=(*IGNORED, "http_req_stats")) == []


def test_tls_matches_recording() -> None:
    tls = TlsOptions(verify=True, timeout_ns=3 * SECOND)
    options = Options(
        host="127.0.0.1",
        port=14955,
        http_host="127.0.0.1",
        https_port=18955,
        http_base_path="/mon/",
        tls=tls,
        websocket=WebsocketOptions(host="127.0.0.1", port=14956, tls=tls),
        config_digest="sha256:1",
    )
    expiries = {NATS_LISTENER: START + 1, WEBSOCKET_LISTENER: START + 1}
    config = replace(CONFIG, options=options, auth_required=False, certificate_expiries=expiries)
    response = page(config)
    assert differences(response, load_recorded_page("varz-tls-ws-mqtt"), ignore=(*IGNORED, "http_req_stats")) == []
    assert (response["auth_timeout"], response["tls_timeout"]) == (4, 3)


def test_reports_bound_ports() -> None:
    response = page()
    assert (response["port"], response["websocket"]["port"]) == (14322, 14380)


def test_server_name_defaults_to_id() -> None:
    identity = replace(CONFIG.identity, server_name="")
    assert page(replace(CONFIG, identity=identity))["server_name"] == identity.server_id


def test_requests_are_listed_by_path() -> None:
    assert list(page()["http_req_stats"]) == ["/", "/varz"]


def test_optional_tls_omits_tls_required() -> None:
    options = replace(CONFIG.options, tls=TlsOptions(), allow_non_tls=True)
    assert "tls_required" not in page(replace(CONFIG, options=options))


def test_slow_and_stale_connections_are_counted_by_kind() -> None:
    response = page(
        slow_consumers=3,
        newly_slow=CountsByKind(clients=2, routes=1),
        stale_connections=CountsByKind(leafnodes=2),
        stalled=7,
    )
    assert response["slow_consumers"] == 3
    assert response["slow_consumer_stats"] == {"clients": 2, "routes": 1, "gateways": 0, "leafs": 0}
    assert response["stale_connection_stats"] == {"clients": 0, "routes": 0, "gateways": 0, "leafs": 2}
    assert response["stalled_clients"] == 7


def test_statsz_omits_zero_error_counters() -> None:
    def render_statsz(**totals: Any) -> dict[str, Any]:
        return returning_json(statsz)(CONFIG, USAGE, totals=replace(TOTALS, **totals), active_accounts=2)

    quiet = render_statsz()
    assert list(quiet) == [
        "start",
        "mem",
        "cores",
        "cpu",
        "connections",
        "total_connections",
        "active_accounts",
        "subscriptions",
        "sent",
        "sent_to_clients",
        "received",
        "received_from_clients",
        "slow_consumers",
        "active_servers",
        "gomaxprocs",
    ]
    degraded = render_statsz(slow_consumers=1, stale_connections=CountsByKind(clients=1), stalled=1)
    assert set(degraded) - set(quiet) == {
        "slow_consumer_stats",
        "stale_connections",
        "stale_connection_stats",
        "stalled_clients",
    }


def test_client_traffic_excludes_routes() -> None:
    response = page(routed=Traffic(20, 700, 1, 29))
    assert (response["in_msgs"], response["in_client_msgs"], response["in_client_bytes"]) == (21, 1, 5)
    assert (response["out_msgs"], response["out_client_msgs"], response["out_client_bytes"]) == (21, 20, 1900)
