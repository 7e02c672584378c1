"""An exception planted in each kind of handler ends only its own connection or request, and is logged and counted."""

from __future__ import annotations

import json
import re
import signal
import subprocess
import sys
from contextlib import asynccontextmanager

import bcrypt
import pytest
import trio

from tests.kit.eventually import eventually
from tests.kit.gateway_peer import fake_gateway, gateway_config, gateway_peer
from tests.kit.jetstream import jetstream_client
from tests.kit.jwts import Issuer, account_jwt, full_resolver_config, user_jwt
from tests.kit.leafnode_peer import fake_hub, leaf_peer
from tests.kit.monitoring import get
from tests.kit.mqtt import mqtt_block
from tests.kit.planted_errors import PlantedErrors
from tests.kit.raw_client import raw_client
from tests.kit.route_peer import fake_route_listener, route_peer
from tests.kit.servers import ServerKind, running_server, server_environment
from tests.kit.system_client import SystemClient, system_client
from tests.kit.warm_starts import REPOSITORY

HASH = bcrypt.hashpw(b"slow", bcrypt.gensalt(4)).decode()
ACCOUNTS = f"""
server_name: one
authorization {{ timeout: 30 }}
accounts {{
    A {{ @JETSTREAM users: [{{user: a, password: a}}, {{user: slow, password: "{HASH}"}}] }}
    B {{ users: [{{user: b, password: b}}] }}
    SYS {{ users: [{{user: sys, password: sys}}] }}
}}
system_account: SYS
"""
CORE = ACCOUNTS.replace("@JETSTREAM", "")
JETSTREAM = ACCOUNTS.replace("@JETSTREAM", "jetstream: on,") + 'jetstream { store_dir: "$FOLDER/js" }\n'
CLUSTER = 'cluster { name: C, listen: "127.0.0.1:-1", pool_size: -1, %s }\n'
A = {"user": "a", "pass": "a"}
OPERATOR, SYSTEM, USER = Issuer("operator"), Issuer("account"), Issuer("user")
SYSTEM_LOGIN = {"jwt": user_jwt(USER, SYSTEM, bearer_token=True)}
DESCRIPTION = "internal error; see the server log"


@pytest.fixture
def planted_server(tmp_path, expect_internal_error):
    """Run a server and yield it with a function that arms `target`. Afterwards check that only one unit has failed."""

    @asynccontextmanager
    async def run(config, target, *, unit, role="router", bystander=None, is_armed=False):
        errors = PlantedErrors(tmp_path, [target])
        expect_internal_error(f"Internal error in {unit}: PlantedError")
        if is_armed:
            errors.arm(target)
        async with (
            running_server(ServerKind.NATSFLEET, config=config, wrapper=errors.wrapper, monitoring=True) as server,
            raw_client(server) as other,
        ):
            await other.connect(**(bystander or {"user": "b", "pass": "b"}))
            pids = server.descendants()
            yield server, lambda: errors.arm(target)

            async def counted():
                text = (await get(server, "/metrics")).text
                counts = re.findall(r'^natsfleet_internal_errors_total\{role="(\w+)"\} ([1-9].*)', text, re.MULTILINE)
                return {name: float(count) for name, count in counts}

            assert await eventually(counted) == {role: 1}
            await eventually(lambda: "raise PlantedError" in server.log_text(), what="the traceback")
            assert f"[ERR] Internal error in {unit}: PlantedError" in server.log_text()
            assert server.descendants() == pids
            await other.send(b"PING\r\n")
            while (item := await other.next_item()) != b"PONG\r\n":
                assert item.startswith(b"INFO "), item

    return run


@pytest.mark.parametrize(
    ("target", "unit", "user"),
    [
        ("router.auth.logins:Logins.decide", "the router's handler of ConnectReceived", "a"),
        ("shared.net.password_checks:matches_bcrypt", "a login", "slow"),
    ],
)
async def test_client_login(planted_server, dial, login, target, unit, user):
    async with planted_server(CORE, target, unit=unit) as (server, arm):
        client, credentials = await dial(server), {"user": user, "pass": user}
        arm()
        await client.send_connect(verbose=False, **credentials)
        await client.expect_err_and_close("Internal Error")
        await login(server, **credentials)
        closed = (await get(server, "/connz?state=closed")).json()["connections"]
        assert [connection["reason"] for connection in closed] == ["Internal Error"]


