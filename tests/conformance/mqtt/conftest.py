"""The brokers that the MQTT scenarios run against."""

import pytest

from tests.kit.mqtt import WEBSOCKET, mosquitto_broker, mqtt_config, mqtt_port
from tests.kit.servers import ServerKind, start_server

# Topics below `denied` are refused. mosquitto applies a user's rules only to that user.
USERS = """
authorization { users: [
  { user: open }
  { user: limited, permissions { publish { deny: "denied.>" } } }
] }
no_auth_user: open
"""
MOSQUITTO_ACL = "topic readwrite #\ntopic readwrite $share/#\nuser limited\ntopic read #\ntopic write allowed/#\n"


@pytest.fixture
def server(shared_server):
    """A server for MQTT 3.1.1 scenarios."""
    return shared_server(mqtt_config() + WEBSOCKET, monitoring=True)


@pytest.fixture(scope="module", params=["ours", pytest.param("mosquitto", marks=pytest.mark.real)])
def broker(request, tmp_path_factory):
    """The port of a broker for MQTT 5 scenarios."""
    if request.param == "mosquitto":
        directory = tmp_path_factory.mktemp("mosquitto")
        (directory / "acl").write_text(MOSQUITTO_ACL)
        with mosquitto_broker(directory, f"acl_file {directory}/acl\nmax_packet_size 1048576") as port:
            yield port
    else:
        server = start_server(ServerKind.NATSFLEET, config=mqtt_config() + USERS)
        yield mqtt_port(server)
        server.stop()
