"""A step of a router's wall clock deletes no MQTT session and a corrected clock admits fresh credentials."""

import base64
import json
import re
import time
from contextlib import suppress

import httpx
import pytest
import trio

from tests.conformance.auth.test_jwt_users import USER, connect_as, expect_rejected
from tests.conformance.tls.test_resolver_tls import https_account_server
from tests.kit.certificates import VALIDITY
from tests.kit.console import until_problem
from tests.kit.eventually import eventually
from tests.kit.jetstream_clusters import RECOVERY_S, ClusterSettings, JetStreamCluster
from tests.kit.jwts import Issuer, account_jwt, operator_config, resolver_preload_config, user_jwt
from tests.kit.mqtt import mqtt_block, mqtt_config, mqtt_port
from tests.kit.pki import CA, LOOPBACK, issue
from tests.kit.raw_client import raw_client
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


@pytest.mark.parametrize("days", [365, pytest.param(-365, marks=pytest.mark.long)])
async def test_start_with_a_wrong_clock_keeps_mqtt_sessions_and_their_messages(fleet, mqtt5, days):
    clock = WallClock(fleet.folder / "n1")
    cluster = JetStreamCluster(fleet, 1, options={"n1": {"more_environment": clock.environment()}})

    async def connect_device():
        await cluster.start(more=mqtt_block()).wait_healthy()
        return await mqtt5(mqtt_port(fleet["n1"]), "device", clean=False, SessionExpiryInterval=3600)

    async def queue_message(device, text):
        await device.disconnect()
        await (await mqtt5(mqtt_port(fleet["n1"]))).publish("orders", text, 1, MessageExpiryInterval=3600)
        await cluster.stop("n1")

    device = await connect_device()
    await device.subscribe("orders", 1)
    for offset_s in (days * DAY_S, 0):
        await queue_message(device, f"before {offset_s}")
        clock.set_offset(offset_s)
        device = await connect_device()
        assert device.session_present
        while (await device.next_message()).payload != f"before {offset_s}".encode():
            pass  # the previous message may come again
        if offset_s:
            assert "the last time that the node knew" in (await until_problem(fleet["n1"], "ClockWrong"))["cause"]


@pytest.mark.long
async def test_session_that_was_closed_while_the_clock_was_behind_ages_from_the_correction(fleet, mqtt5):
    clock = WallClock(fleet.folder / "n1")
    cluster = JetStreamCluster(fleet, 1, options={"n1": {"more_environment": clock.environment()}})
    clock.set_offset(-30 * DAY_S)
    await cluster.start(more=mqtt_block()).wait_healthy()
    await (await mqtt5(mqtt_port(fleet["n1"]), "device", SessionExpiryInterval=3600)).disconnect()
    async with cluster.client() as js:

        async def read_closed_s():
            found = await js.api("STREAM.MSG.GET.$MQTT_sessions", last_by_subj="$MQTT.sessions.*.state.*")
            return json.loads(base64.b64decode(found["message"]["data"])).get("closed_ms", 0) / 1000

        async def is_stamped_anew():
            return abs(await read_closed_s() - time.time()) < 60

        await eventually(read_closed_s)
        clock.set_offset(0)
        await eventually(is_stamped_anew, within_s=60)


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


async def test_node_with_a_slow_clock_expires_jwts_by_the_time_of_its_cluster(fleet, dial):
    operator, system, account = Issuer("operator"), Issuer("account"), Issuer("account")
    accounts = {each: account_jwt(each, operator) for each in (system, account)}
    config = operator_config(operator, system_account=system.public) + resolver_preload_config(accounts)
    clock = WallClock(fleet.folder / "n1")
    clock.set_offset(-DAY_S)
    settings = ClusterSettings(more=config + "fleet { routers: 2 }", encrypted_node="")
    cluster = JetStreamCluster(fleet, settings=settings, options={"n1": {"more_environment": clock.environment()}})
    expired, fresh = (user_jwt(USER, account, members={"exp": int(time.time()) + left_s}) for left_s in (-60, 600))

    # Alone, the node cannot know better. Several connections reach both of its routers.
    await cluster.start("n1")
    admitted = [await connect_as(fleet["n1"], dial, expired) for _ in range(8)]
    await cluster.start("n2", "n3")
    for client in admitted:
        await client.expect_err_and_close("User Authentication Expired", within_s=RECOVERY_S)
    await expect_rejected(fleet["n1"], dial, expired)
    await connect_as(fleet["n1"], dial, fresh)


