"""A natsfleet server that the tests of a module share."""

import pytest

from tests.kit.mqtt import mqtt_config
from tests.kit.servers import ServerKind, start_server


@pytest.fixture(scope="module")
def server():
    started = start_server(ServerKind.NATSFLEET, config=mqtt_config(), monitoring=True)
    yield started
    started.stop()