async def test_event_that_only_causes_a_log_line(planted_server, login):
    config = CORE.replace("password: a}", "password: a, permissions: {publish: {deny: secret}}}")
    unit = "the router's handler of PermissionViolation"
    async with planted_server(config, "router.engine_events:format_violation", unit=unit) as (server, arm):
        client = await login(server, **A)
        arm()
        await client.send(b"PUB secret 0\r\n\r\n")
        await client.expect_err('Permissions Violation for Publish to "secret"')
        await eventually(lambda: "PlantedError" in server.log_text())
        await client.ping_pong()


async def test_client_handshake(planted_server, dial_websocket):
    config = CORE + 'websocket { listen: "127.0.0.1:-1", no_tls: true }'
    async with planted_server(config, "router.listeners.handshaker:upgrade", unit="a client handshake") as (
        server,
        arm,
    ):
        arm()
        async with await trio.open_tcp_stream("127.0.0.1", server.websocket_port) as stream:
            assert await stream.receive_some() == b""
        await (await dial_websocket(server)).connect(**A)


@pytest.mark.parametrize(
    "target",
    [
        "router.monitoring.endpoints:RouterEndpoints.handle",
        "router.system.requests:SystemRequests._parse_request",
    ],
)
async def test_system_request(planted_server, target):
    async with (
        planted_server(CORE, target, unit="a system request") as (server, arm),
        system_client(server) as system,
    ):
        arm()
        assert (await system.request("$SYS.REQ.SERVER.PING.IDZ"))["error"]["description"] == DESCRIPTION
        assert (await system.request("$SYS.REQ.SERVER.PING.IDZ"))["name"] == "one"


async def test_system_event(planted_server, login):
    target = "router.system.events:SystemEvents._handle_disconnect"
    async with planted_server(CORE, target, unit="a system event") as (server, arm), system_client(server) as system:
        await system.subscribe("$SYS.ACCOUNT.A.DISCONNECT")
        first, second = await login(server, name="first", **A), await login(server, name="second", **A)
        arm()
        await first.aclose()
        await eventually(lambda: "PlantedError" in server.log_text())
        await second.aclose()
        assert json.loads((await system.next_message("DISCONNECT")).payload)["client"]["name"] == "second"


async def test_router_subscription(planted_server):
    target, unit = "router.system.events:SystemEvents.on_message", "the router's handler of Delivery"
    async with planted_server(CORE, target, unit=unit) as (server, arm), system_client(server) as system:
        arm()
        await system.client.publish("$SYS.SERVER.OTHER.SHUTDOWN", b"{}")


async def test_errors_of_another_router_are_counted(planted_server, dial):
    target, unit = "router.auth.logins:Logins.decide", "the router's handler of ConnectReceived"
    async with planted_server(CORE + "fleet { routers: 2 }", target, unit=unit) as (server, arm):

        async def client_of_second_router():
            client = await dial(server)
            return client if client.info["client_id"] > 10**12 else None

        client = await eventually(client_of_second_router)
        arm()
        await client.send_connect(verbose=False, **A)
        await client.expect_err_and_close("Internal Error")


@pytest.mark.parametrize(
    "target",
    ["shared.cluster.routes.handshake:InboundHandshake.receive", "shared.cluster.routes.mesh:Mesh.account_scope"],
)
async def test_inbound_route(planted_server, target):
    async with planted_server(CORE + CLUSTER % "", target, unit="a route handshake") as (server, arm):
        async with route_peer(server) as peer:
            arm()
            await peer.send_handshake("PEER")
            await peer.read_until_closed()
        async with route_peer(server) as peer:
            await peer.join("PEER")


