"""On one node, a publisher over its rate is slowed and loses nothing, whatever its transport."""

from __future__ import annotations

import signal
import time
from contextlib import AsyncExitStack

import pytest

from tests.kit.auth_callout import SERVICE_LOGIN, VIOLATION, CalloutService, callout_config
from tests.kit.clusters import wait_for_delivery
from tests.kit.console import column, load_page
from tests.kit.eventually import eventually
from tests.kit.jwts import Issuer, account_jwt
from tests.kit.monitoring import get
from tests.kit.mqtt import mqtt_block
from tests.kit.ports import free_ports
from tests.kit.rate_limits import WAIT_S, assert_slowed, numbered, receive_in_order, shortest_s
from tests.kit.raw_mqtt import PUBACK, ack, packet, raw_mqtt
from tests.kit.servers import ServerKind, running_server
from tests.kit.tenants import OPERATOR, credentials, full_resolver, is_admitted, log_in, log_in_to_system, push
from tests.kit.websocket_client import Opcode, websocket_client

OURS = ServerKind.NATSFLEET
APP, OTHER = {"user": "a", "pass": "a"}, {"user": "b", "pass": "b"}


def accounts(limits: str, user_limits: str = "") -> str:
    return f"""
    accounts {{
        A {{
            jetstream: enabled, limits {{ {limits} }}
            users: [{{user: a, password: a, limits {{ {user_limits} }} }}, {{user: b, password: b}}]
        }}
        SYS {{}}
    }}
    system_account: SYS
    """


async def subscribed(client):
    await client.subscribe("data")
    return client


async def waiting_connection(server):
    async def find():
        rows = (await get(server, "/connz?sort=rate_wait")).json()["connections"]
        return rows and rows[0].get("rate_limit", {}).get("waiting") and rows[0]

    return await eventually(find, within_s=WAIT_S)


@pytest.mark.parametrize(
    "config",
    [
        accounts("max_msgs_per_sec: 400"),
        accounts("max_bytes_per_sec: 3200"),
        accounts("per_user { max_msgs_per_sec: 400 }", "max_msgs_per_sec: 1M"),
        accounts("max_msgs_per_sec: 1M", "max_bytes_per_sec: 3200"),
    ],
    ids=["account_messages", "account_bytes", "per_user", "user"],
)
async def test_publisher_is_slowed(config, login):
    async with running_server(OURS, config=config) as server:
        await assert_slowed(await login(server, **APP), await subscribed(await login(server, **OTHER)), per_s=400)


async def test_client_without_connect_is_slowed(dial, login):
    async with running_server(OURS, config=accounts("", "max_msgs_per_sec: 400") + "no_auth_user: a") as server:
        await assert_slowed(await dial(server), await subscribed(await login(server, **OTHER)), per_s=400)


async def test_messages_larger_than_a_second_of_bytes_pass(login):
    async with running_server(OURS, config=accounts("max_bytes_per_sec: 200k")) as server:
        publisher, subscriber = await login(server, **APP), await subscribed(await login(server, **OTHER))
        started = time.monotonic()
        await publisher.send(numbered("data", 2, size=250_000))
        assert await receive_in_order(subscriber, 2) - started >= shortest_s(2, per_s=0.8)


async def test_waiting_publisher_is_not_stale(login):
    config = accounts("max_msgs_per_sec: 1") + 'ping_interval: "500ms", ping_max: 2'
    async with running_server(OURS, config=config) as server:
        publisher = await login(server, **APP)
        await publisher.send(b"SUB data 1\r\n" + numbered("data", 4))
        await receive_in_order(publisher, 4)
        await publisher.ping_pong()


async def test_pings_behind_waiting_messages_are_answered_except_for_the_last(login):
    async with running_server(OURS, config=accounts("max_msgs_per_sec: 1")) as server:
        publisher = await login(server, **APP)
        await publisher.send(b"SUB last 1\r\n" + numbered("data", 3) + numbered("last", 1) + b"PING\r\n" * 3)
        await publisher.expect(b"PONG\r\nPONG\r\n")
        assert (await publisher.expect_message(WAIT_S)).subject == "last"
        await publisher.expect(b"PONG\r\n")
        await publisher.send(b"SUB again 2\r\n" + numbered("again", 1))
        assert (await publisher.expect_message(WAIT_S)).subject == "again"


