"""`-t` accepts exactly the configurations that start, and has no side effects."""

from __future__ import annotations

import socket
from pathlib import Path

import pytest

from natsfleet.cli.server import Invocation, run_server
from tests.kit.servers import Server, ServerKind

SERVER = Invocation(program="nats-server", argv=["nats-server"], environ={})
CLUSTER = 'cluster { name: c, listen: "127.0.0.1:-1", routes: [] }'
GATEWAY = 'gateway { name: c, listen: "127.0.0.1:-1" }'

# The configuration, the flags, and the error or "" if the node starts.
CASES = [
    (GATEWAY, "", ""),
    ("ping_interval: 5", "", ""),
    ('client_advertise: "localhost:-1"', "", ""),
    (f"fleet {{ routers: 2 }}\n{GATEWAY}", "", "gateways are not supported yet on a node with several routers"),
    ("max_payload: 2, max_pending: 1", "", "max_payload (2) cannot be higher than max_pending (1)"),
    ("system_account: X", "", "account missing"),
    ("fleet { restrict_reads: [X] }", "", 'restrict_reads names the unknown account "X"'),
    ("no_auth_user: x", "", "users/nkeys are not defined"),
    ("websocket { port: -1 }", "", "websocket requires TLS configuration"),
    ("https_port: -1", "", "TLS cert and key required for HTTPS"),
    ('client_advertise: "localhost:70000"', "", "invalid port"),
    ('leafnodes { listen: "127.0.0.1:-1", advertise: "a:b:1" }', "", "too many colons"),
    (f"jetstream {{ store_dir: $FOLDER/js }}\n{CLUSTER}", "", "requires `server_name`"),
    (f"jetstream {{ store_dir: $FOLDER/js }}\n{CLUSTER}", "--name n", ""),
    # An error counts in each of several blocks.
    ('leafnodes { listen: "127.0.0.1:-1", advertise: "a:b:1" }\nleaf {}', "", "too many colons"),
    ('leaf { no_advertise: false }\nleafnodes { listen: "127.0.0.1:-1", advertise: "a:b:1" }', "", "too many colons"),
    ("fleet { client_token: t }\nfleet {}", "--user u --pass p", "Cannot have a user/pass and token"),
    ("debug: false", "--tls", "TLS Server certificate must be present"),
]


def check(folder: Path, config: str, flags: str = "") -> int:
    path = folder / "node.conf"
    path.write_text('host: "127.0.0.1"\n' + config.replace("$FOLDER", str(folder)))
    return run_server(["-t", "-c", str(path), *flags.split()], SERVER)


@pytest.mark.parametrize(("config", "flags", "error"), CASES)
def test_check_agrees_with_startup(
    config: str, flags: str, error: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert check(tmp_path, config, flags) == (1 if error else 0)
    assert (error or "is valid (sha256:") in capsys.readouterr().err
    server = Server(ServerKind.NATSFLEET, config=config, args=flags.split())
    try:
        if error:
            assert server.wait_exit() == 1
            assert error in server.log_text()
        else:
            server.wait_ready()
    finally:
        server.discard()


def test_check_prints_warnings(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert check(tmp_path, "ping_interval: 5") == 0
    assert "ping_interval should be converted to a duration" in capsys.readouterr().err


def test_check_rejects_a_port_that_is_used_twice(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert check(tmp_path, 'port: 4222, http: "127.0.0.2:4222"') == 0
    assert check(tmp_path, "port: 4222, http_port: 4222") == 1
    assert "the monitoring and nats listeners both use port 4222" in capsys.readouterr().err


def test_check_creates_no_file_and_binds_no_port(tmp_path: Path) -> None:
    config = """
        jetstream { store_dir: $FOLDER/js }, fleet { data_dir: $FOLDER/data }
        log_file: $FOLDER/log, pid_file: $FOLDER/pid, ports_file_dir: $FOLDER
    """
    with socket.create_server(("127.0.0.1", 0)) as taken:
        assert check(tmp_path, f"port: {taken.getsockname()[1]}{config}") == 0
    assert [path.name for path in tmp_path.iterdir()] == ["node.conf"]


@pytest.mark.parametrize(
    ("content", "warning"), [(None, "No such file or directory"), ("text", "has no complete PEM certificate")]
)
def test_check_and_startup_warn_of_an_unusable_ca_file_for_sites(
    content: str | None, warning: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "ca.pem"
    if content is not None:
        path.write_text(content)
    config = f"""
        jetstream {{ store_dir: "{tmp_path}/js", domain: hub }}, leafnodes {{ listen: "127.0.0.1:-1" }}
        fleet {{ edge {{ ca_file: "{path}" }} }}
    """
    assert check(tmp_path, config) == 0
    (line,) = (each for each in capsys.readouterr().err.splitlines() if "ca_file of the edge block" in each)
    assert warning in line
    assert str(path) in line
    server = Server(ServerKind.NATSFLEET, config=config)
    try:
        server.wait_ready()
        assert line in server.log_text()
    finally:
        server.discard()

    path.write_text("-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n")
    assert check(tmp_path, config) == 0
    assert "ca_file" not in capsys.readouterr().err
