"""Tests for the startup log lines."""

from natsfleet.shared.config.options.accounts import AccountOptions
from natsfleet.shared.config.options.authorization import AuthorizationOptions, UserOptions
from natsfleet.shared.config.options.cluster import ClusterOptions
from natsfleet.shared.config.options.listeners import WebsocketOptions
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.options.tls import TlsOptions
from natsfleet.shared.process.role_plan import Identity
from natsfleet.shared.telemetry.release import PRODUCT_VERSION
from natsfleet.supervisor.log.banner import has_plaintext_passwords, monitor_lines, ready_lines, startup_lines
from natsfleet.supervisor.node.plan import plan_node

IDENTITY = Identity(server_id="NID", server_name="n1", xkey="X")


def test_startup_lines_match_nats_server_order() -> None:
    options = Options(
        config_file="n.conf",
        config_digest="sha256:1",
        max_payload_bytes=9 * 1024 * 1024,
        authorization=AuthorizationOptions(user="a", password="b"),
    )
    lines = [line for line in startup_lines(options, identity=IDENTITY, commit="abcdef1") if line[0] != "DBG"]
    assert lines == [
        ("INF", "Starting nats-server"),
        ("INF", "  Version:  2.15.1"),
        ("INF", "  Git:      [abcdef1]"),
        ("INF", f"  Product:  natsfleet {PRODUCT_VERSION}"),
        ("INF", "  Name:     n1"),
        ("INF", "  ID:       NID"),
        ("WRN", "Plaintext passwords detected, use nkeys or bcrypt"),
        ("INF", "Using configuration file: n.conf (sha256:1)"),
        ("WRN", "Maximum payloads over 8.00 MB are generally discouraged and could lead to poor performance"),
    ]


def test_cluster_lines_come_last() -> None:
    for name, expected in (
        ("C", ("INF", "Cluster name is C")),
        ("", ("WRN", "Cluster name was dynamically generated, consider setting one")),
    ):
        options = Options(cluster=ClusterOptions(name=name, port=-1))
        lines = list(ready_lines(options, plan_node(options), addresses={"nats": "h:1", "cluster": "h:2"}))
        assert lines[-2:] == [expected, ("INF", "Listening for route connections on h:2")]
        started = [text for _, text in startup_lines(options, identity=IDENTITY, commit="")]
        assert ("  Cluster:  C" in started) is bool(name)


def test_unknown_commit_is_omitted() -> None:
    assert not any("Git:" in text for _, text in startup_lines(Options(), identity=IDENTITY, commit=""))


def test_listeners_are_logged_when_ready() -> None:
    options = Options(http_port=1, websocket=WebsocketOptions(port=1), tls=TlsOptions())
    plan = plan_node(options)
    addresses = {"nats": "h:1", "websocket": "h:2", "monitoring": "h:3"}
    assert list(monitor_lines(plan, addresses=addresses)) == [("INF", "Starting http monitor on h:3")]
    assert list(ready_lines(options, plan, addresses=addresses)) == [
        ("INF", "Listening for websocket clients on ws://h:2"),
        ("WRN", "Websocket not configured with TLS. DO NOT USE IN PRODUCTION!"),
        ("INF", "Listening for client connections on h:1"),
        ("INF", "TLS required for client connections"),
        ("INF", "Server is ready"),
    ]


def test_handshake_first_warns_without_fallback() -> None:
    warning = ("WRN", 'Clients that are not using "TLS Handshake First" option will fail to connect')
    for delay_ns, warned in ((0, True), (1, False), (None, False)):
        options = Options(tls=TlsOptions(handshake_first_delay_ns=delay_ns))
        lines = list(ready_lines(options, plan_node(options), addresses={"nats": "h:1"}))
        assert (warning in lines) is warned


def test_optional_tls_is_logged_as_available() -> None:
    options = Options(tls=TlsOptions(), allow_non_tls=True)
    lines = ready_lines(options, plan_node(options), addresses={"nats": "h:1"})
    assert ("INF", "TLS available for client connections") in list(lines)


def test_plaintext_passwords_are_detected() -> None:
    plain, hashed = UserOptions(user="u", password="p"), UserOptions(user="u", password="$2a$11$x")
    assert has_plaintext_passwords(Options(authorization=AuthorizationOptions(users=(hashed, plain))))
    assert has_plaintext_passwords(Options(accounts=(AccountOptions(name="A", users=(plain,)),)))
    assert not has_plaintext_passwords(Options(accounts=(AccountOptions(name="A", users=(hashed,)),)))
    assert not has_plaintext_passwords(Options(authorization=AuthorizationOptions(users=(UserOptions(nkey="U"),))))


def test_certificate_mapped_users_need_no_password() -> None:
    users = AuthorizationOptions(users=(UserOptions(user="CN=a"),))
    assert has_plaintext_passwords(Options(authorization=users))
    assert not has_plaintext_passwords(Options(authorization=users, tls=TlsOptions(verify_and_map=True)))
