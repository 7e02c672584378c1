"""A step of a router's wall clock deletes no MQTT session and a corrected clock admits fresh credentials."""

import time

from tests.conformance.auth.test_jwt_users import USER, connect_as, expect_rejected
from tests.kit.eventually import eventually
from tests.kit.jwts import Issuer, account_jwt, operator_config, resolver_preload_config, user_jwt
from tests.kit.mqtt import mqtt_config, mqtt_port
from tests.kit.servers import ServerKind, running_server
from tests.kit.wall_clocks import WallClock

DAY_S = 86_400


async def test_step_forward_keeps_mqtt_sessions_and_their_messages(tmp_path, mqtt5):
    clock = WallClock(tmp_path / "node")
    config, environment = mqtt_config(), clock.environment()
    async with running_server(ServerKind.NATSFLEET, config=config, more_environment=environment) as server:
        port = mqtt_port(server)
        device = await mqtt5(port, "device", SessionExpiryInterval=3600)
        await device.subscribe("orders", 1)
        await device.disconnect()
        await (await mqtt5(port)).publish("orders", "kept", 1, MessageExpiryInterval=3600)
        clock.set_offset(365 * DAY_S)
        device = await mqtt5(port, "device", clean=False, SessionExpiryInterval=3600)
        assert device.session_present
        message = await device.next_message()
        assert message.payload == b"kept" and 3500 < message.properties.MessageExpiryInterval <= 3600
        await eventually(lambda: "The wall clock has stepped by +31536000 s" in server.log_text())


async def test_corrected_clock_admits_fresh_jwts(tmp_path, dial):
    clock, operator, account = WallClock(tmp_path / "node"), Issuer("operator"), Issuer("account")
    config = operator_config(operator) + resolver_preload_config({account: account_jwt(account, operator)})
    expired, fresh = (user_jwt(USER, account, members={"exp": int(time.time()) + left_s}) for left_s in (-60, 300))
    environment = clock.environment()
    clock.set_offset(DAY_S)
    async with running_server(ServerKind.NATSFLEET, config=config, more_environment=environment) as server:
        await expect_rejected(server, dial, fresh)
        clock.set_offset(0)
        client = await connect_as(server, dial, fresh)
        await expect_rejected(server, dial, expired)
        await client.ping_pong()