async def test_excess_is_refused_except_for_acks_and_pulls(login):
    config = accounts("max_bytes_per_sec: 1", "over_rate: refuse")
    async with running_server(OURS, config=config, monitoring=True) as server:
        publisher, subscriber = await login(server, headers=True, **APP), await subscribed(await login(server, **OTHER))
        await subscriber.subscribe("$JS.>", sid="2")
        await publisher.send(b"SUB reply 1\r\n" + numbered("data", 3, size=1000) + b"PUB data reply 1\r\nx\r\n")
        await publisher.expect_err('Permissions Violation for Publish to "data" (rate limit exceeded)')
        assert (await publisher.expect_message()).json()["error"]["code"] == 429
        assert (await subscriber.expect_message()).subject == "data"
        for subject in ("$JS.ACK.S.C.1.1.1.1.0", "$JS.API.CONSUMER.MSG.NEXT.S.C"):
            await publisher.publish(subject, b"1")
            assert (await subscriber.expect_message()).subject == subject
        assert (await get(server, "/connz")).json()["connections"][0]["rate_limit"]["refused"] == 3


async def test_ping_of_a_waiting_mqtt_publisher_is_answered():
    config = accounts("max_bytes_per_sec: 1") + 'no_auth_user: a\nserver_name: n\njetstream { store_dir: "$FOLDER" }\n'
    async with (
        running_server(OURS, config=config + mqtt_block("js_api_timeout: 30s")) as server,
        raw_mqtt(server) as device,
    ):
        await device.connect("device")
        await device.send(*[device.publish_packet("data", b"x" * 1000)] * 3)
        await device.ping()


@pytest.mark.parametrize("is_answered", [False, True], ids=["quiet", "answered"])
@pytest.mark.parametrize("transport", ["tcp", "tls", "websocket", "compressed"])
async def test_messages_sent_before_a_close_are_delivered(transport, is_answered, dial, authority):
    """The server's answers to a closed socket fail, which must not end the connection before its input does."""
    certificate = authority.issue_server()
    config = (
        accounts("max_msgs_per_sec: 2000") + 'websocket { listen: "127.0.0.1:-1", no_tls: true, compression: true }\n'
    )
    config += f'tls {{ cert_file: "{certificate.cert_file}", key_file: "{certificate.key_file}", timeout: 30 }}'
    async with (
        running_server(OURS, config=config + "\nallow_non_tls: true", monitoring=True) as server,
        AsyncExitStack() as stack,
    ):
        subscriber = await subscribed(await (await dial(server)).connect(**OTHER))
        if transport in ("tcp", "tls"):
            publisher = await dial(server, tls=authority.client_context() if transport == "tls" else None)
        else:
            publisher = await stack.enter_async_context(websocket_client(server, compressed=transport == "compressed"))
        await publisher.connect(**APP)
        messages = numbered("data", 1000)
        started = time.monotonic()
        await publisher.send(messages.replace(b"00\r\n", b"00\r\nPING\r\n") if is_answered else messages)
        if transport in ("websocket", "compressed"):
            await publisher.stream.send_frame(Opcode.CLOSE, (1000).to_bytes(2))
        await publisher.stream.aclose()
        assert await receive_in_order(subscriber, 1000) - started >= shortest_s(1000, per_s=2000)

        async def is_closed():
            return (await get(server, "/connz")).json()["total"] == 1

        await eventually(is_closed, within_s=WAIT_S)


@pytest.mark.parametrize("qos", [0, 1])
async def test_mqtt_publisher_is_slowed_past_its_keep_alive(qos, login):
    config = (
        accounts("max_bytes_per_sec: 100") + 'no_auth_user: a\nserver_name: n\njetstream { store_dir: "$FOLDER" }\n'
    )
    async with (
        running_server(OURS, config=config + mqtt_block("js_api_timeout: 30s")) as server,
        raw_mqtt(server) as device,
    ):
        subscriber = await subscribed(await login(server, **OTHER))
        await device.connect("device", keep_alive=2)
        started = time.monotonic()
        publishes = [device.publish_packet("data", b"%0400d" % number, qos=qos, id=1 + number) for number in range(2)]
        await device.send(*publishes, packet(0xC0))
        assert await receive_in_order(subscriber, 2) - started >= shortest_s(2, per_s=0.25)
        answers = {packet(*await device.next_packet()) for _ in range(1 + 2 * qos)}
        assert answers == {packet(0xD0), *(ack(PUBACK, 1 + number) for number in range(2 * qos))}


