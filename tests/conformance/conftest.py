"""Fixtures shared by the JetStream tests."""

from __future__ import annotations

import pytest

from tests.conftest import Dial, StartServer
from tests.kit.jetstream import JETSTREAM, JetStreamClient


@pytest.fixture
async def js(shared_server: StartServer, login: Dial) -> JetStreamClient:
    """A JetStream API client connected to the shared server."""
    return await JetStreamClient(await login(shared_server(JETSTREAM), headers=True, no_responders=True)).open()
