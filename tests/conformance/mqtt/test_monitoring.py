"""MQTT clients in monitoring and system events."""

from tests.kit.monitoring import get
from tests.kit.mqtt import WEBSOCKET, mqtt_config, mqtt_port, unique
from tests.kit.system_client import system_client

SYSTEM = """
accounts { APP { jetstream: enabled, users: [{ user: app }] }, SYS { users: [{ user: sys, password: sys }] } }
system_account: SYS
no_auth_user: app
"""


async def test_connz_shows_and_filters_by_client_id(server, mqtt3):
    tcp, websocket = await mqtt3(server), await mqtt3(server, websocket=True)
    await tcp.subscribe("a/+")
    await tcp.publish("a/b", "m")
    await tcp.next_message()
    for client in (websocket, tcp):
        (row,) = (await get(server, f"/connz?subs=1&mqtt_client={client.client_id}")).json()["connections"]
        assert (row["kind"], row["type"], row["mqtt_client"]) == ("Client", "mqtt", client.client_id)
    assert (row["in_msgs"], row["subscriptions_list"]) == (1, ["a.*"])


async def test_varz_shows_the_block(shared_server):
    server = shared_server(
        mqtt_config('ack_wait: "3s", max_ack_pending: 7, authorization { timeout: 4 }'), monitoring=True
    )
    expected = {"host": "127.0.0.1", "port": mqtt_port(server), "auth_timeout": 4, "tls_timeout": 2}
    assert (await get(server, "/varz")).json()["mqtt"] == expected | {"ack_wait": 3_000_000_000, "max_ack_pending": 7}


async def test_events_name_the_client_and_the_reason(shared_server, mqtt3):
    server, name = shared_server(mqtt_config() + WEBSOCKET + SYSTEM), unique()
    async with system_client(server) as system:
        await system.subscribe("$SYS.ACCOUNT.APP.CONNECT", "$SYS.ACCOUNT.APP.DISCONNECT")
        await mqtt3(server, name)
        client = (await system.next_message(".CONNECT")).json()["client"]
        assert (client["client_type"], client["client_id"]) == ("mqtt", name)
        await mqtt3(server, name)
        event = (await system.next_message(".DISCONNECT")).json()
        assert (event["client"]["client_id"], event["reason"]) == (name, "Duplicate Client ID")