async def test_outbound_route_is_dialed_again(planted_server):
    async with fake_route_listener("PEER") as listener:
        config = CORE + CLUSTER % f'routes: ["nats://127.0.0.1:{listener.port}"]'
        target = "shared.cluster.routes.dialer:RouteDialer._connect"
        async with planted_server(config, target, unit="a route handshake", is_armed=True):
            await listener.accept()


async def test_route_info(planted_server):
    target, unit = "shared.cluster.routes.mesh:Mesh.handle_info", "the router's handler of PeerInfoReceived"
    async with (
        planted_server(CORE + CLUSTER % "", target, unit=unit) as (server, arm),
        route_peer(server) as peer,
        route_peer(server) as other,
    ):
        await peer.join("PEER")
        await other.join("OTHER")
        arm()
        await peer.announce(server_id="PEER")
        assert b"-ERR 'Internal Error'" in await peer.read_until_closed()
        assert await other.is_accepted()


@pytest.mark.parametrize(
    "target",
    [
        "shared.cluster.gateways.handshake:InboundHandshake.receive",
        "shared.net.layered_stream:LayeredStream.detach",
    ],
)
async def test_inbound_gateway(planted_server, target):
    async with planted_server(CORE + gateway_config(), target, unit="a gateway handshake") as (server, arm):
        async with gateway_peer(server) as peer:
            arm()
            await peer.announce("PEER")
            await peer.read_until_closed()
        assert (await get(server, "/gatewayz")).json()["inbound_gateways"] == {}
        async with gateway_peer(server) as peer:
            await peer.announce("PEER")
            assert await peer.is_accepted()


async def test_outbound_gateway_is_dialed_again(planted_server):
    async with fake_gateway() as remote:
        config = CORE + gateway_config(remotes={"GB": remote.port})
        target = "shared.cluster.gateways.service:GatewayService._dial"
        async with (
            planted_server(config, target, unit="a gateway handshake", is_armed=True),
            remote.accept_and_handshake(),
        ):
            pass


async def test_inbound_leafnode(planted_server):
    config = CORE + 'leafnodes { listen: "127.0.0.1:-1" }'
    target = "router.leafnodes.acceptor:LeafAcceptor._negotiate_compression"
    async with planted_server(config, target, unit="a leafnode handshake") as (server, arm):
        arm()
        async with leaf_peer(server) as leaf:
            assert await leaf.read_until_closed() == []
        async with leaf_peer(server) as leaf:
            await leaf.join(**A)


async def test_outbound_leafnode_is_dialed_again(planted_server):
    async with fake_hub() as hub:
        remote = f'{{url: "nats://127.0.0.1:{hub.port}", account: A, compression: off, first_info_timeout: 30s}}'
        config = CORE + f"leafnodes {{ reconnect: 100ms, remotes: [{remote}] }}"
        target = "router.leafnodes.connect_handler:LeafConnectHandler.solicited_handover"
        async with planted_server(config, target, unit="a leafnode handshake", is_armed=True):
            first, _ = await hub.accept_and_handshake()
            await first.read_until_closed()
            second, _ = await hub.accept_and_handshake()
            assert await second.is_accepted()


@pytest.mark.parametrize(
    ("target", "unit"),
    [
        ("router.mqtt.ownership:Ownership.claim", "an MQTT session"),
        ("router.mqtt.account:open_streams", "the opening of an account's MQTT streams"),
        ("router.mqtt.service:MqttService._add_account", "the router's handler of SessionRequested"),
    ],
)
async def test_mqtt_session(planted_server, mqtt5, target, unit):
    async with planted_server(JETSTREAM + mqtt_block(), target, unit=unit) as (server, arm):
        arm()
        assert (await mqtt5.attempt(server, "device", user="a", password="a")).code == 0x88
        await mqtt5(server, "device", user="a", password="a")


