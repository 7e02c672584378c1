"""`natsfleet admin` beside a node, and who may use the node's maintenance socket."""

import json
import os
import socket
import subprocess
from pathlib import Path

import msgspec
import pytest

from natsfleet.shared.process.maintenance import MaintenanceKey, open_request
from tests.kit.internal_errors import minimal_environment
from tests.kit.servers import ServerKind, find_natsfleet, start_server

NOBODY = 65534


@pytest.fixture
def node(tmp_path, authority):
    """A node whose client port admits nobody whom the tests know."""
    pair, settings = authority.issue("other", dns=["nats.test"]), tmp_path / "settings.conf"
    settings.write_text("max_payload: 2048")
    files = f'cert_file: "{pair.cert_file}", key_file: "{pair.key_file}", ca_file: "{authority.ca_file}"'
    config = f"""server_name: one, jetstream {{ store_dir: "{tmp_path}" }}, fleet {{ data_dir: "{tmp_path}" }}
        tls {{ {files}, verify_and_map: true, handshake_first: true }}
        authorization {{ users: [{{ user: "CN=absent" }}] }}
        include "{"../" * 20}{settings}"
    """
    server = start_server(ServerKind.NATSFLEET, config=config)
    yield server
    server.stop()


def admin(node, *arguments, fails=False):
    environment = minimal_environment() | {"NATSFLEET_LOCAL_NODE": str(node.pid)}
    result = subprocess.run([find_natsfleet(), "admin", *arguments, "--json"], env=environment, capture_output=True)
    assert bool(result.returncode) == fails, result
    return json.loads(result.stdout)


def test_admin_needs_no_login_beside_the_node(node):
    assert admin(node, "drain")["result"] == "moved 0 leaders"
    assert "no response from two" in admin(node, "check", "two", "--timeout=1", fails=True)["error"]


def test_changes_tell_what_a_reload_would_do(node, tmp_path):
    settings = tmp_path / "settings.conf"
    assert admin(node, "changes")["action"] == "none"
    for text, action in (
        ("max_payload: [", "invalid"),
        ("max_pending: 1GB", "restart"),
        ("max_payload: 4096", "reload"),
    ):
        settings.write_text(text)
        changes = admin(node, "changes")
        assert (changes["action"], changes["paths"], changes["files"]) == (action, [str(settings)], [])
        [file] = admin(node, "changes", "--contents")["files"]
        assert msgspec.convert(file["content"], bytes) == b"max_payload: 2048"
        admin(node, "reload", fails=action != "reload")
    assert changes["options"] == ["max_payload"] and admin(node, "changes")["action"] == "none"


def test_socket_needs_the_token_and_the_nodes_user(node, tmp_path):
    path = Path(tmp_path / "run/supervisor.maintenance")
    key = msgspec.json.decode(path.read_bytes(), type=MaintenanceKey)
    assert path.stat().st_mode & 0o777 == 0o600

    def read_greeting(key):
        with open_request(key, "link") as link:
            return link.recv(5)

    assert read_greeting(key) == b"INFO "
    assert read_greeting(msgspec.structs.replace(key, token="0" * len(key.token))) == b""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as channel:
        for text in (b"", b"\xff" * 1000, f"{key.token} link".encode()):
            channel.sendto(text, f"\0{key.address}")
    if (pid := os.fork()) == 0:
        os.setuid(NOBODY)
        os._exit(len(read_greeting(key)))
    assert os.waitpid(pid, 0)[1] == 0 and read_greeting(key) == b"INFO "
    node.stop()
    assert not path.exists()
