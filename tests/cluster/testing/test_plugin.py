"""The pytest plugin, as a project outside the repository sees it."""

from tests.kit.projects import run_pytest

UNRELATED = """
import sys

def test_unrelated():
    loaded = sorted(name for name in sys.modules if name.startswith("natsfleet"))
    assert loaded == ["natsfleet", "natsfleet.testing", "natsfleet.testing.plugin"]
"""
FAILING = """
import socket

def test_first(nats_account):
    pass

def test_with_account(nats_account, nats_shared_server):
    with socket.create_connection(("127.0.0.1", nats_shared_server.port())) as client:
        client.sendall(b'CONNECT {"user": "nobody", "pass": "wrong"}\\r\\nPING\\r\\n')
        client.makefile("rb").read()
    assert False

def test_unrelated():
    assert False
"""
ENDED_SERVERS = """
import socket

import pytest

from natsfleet.testing import run_server

pytestmark = pytest.mark.natsfleet(config="max_payload: 1KB", size=5)

@pytest.fixture
def application(nats_server):
    yield nats_server
    raise RuntimeError

@pytest.mark.natsfleet(jetstream=False)
def test_teardown_fails(application):
    with socket.create_connection(("127.0.0.1", application.port())) as client:
        info = client.makefile("rb").readline()
    assert b'"max_payload":1024,' in info
    assert b'"jetstream":true' not in info

def test_fails_after_its_block():
    with run_server(jetstream=False):
        pass
    assert False

def test_unrelated():
    assert False
"""


def test_plugin_imports_nothing_until_a_test_uses_it(tmp_path):
    files = {"test_it.py": UNRELATED, "conftest.py": 'pytest_plugins = ["natsfleet.testing.plugin"]\n'}
    output = run_pytest(tmp_path, files)
    assert " 1 passed in " in output, output


def test_failure_shows_the_log_of_its_server_also_under_xdist(tmp_path):
    output = run_pytest(tmp_path, {"test_it.py": FAILING}, "-n", "1")
    assert " 2 failed, 1 passed in " in output, output
    assert output.count("Captured log of natsfleet shared") == 1, output
    before, _, during = output.partition("(the test began here)")
    assert "Server is ready" in before
    assert "authentication error" in during
    assert not list(tmp_path.glob("natsfleet-*"))


def test_markers_combine_and_a_failure_shows_servers_that_have_ended(tmp_path):
    output = run_pytest(tmp_path, {"test_it.py": ENDED_SERVERS})
    assert " 2 failed, 1 passed, 1 error in " in output, output
    errors, _, failures = output.partition("= FAILURES =")
    assert errors.count("Server is ready") == 1, output
    assert failures.count("Server is ready") == 1, output
