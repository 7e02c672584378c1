"""What the package refuses before it starts a process, its ports, and its reference page."""

import re
import socket
import tempfile

import pytest

from natsfleet import testing
from natsfleet.testing import ServerError, node, run_cluster, run_server
from natsfleet.testing.logs import LINES_MAX, Log
from natsfleet.testing.ports import PORTS, hold_port
from tests.kit.servers import REPOSITORY


@pytest.mark.parametrize(
    ("config", "cause"),
    [
        ("websocket { port: -1, no_tls: true }", "the websocket listener would accept connections"),
        ('http: "0.0.0.0:-1"', "the monitoring listener would accept connections on 0.0.0.0"),
        ("leafnodes { port: -1 }", "the leafnodes listener would accept connections"),
        ('fleet { role_link { address: "unix:link" } }', "remove `role_link`"),
        ('log_file: "server.log"', "remove `log_file`"),
        ("jetstream: false", "pass jetstream=False"),
        ("\nno_such_option: 1", r'invalid: .*conf:2:1: unknown field "no_such_option"'),
    ],
)
def test_configuration_is_refused_before_a_start(tmp_path, monkeypatch, config, cause):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    monkeypatch.setattr(node, "spawn", lambda *_, **__: pytest.fail("a server was started"))
    with pytest.raises(ServerError, match=cause), run_server(config=config):
        pass
    assert not list(tmp_path.iterdir())


def test_jetstream_block_is_refused_without_jetstream(monkeypatch):
    monkeypatch.setattr(node, "spawn", lambda *_, **__: pytest.fail("a server was started"))
    with pytest.raises(ServerError, match="turns JetStream on"), run_server(config="jetstream {}", jetstream=False):
        pass


@pytest.mark.parametrize("size", [0, 1, 33])
def test_size_is_checked(size):
    with pytest.raises(ValueError, match="2 to 32 nodes"):
        run_cluster(size)


def test_held_ports_are_distinct_and_never_run_out():
    with hold_port() as held:
        for _ in range(len(PORTS) + 1):
            with hold_port() as port:
                assert port != held
        with socket.create_server(("127.0.0.1", held)):
            socket.create_connection(("127.0.0.1", held)).close()


def test_excerpt_of_a_long_log_has_its_end(tmp_path):
    path = tmp_path / "log"
    path.write_text("earlier\n")
    log = Log("n1", path, lambda: None)
    log.begin_test()
    path.write_text("earlier\n" + "".join(f"{number}\n" for number in range(100_000)))
    lines = log.format_excerpt().splitlines()
    assert lines[:3] == ["earlier", "(the test began here)", "(earlier lines are left out)"]
    assert lines[3:] == [str(number) for number in range(100_000 - LINES_MAX, 100_000)]


def test_reference_names_the_whole_api():
    page = (REPOSITORY / "docs/reference/testing-api.md").read_text()
    for name in testing.__all__:
        assert getattr(testing, name).__name__ == name
        assert f"`{name}" in page
    for kind in (testing.Node, testing.Cluster, testing.SharedServer, testing.Account):
        section = page.partition(f"\n## {kind.__name__}\n")[2].partition("\n## ")[0]
        members = {name for name in vars(kind) if not name.startswith("_")}
        assert members <= set(re.findall(r"`(\w+)", section))
