"""A login that has waited is decided by the configuration at the end of its wait, and its wait ends with it."""

from __future__ import annotations

import signal
from contextlib import asynccontextmanager

import bcrypt
import pytest
import trio

from natsfleet.shared.net.turns import LATE_S
from tests.kit.auth_callout import CalloutService, callout_config
from tests.kit.eventually import eventually
from tests.kit.leafnode_peer import leaf_peer, leaf_port
from tests.kit.mqtt import mqtt_config
from tests.kit.planted_errors import PlantedErrors
from tests.kit.raw_client import RawClient
from tests.kit.raw_mqtt import field, packet, raw_mqtt
from tests.kit.route_peer import route_peer
from tests.kit.servers import ServerKind, running_server

BCRYPT = "shared.net.password_checks:matches_bcrypt"
OLD, NEW, REHASHED = (bcrypt.hashpw(password, bcrypt.gensalt(4)).decode() for password in (b"old", b"new", b"old"))
LOGIN = {"user": "x", "pass": "old"}


def users(entry):
    return f"authorization {{ timeout: 30, users: [{{user: other, password: other}}, {entry}] }}\n"


BEFORE = users(f'{{user: x, password: "{OLD}"}}')


async def reload(server, config):
    count = server.log_text().count("Reloaded server configuration")
    server.write_config(config)
    server.signal(signal.SIGHUP)
    await eventually(lambda: server.log_text().count("Reloaded server configuration") > count)


@pytest.fixture
def slow_server(tmp_path):
    """Run a server whose bcrypt checks the test can hold."""

    @asynccontextmanager
    async def run(config):
        checks = PlantedErrors(tmp_path, [BCRYPT])
        async with running_server(
            ServerKind.NATSFLEET, config=config, wrapper=checks.wrapper, monitoring=True
        ) as server:
            yield server, checks

    return run


async def reload_during_check(server, checks, send, config):
    with checks.hold(BCRYPT):
        await send()
        await eventually(lambda: checks.calls(BCRYPT))
        await reload(server, config)


@pytest.mark.parametrize(
    "entry", ["", f'{{user: x, password: "{NEW}"}}', "{user: x, password: new}"], ids=["removed", "hashed", "plain"]
)
async def test_user_that_was_removed_or_changed_is_rejected(slow_server, dial, entry):
    async with slow_server(BEFORE) as (server, checks):
        client = await dial(server)
        await reload_during_check(server, checks, lambda: client.send_connect(verbose=False, **LOGIN), users(entry))
        await client.expect_err_and_close("Authorization Violation")


@pytest.mark.parametrize("password", [OLD, REHASHED], ids=["same hash", "new hash"])
async def test_user_gets_the_new_permissions(slow_server, dial, password):
    after = users(f'{{user: x, password: "{password}", permissions: {{publish: {{deny: secret}}}}}}')
    async with slow_server(BEFORE) as (server, checks):
        client = await dial(server)
        await reload_during_check(server, checks, lambda: client.send_connect(verbose=False, **LOGIN), after)
        await client.send(b"PUB secret 0\r\n\r\n")
        await client.expect_err('Permissions Violation for Publish to "secret"')
        assert checks.calls(BCRYPT) == (1 if password == OLD else 2)


async def test_mqtt_user_that_was_removed_is_rejected(slow_server):
    connect = packet(0x10, b"\0\4MQTT\4\xc2\0\0" + field("device") + field("x") + field("old"))
    async with slow_server(BEFORE + mqtt_config()) as (server, checks), raw_mqtt(server) as device:
        await reload_during_check(server, checks, lambda: device.send(connect), users("") + mqtt_config())
        await device.expect_closed(5)


async def test_leafnode_whose_account_was_removed_is_rejected(slow_server):
    config = "accounts { B { users: [{user: b, password: b}] }, %s }\n"
    config += 'leafnodes { listen: "127.0.0.1:-1", authorization { timeout: 30 } }'
    async with (
        slow_server(config % f'A {{ users: [{{user: x, password: "{OLD}"}}] }}') as (server, checks),
        leaf_peer(server) as leaf,
    ):
        await reload_during_check(server, checks, lambda: leaf.send_connect(**LOGIN), config % "")
        assert b"-ERR 'Authorization Violation'" in await leaf.read_until_closed()


