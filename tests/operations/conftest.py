"""Fixtures for the shipped deployments, which use fixed ports."""

import json

import pytest

from tests.kit.network_namespaces import private_network
from tests.operations.emulated_compose import EmulatedCompose
from tests.operations.real_compose import RealCompose


@pytest.fixture
def host():
    with private_network():
        yield


@pytest.fixture
def project(request, tmp_path):
    """A compose project on the stand-in for Docker, or with `--docker` on a real engine."""
    has_engine = request.config.getoption("--docker")
    if not has_engine:
        request.getfixturevalue("host")
    with (RealCompose if has_engine else EmulatedCompose)(tmp_path) as compose:
        yield compose


@pytest.fixture
def single_node(host, tmp_path):
    """The shipped project on the stand-in, with only n1, which is in no cluster so that it restarts sooner."""
    with EmulatedCompose(tmp_path) as compose:
        compose.check_out()
        service = {"extends": {"file": "deploy/compose/ports.yml", "service": "n1"}, "command": ["-c", "local/main"]}
        files = {"services": {"n1": service}, "volumes": {"n1": {}, "secrets": {}}}
        (tmp_path / "docker-compose.yml").write_text(json.dumps(files))
        (tmp_path / "local/main").write_text("server_name: n1\nhttp: $MONITOR_LISTEN\nfleet { data_dir: $DATA_DIR }")
        yield compose
