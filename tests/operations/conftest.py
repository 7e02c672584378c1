"""Fixtures for the shipped deployments, which use fixed ports."""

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
