"""Fixtures for the shipped deployments, which use fixed ports."""

import pytest

from tests.kit.deployments import deployment
from tests.kit.network_namespaces import private_network
from tests.kit.servers import ServerKind
from tests.operations.containers import ComposeProject


@pytest.fixture
def host():
    with private_network():
        yield


@pytest.fixture
def project(host, tmp_path):
    with ComposeProject(tmp_path) as compose:
        yield compose


@pytest.fixture
def originals(tmp_path):
    """An empty deployment of nats-servers."""
    (tmp_path / "originals").mkdir()
    with deployment(ServerKind.NATS_SERVER, tmp_path / "originals") as servers:
        yield servers