async def test_stored_mqtt_record(planted_server, mqtt5):
    target, unit = "router.mqtt.sweeper:Sweeper._note_state", "a stored MQTT session"
    async with planted_server(JETSTREAM + mqtt_block(), target, unit=unit) as (server, arm):
        arm()
        device = await mqtt5(server, "device", user="a", password="a", clean=False, SessionExpiryInterval=60)
        await eventually(lambda: "PlantedError" in server.log_text(), within_s=30)
        assert await device.subscribe("topic", 1) == 1


@pytest.mark.parametrize(
    ("target", "endpoint", "pattern"),
    [
        ("jetstream_node.api.serving.dispatcher:ApiDispatcher.execute", "STREAM.PURGE.S", "STREAM.PURGE.*"),
        ("jetstream_node.api.serving.locks:LockScopes.choose", "STREAM.PURGE.S", "STREAM.PURGE.*"),
        ("jetstream_node.api.serving.dispatcher:ApiDispatcher.answer", "STREAM.NAMES", "STREAM.NAMES"),
    ],
)
async def test_jetstream_request(planted_server, target, endpoint, pattern):
    unit = f"the JetStream API request {pattern}"
    async with (
        planted_server(JETSTREAM, target, unit=unit, role="jetstream") as (server, arm),
        jetstream_client(server, "a") as js,
    ):
        await js.create_stream("S")
        arm()
        assert await js.expect_api_error(endpoint, 10051) == DESCRIPTION
        await js.api(endpoint)


async def test_jetstream_subscription(planted_server):
    target, unit = "jetstream_node.api.serving.server:ApiServer._match", "a JetStream subscription"
    async with (
        planted_server(JETSTREAM, target, unit=unit, role="jetstream") as (server, arm),
        jetstream_client(server, "a") as js,
    ):
        arm()
        await js.send("$JS.API.INFO")
        await js.create_stream("S")


async def test_jetstream_system_request(planted_server):
    target, unit = "jetstream_node.monitoring.pages:MonitoringPages.prepare", "a JetStream system request"
    async with planted_server(JETSTREAM, target, unit=unit, role="jetstream") as (server, arm):
        arm()
        assert DESCRIPTION in (await get(server, "/jsz")).text
        assert (await get(server, "/jsz")).status == 200


@pytest.mark.parametrize(
    ("target", "unit"),
    [
        ("jetstream_node.sourcing.link:Link._open", "a mirror or source"),
        ("jetstream_node.replicas.direct_gets:DirectGetSubscriptions._resubscribe", "the direct gets of a stream"),
        ("jetstream_node.replicas.lifecycle:StreamLifecycle.serve", "the SERVE step of a replica"),
    ],
)
async def test_work_for_one_stream_is_repeated(planted_server, target, unit):
    async with (
        planted_server(JETSTREAM, target, unit=unit, role="jetstream") as (server, arm),
        jetstream_client(server, "a") as js,
    ):
        await js.create_stream("S")
        await js.publish("S.a")
        arm()
        await js.send("$JS.API.STREAM.CREATE.M", b'{"name":"M","mirror":{"name":"S"}}')
        await js.client.expect_message(within_s=30)
        await js.wait_for_messages("M", 1)


async def test_backup(planted_server):
    target = "jetstream_node.backup.transfer:encode_archive_head"
    async with (
        planted_server(JETSTREAM, target, unit="a backup", role="jetstream") as (server, arm),
        jetstream_client(server, "a") as js,
        raw_client(server) as receiver,
    ):
        await js.create_stream("S")
        await (await receiver.connect(headers=True, **A)).subscribe("archive")
        arm()
        await js.api("STREAM.SNAPSHOT.S", deliver_subject="archive")
        assert f"500 {DESCRIPTION}".encode() in (await receiver.expect_message()).header


async def test_monitoring_request(planted_server):
    target, unit = "monitor.web.site:render_reply", "a monitoring request"
    async with planted_server(CORE, target, unit=unit, role="monitor") as (server, arm):
        arm()
        assert (await get(server, "/varz")).status == 500
        assert (await get(server, "/varz")).status == 200