async def test_route_whose_password_was_changed_is_rejected(slow_server):
    config = 'cluster { name: C, listen: "127.0.0.1:-1", authorization { user: x, password: "%s", timeout: 30 } }'
    hello = b'CONNECT {"cluster":"C","user":"x","pass":"old"}\r\nINFO {"server_id":"PEER","cluster":"C"}\r\n'
    async with slow_server(config % OLD) as (server, checks), route_peer(server) as peer:
        await reload_during_check(server, checks, lambda: peer.send(hello), config % NEW)
        assert not await peer.is_accepted()


async def test_callout_answer_is_dropped_when_the_service_is_no_longer_asked(dial, login):
    before = callout_config(callout="allowed_accounts: [APP]")
    async with running_server(ServerKind.NATSFLEET, config=before) as server:
        service = await CalloutService(await login(server, user="service", **{"pass": "service"})).open()
        client = await dial(server)
        request = await service.start_login(client, user="carol", **{"pass": "carol"})
        other = "OTHER { users: [{user: carol, password: carol, permissions: {publish: {deny: secret}}}] }"
        await reload(server, callout_config(callout="allowed_accounts: [APP]", accounts=other))
        await service.reply(request, request.admit())
        await client.send(b"PUB secret 0\r\n\r\n")
        await client.expect_err('Permissions Violation for Publish to "secret"')


@pytest.mark.parametrize("rest", [b"", b"PING\r\n"])
async def test_checks_end_with_their_connections(slow_server, dial, login, rest):
    async with slow_server(BEFORE) as (server, checks):
        with checks.hold(BCRYPT):
            for number in range(50):
                client = await dial(server)
                await client.send(b'CONNECT {"user":"x","pass":"guess %d"}\r\n%s' % (number, rest))
                await client.aclose()
            patient = await dial(server)
            await patient.send_connect(verbose=False, **LOGIN)
            await login(server, user="other", **{"pass": "other"})
            assert await patient.receive_raw(within_s=LATE_S + 0.2) == b""
        await patient.ping_pong()
        assert checks.calls(BCRYPT) == 2


@pytest.mark.parametrize("guesses_before", [0, 1])
async def test_client_that_does_not_wait_for_its_login_still_publishes(slow_server, dial, login, guesses_before):
    async with slow_server(BEFORE) as (server, checks):
        subscriber, client = await login(server, user="other", **{"pass": "other"}), await dial(server)
        await subscriber.subscribe("news")
        with checks.hold(BCRYPT):
            for _ in range(guesses_before):
                await (await dial(server)).send_connect(user="x", **{"pass": "guess"})
                await eventually(lambda: checks.calls(BCRYPT))
            await client.send(b'CONNECT {"verbose":false,"user":"x","pass":"old"}\r\nPUB news 2\r\nhi\r\n')
            await client.aclose()
            assert await subscriber.receive_raw(within_s=LATE_S + 0.2) == b""
        await subscriber.expect(b"MSG news 1 2\r\nhi\r\n")


def pinned_tls(authority, certificate):
    own = authority.issue_server()
    files = f'cert_file: "{own.cert_file}", key_file: "{own.key_file}", ca_file: "{authority.ca_file}"'
    return f'tls {{ {files}, verify: true, timeout: 30, pinned_certs: ["{certificate.spki_sha256}"] }}\n'


@pytest.mark.parametrize("stays_pinned", [False, True])
async def test_pins_are_checked_after_a_handshake_that_began_before_the_reload(authority, dial, stays_pinned):
    first, second = authority.issue("first"), authority.issue("second")
    async with running_server(ServerKind.NATSFLEET, config=pinned_tls(authority, first)) as server:
        client = await dial(server)
        await reload(server, pinned_tls(authority, first if stays_pinned else second))
        await client.start_tls(authority.client_context(first))
        await (client.connect() if stays_pinned else client.expect_closed())


async def test_pins_are_checked_after_the_password_of_a_leafnode(slow_server, authority):
    first, second = authority.issue("first"), authority.issue("second")
    config = BEFORE + 'leafnodes { listen: "127.0.0.1:-1", authorization { timeout: 30 }, %s }'
    async with slow_server(config % pinned_tls(authority, first)) as (server, checks):
        leaf = RawClient(await trio.open_tcp_stream("127.0.0.1", leaf_port(server)))
        await leaf.read_initial_info()
        await leaf.start_tls(authority.client_context(first))
        after = config % pinned_tls(authority, second)
        await reload_during_check(server, checks, lambda: leaf.send_connect(**LOGIN), after)
        await leaf.expect_closed()
        await eventually(lambda: "removed the certificate from pinned_certs" in server.log_text())
        await leaf.aclose()
