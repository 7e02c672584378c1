"""MQTT at a site. The sessions are in the JetStream that the site's NATS clients use."""

from __future__ import annotations

import asyncio

import trio

from tests.kit.eventually import eventually
from tests.kit.mqtt import mqtt_block, mqtt_clients
from tests.topology.sites import WAIT_S


def with_mqtt(config):
    """Add a listener to a server's configuration. Leafnodes keep their sessions at the hub."""
    is_in_hub_domain = "domain: hub" in config or "remotes:" in config
    return f"{config}\n{mqtt_block('js_api_timeout: 30s' + (', js_domain: hub' if is_in_hub_domain else ''))}"


async def mqtt_session(session):
    await asyncio.to_thread(trio.run, _use_session, session.site, session.name)


async def _use_session(site, name):
    login = site.mqtt_login or site.login
    async with mqtt_clients(5) as connect:

        async def connected(client_id=None, **options):
            client = await connect.attempt(site.server, client_id, **login, **options)
            return client.code == 0 and client

        publisher = await eventually(connected, within_s=2 * WAIT_S, what="the MQTT streams")
        will = {"topic": f"{name}/will", "payload": "gone", "qos": 1}
        device = await connected(name, will=will, SessionExpiryInterval=600)
        await publisher.subscribe(f"$share/g/{name}/will", 1)
        await device.subscribe(f"{name}/commands/#", 2)
        device.cut()
        assert await publisher.payloads(1) == [b"gone"]
        for qos in (1, 2):
            assert await publisher.publish(f"{name}/commands/a b", str(qos), qos, retain=True) == 0
        device = await connected(name, clean=False)
        assert device.session_present and await device.payloads(2) == [b"1", b"2"]
        await publisher.subscribe(f"{name}/commands/+")
        assert await publisher.payloads(1) == [b"2"]