@pytest.mark.parametrize(
    ("target", "unit"),
    [
        ("resolver.claims_handler:ClaimsHandler.update", "a resolver request"),
        ("resolver.loader:AccountLoader.apply", "an account update"),
    ],
)
async def test_resolver_request(planted_server, login, target, unit):
    config, token = full_resolver_config(OPERATOR, SYSTEM), account_jwt(Issuer("account"), OPERATOR).encode()
    async with planted_server(config, target, unit=unit, role="resolver", bystander=SYSTEM_LOGIN) as (server, arm):
        system = await SystemClient(await login(server, headers=True, **SYSTEM_LOGIN)).open()
        await system.request("$SYS.REQ.CLAIMS.LIST")
        arm()
        assert DESCRIPTION in (await system.request("$SYS.REQ.CLAIMS.UPDATE", token))["error"]["description"]
        assert (await system.request("$SYS.REQ.CLAIMS.UPDATE", token))["data"]["code"] == 200


async def test_account_lookup(planted_server, dial):
    config, target = full_resolver_config(OPERATOR, SYSTEM), "resolver.loader:AccountLoader.fetch"
    options = {"unit": "an account lookup", "role": "resolver", "bystander": SYSTEM_LOGIN}
    async with planted_server(config, target, **options) as (server, arm):
        client = await dial(server)
        arm()
        await client.send_connect(verbose=False, jwt=user_jwt(USER, Issuer("account"), bearer_token=True))
        await client.expect_err_and_close("Authorization Violation")


async def test_account_server_request(planted_server):
    config = full_resolver_config(OPERATOR, SYSTEM) + 'fleet { account_server { listen: "127.0.0.1:-1" } }'
    target = "resolver.account_server.accounts:AccountService.pack"
    options = {"unit": "an account server request", "role": "resolver", "bystander": SYSTEM_LOGIN}
    async with planted_server(config, target, **options) as (server, arm):
        arm()
        for status in (b"500", b"200"):
            async with await trio.open_tcp_stream("127.0.0.1", server.port("account_server")) as stream:
                await stream.send_all(b"GET /jwt/v1/pack HTTP/1.1\r\nHost: one\r\n\r\n")
                assert (await stream.receive_some()).startswith(b"HTTP/1.1 " + status)


async def test_fault_in_shared_state_restarts_the_role(tmp_path, expect_internal_error, login):
    target = "router.lifecycle.live_config:LiveConfig.apply"
    errors = PlantedErrors(tmp_path, [target])
    expect_internal_error("Internal error in the shared state of nf-router")
    async with running_server(ServerKind.NATSFLEET, config=CORE, wrapper=errors.wrapper) as server:
        client, pid = await login(server, **A), server.role_pid("nf-router")
        errors.arm(target)
        server.signal(signal.SIGHUP)
        await client.expect_closed()
        await login(server, **A)
        assert server.role_pid("nf-router") != pid


UNSUSPECTING_TEST = """
from tests.kit.planted_errors import PlantedErrors
from tests.kit.monitoring import get
from tests.kit.servers import ServerKind, running_server

async def test_unsuspecting(tmp_path):
    errors = PlantedErrors(tmp_path, ["monitor.web.site:render_reply"])
    errors.arm("monitor.web.site:render_reply")
    config = 'log_file: "$FOLDER/elsewhere.log"'
    async with running_server(ServerKind.NATSFLEET, config=config, wrapper=errors.wrapper, monitoring=True) as server:
        await get(server, "/varz")
        await get(server, "/varz")
"""


def test_unexpected_internal_error_fails_a_test(tmp_path):
    (tmp_path / "test_unsuspecting.py").write_text(UNSUSPECTING_TEST)
    command = [sys.executable, "-m", "pytest", "-p", "tests.conftest", "-c", REPOSITORY / "pyproject.toml", tmp_path]
    result = subprocess.run(command, env=server_environment(), capture_output=True, text=True, timeout=120)
    assert result.returncode == 1
    assert "did not expect:\nInternal error in a monitoring request: PlantedError" in result.stdout