async def test_node_without_jetstream_expires_jwts_and_certificates_by_the_time_of_its_cluster(fleet, dial):
    operator, system, account = Issuer("operator"), Issuer("account"), Issuer("account")
    accounts = {each: account_jwt(each, operator) for each in (system, account)}
    trust = operator_config(operator, system_account=system.public) + resolver_preload_config(accounts)
    routes = fleet.addresses("n1", "n2", "n3")
    urls = ", ".join(f'"nats://{address}"' for address in routes.values())
    api_address = fleet.addresses("api")["api"]
    server = fleet.authority.issue_server()
    files = f'cert_file: "{server.cert_file}", key_file: "{server.key_file}", ca_file: "{fleet.authority.ca_file}"'
    context = fleet.authority.client_context(fleet.authority.issue("user", subject=[("CN", "user")]))

    def start(name, *, ahead_s):
        clock = WallClock(fleet.folder / name)
        clock.set_offset(ahead_s)
        cluster = f'cluster {{ name: C, listen: "{routes[name]}", routes: [{urls}] }}'
        tls = f"tls {{ {files}, verify: true }}\nallow_non_tls: true"
        api = (
            f'fleet {{ http_api {{ listen: "{api_address}", tls {{ {files}, verify: true }} }} }}'
            if name == "n1"
            else ""
        )
        fleet.start(name, f"{trust}\n{cluster}\n{tls}\n{api}", more_environment=clock.environment())

    async def log_in_with_certificate():
        async with raw_client(fleet["n1"], tls=context) as client:
            await client.send(b"PING\r\n")
            with suppress(AssertionError, trio.BrokenResourceError):
                await client.next_item()

    # The clock of n1 is behind the others. By theirs, the JWT and the certificate have expired.
    start("n1", ahead_s=0)
    admitted = await connect_as(fleet["n1"], dial, user_jwt(USER, account, members={"exp": int(time.time()) + 600}))
    await log_in_with_certificate()
    assert "TLS handshake error" not in fleet["n1"].log_text()
    for name in ("n2", "n3"):
        start(name, ahead_s=2 * int(VALIDITY.total_seconds()))
    await admitted.expect_err_and_close("User Authentication Expired", within_s=RECOVERY_S)
    await log_in_with_certificate()
    await eventually(lambda: re.search("TLS handshake error.*expired", fleet["n1"].log_text()))
    async with httpx.AsyncClient(verify=context, headers={"Authorization": "Bearer token"}) as caller:
        response = await caller.post(f"https://{api_address}/v1/subjects/a")
    assert "the client certificate has expired" in response.text


async def test_url_resolver_rejects_a_server_whose_ca_has_expired_by_the_time_of_the_cluster(fleet, tmp_path):
    routes = fleet.addresses("n1", "n2", "n3")
    urls = ", ".join(f'"nats://{address}"' for address in routes.values())
    own = issue("web", LOOPBACK, issuer=issue("root", CA), days=(-2, 30))
    async with https_account_server(own, issue("client", CA, days=(-2, 30)), tmp_path) as (web, resolver):

        def start(name, config, *, ahead_s):
            clock = WallClock(fleet.folder / name)
            clock.set_offset(ahead_s)
            cluster = f'cluster {{ name: C, listen: "{routes[name]}", routes: [{urls}] }}'
            fleet.start(name, f"{config}\n{cluster}", more_environment=clock.environment())

        async def is_rejected():
            web.requested_paths.clear()
            account = Issuer("account")
            async with raw_client(fleet["n1"]) as client:
                await client.send_connect(jwt=user_jwt(USER, account))
                await client.next_item()
            return "expired by the cluster's time" in fleet["n1"].log_text()

        system = Issuer("account")
        operator = Issuer("operator")
        system_jwt = account_jwt(system, operator)
        web.put(system, system_jwt)
        trust = operator_config(operator, system_account=system.public)
        start("n1", trust + resolver[resolver.index("resolver: ") :], ahead_s=0)
        # A blocking wait would keep the account server from answering the node's first request.
        await trio.to_thread.run_sync(fleet.servers["n1"].wait_ready)
        for name in ("n2", "n3"):
            config = trust + resolver_preload_config({system: system_jwt})
            start(name, config, ahead_s=10 * DAY_S)
        await eventually(is_rejected, within_s=RECOVERY_S, poll_s=0.5)
        assert not web.requested_paths