@pytest.mark.mixed
@pytest.mark.parametrize("kind", list(ServerKind), ids=lambda kind: kind.value)
async def test_leafnode_is_slowed_by_its_account(kind, login):
    (port,) = free_ports(1)
    hub_config = accounts("max_msgs_per_sec: 400") + f'leafnodes {{ listen: "127.0.0.1:{port}" }}'
    async with (
        running_server(OURS, config=hub_config, monitoring=True) as hub,
        running_server(kind, config=f'leafnodes {{ remotes: [{{url: "nats://a:a@127.0.0.1:{port}"}}] }}') as leaf,
    ):
        publisher, subscriber = await login(leaf), await subscribed(await login(hub, **OTHER))
        await wait_for_delivery(publisher, await login(hub, **OTHER), "probe")
        await assert_slowed(publisher, subscriber, per_s=400)
        (row,) = (await get(hub, "/leafz")).json()["leafs"]
        assert row["rate_limit"]["max_msgs_per_sec"] == 400


async def test_limited_client_shows_in_monitoring_until_a_reload_frees_it(login):
    async with running_server(OURS, config=accounts("", "max_bytes_per_sec: 1"), monitoring=True) as server:
        subscriber, publisher = await subscribed(await login(server, **OTHER)), await login(server, **APP, name="fast")
        await publisher.send(numbered("data", 100, size=1000))
        await receive_in_order(subscriber, 1)
        row = await waiting_connection(server)
        assert (row["name"], row["in_msgs"], row["rate_limit"]["max_bytes_per_sec"]) == ("fast", 1, 1)
        await subscriber.publish("other")

        async def console_waits():
            table = (await load_page(server, "connections", sort="rate_wait"))["Open connections"]
            return column(table, [each["title"] for each in table["columns"]].index("Rate limit wait"))

        waiting, unlimited = await eventually(console_waits, within_s=WAIT_S)
        assert waiting.endswith("s, waiting now") and unlimited == ""
        server.write_config(accounts(""))
        server.signal(signal.SIGHUP)
        for number in range(1, 100):
            assert int((await subscriber.expect_message(WAIT_S)).payload) == number
        assert not any("rate_limit" in row for row in (await get(server, "/connz")).json()["connections"])
        prefix = 'natsfleet_account_rate_limit_wait_seconds_total{account="A"'
        (line,) = [line for line in (await get(server, "/metrics")).text.splitlines() if line.startswith(prefix)]
        assert float(line.split()[-1]) >= row["rate_limit"]["waited_ns"] / 1e9 > 0


async def test_pushed_tag_limits_a_connected_user_whose_own_tag_is_higher(dial):
    account = Issuer("account")
    async with running_server(OURS, config=full_resolver({account: account_jwt(account, OPERATOR)})) as server:
        publisher = await log_in(await dial(server), account, tags=["natsfleet:max-msgs-per-sec:1m"])
        subscriber = await subscribed(await log_in(await dial(server), account))
        system = await log_in_to_system(await dial(server))
        await push(system, account, tags=["natsfleet:max-msgs-per-sec:400"])
        await assert_slowed(publisher, subscriber, per_s=400)

        malformed = account_jwt(account, OPERATOR, name="new", tags=["natsfleet:max-msgs-per-sec:fast"])
        response = await system.request(f"$SYS.REQ.ACCOUNT.{account.public}.CLAIMS.UPDATE", malformed.encode())
        assert "natsfleet:max-msgs-per-sec:fast" in response["error"]["description"]
        refused = await dial(server)
        await refused.send_connect(**credentials(refused.info["nonce"], account, tags=["natsfleet:max-msgs:5"]))
        await refused.expect_err_and_close(VIOLATION)
        await assert_slowed(publisher, subscriber, per_s=400)


async def test_callout_users_are_limited_by_name(dial, login):
    async with running_server(OURS, config=callout_config()) as server:
        service = await CalloutService(await login(server, **SERVICE_LOGIN)).open()
        tags = ["natsfleet:max-msgs-per-sec:400", "natsfleet:max-connections:1"]
        publisher = await service.admit(await dial(server), top={"name": "one"}, tags=tags)
        subscriber = await subscribed(await service.admit(await dial(server), top={"name": "two"}, tags=tags))
        await assert_slowed(publisher, subscriber, per_s=400)
        request = await service.start_login(extra := await dial(server), user="another name")
        await service.reply(request, request.admit(top={"name": "one"}, tags=tags))
        assert not await is_admitted(extra)


async def test_limit_of_the_system_account_spares_the_servers_own_messages(login):
    config = (
        "accounts { SYS { users: [{user: a, password: a}], limits { max_bytes_per_sec: 1 } } }\nsystem_account: SYS"
    )
    async with running_server(OURS, config=config, monitoring=True) as server:
        await (await login(server, **APP)).send(numbered("data", 2, size=1000))
        assert (await waiting_connection(server))["in_msgs"] == 1
        assert (await get(server, "/healthz")).status == 200
