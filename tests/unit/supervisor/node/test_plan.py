"""Tests for planning a node's roles and listeners."""

import pytest
from msgspec.structs import replace

from natsfleet.shared.config.options.cluster import ClusterOptions
from natsfleet.shared.config.options.jetstream import JetStreamOptions
from natsfleet.shared.config.options.listeners import WebsocketOptions
from natsfleet.shared.config.options.node import ConsoleOptions, FleetOptions, HttpApiOptions, Options
from natsfleet.shared.config.options.tls import TlsOptions
from natsfleet.supervisor.node.plan import ListenerSpec, PlanError, options_for_up, plan_node
from natsfleet.supervisor.node.roles import ROLES


def names(options: Options) -> tuple[list[str], list[str]]:
    plan = plan_node(options)
    return [role.name for role in plan.roles], [listener.name for listener in plan.listeners]


def test_default_plan_has_router_and_client_port() -> None:
    assert names(Options()) == (["router"], ["nats"])


def test_monitoring_port_adds_monitor() -> None:
    assert names(Options(http_port=8222)) == (["router", "monitor"], ["monitoring", "nats"])


def test_jetstream_adds_jetstream_role() -> None:
    assert names(Options(jetstream=JetStreamOptions())) == (["router", "jetstream_node"], ["nats"])


def test_profiling_port_adds_monitor() -> None:
    assert names(Options(profiling_port=-1)) == (["router", "monitor"], ["profile", "nats"])


@pytest.mark.parametrize(
    ("host", "fleet", "expected"),
    [
        ("0.0.0.0", FleetOptions(), "0.0.0.0"),
        ("0.0.0.0", FleetOptions(client_token="secret"), "127.0.0.1"),
        ("10.0.0.1", FleetOptions(console=ConsoleOptions(require_login=True)), "127.0.0.1"),
        ("::1", FleetOptions(client_token="secret"), "::1"),
    ],
)
def test_profiling_port_of_a_server_with_logins_is_on_loopback(host: str, fleet: FleetOptions, expected: str) -> None:
    listeners = plan_node(Options(host=host, fleet=fleet, profiling_port=6060)).listeners
    assert [listener.host for listener in listeners if listener.name == "profile"] == [expected]


def test_listener_order_matches_log_order() -> None:
    options = Options(http_port=-1, websocket=WebsocketOptions(port=-1))
    assert names(options)[1] == ["monitoring", "websocket", "nats"]


def test_websocket_without_port_adds_no_listener() -> None:
    assert names(Options(websocket=WebsocketOptions()))[1] == ["nats"]


def test_monitoring_host_defaults_to_client_host() -> None:
    options = Options(host="10.0.0.1", http_port=1)
    assert plan_node(options).listeners[0].host == "10.0.0.1"
    assert plan_node(replace(options, http_host="::1")).listeners[0].host == "::1"


def test_tls_selects_secure_schemes() -> None:
    options = Options(https_port=1, tls=TlsOptions(), websocket=WebsocketOptions(port=1, tls=TlsOptions()))
    assert [listener.scheme for listener in plan_node(options).listeners] == ["https", "wss", "tls"]


def test_http_and_https_together_are_rejected() -> None:
    with pytest.raises(PlanError, match=r"can't specify both HTTP \(1\) and HTTPs \(2\) ports"):
        plan_node(Options(http_port=1, https_port=2))


def test_https_without_certificate_is_rejected() -> None:
    with pytest.raises(PlanError, match="TLS cert and key required for HTTPS"):
        plan_node(Options(https_port=2))


def test_single_role_without_its_listener_is_rejected() -> None:
    with pytest.raises(PlanError, match=r"^Nothing to run: monitor \(needs a monitoring port\)$"):
        plan_node(Options(), roles=ROLES[-1:])


def test_single_role_opens_only_its_listeners() -> None:
    plan = plan_node(Options(http_port=1), roles=ROLES[-1:])
    assert [listener.name for listener in plan.listeners] == ["monitoring"]


def test_listen_errors_match_nats_server() -> None:
    def failure(name: str, host: str = "127.0.0.1", port: int = 4222) -> str:
        return ListenerSpec(name=name, host=host, port=port, scheme="x").format_error("R")

    assert failure("nats") == 'Error listening on port: 127.0.0.1:4222, "R"'
    assert failure("nats", "::1", -1) == 'Error listening on port: [::1]:0, "R"'
    assert failure("monitoring") == "Can't start monitoring: can't listen to the monitor port: R"
    assert failure("websocket") == "Unable to listen for websocket connections: R"


def test_up_defaults_do_not_override_options() -> None:
    assert options_for_up(Options()) == Options(
        http_port=8222,
        jetstream=JetStreamOptions(),
        store_dir="data",
        fleet=FleetOptions(data_dir="data", console=ConsoleOptions(login=True), http_api=HttpApiOptions()),
    )
    explicit = Options(
        https_port=1, jetstream_disabled=True, fleet=FleetOptions(data_dir="x", console=ConsoleOptions(login=False))
    )
    assert options_for_up(explicit) == explicit


def test_each_router_gets_a_role_spec() -> None:
    plan = plan_node(Options(http_port=1, fleet=FleetOptions(routers=3)))
    assert [role.name for role in plan.roles] == ["router", "router-2", "router-3", "monitor"]
    assert [role.comm for role in plan.roles[:3]] == ["nf-router", "nf-router-2", "nf-router-3"]
    assert all(role.link for role in plan.roles)
    assert {listener.name: listener.listen_options.reuse_port for listener in plan.listeners} == {
        "monitoring": False,
        "nats": True,
    }


def test_client_listen_is_deferred_with_routes() -> None:
    alone = Options(cluster=ClusterOptions(port=6222))
    joining = Options(cluster=ClusterOptions(port=6222, routes=("nats://elsewhere:6222",)))
    assert [
        {listener.name: listener.listen_options.deferred for listener in plan_node(options).listeners}
        for options in (alone, joining)
    ] == [
        {"cluster": False, "nats": False},
        {"cluster": False, "nats": True},
    ]
