"""The gateway protocol, tested with a fake remote server."""

from __future__ import annotations

import json

import pytest

from tests.conftest import Dial, StartServer
from tests.kit.clusters import cluster_config, connected_client
from tests.kit.eventually import eventually
from tests.kit.gateway_peer import fake_gateway, gateway_config, gateway_peer, info_line
from tests.kit.route_peer import route_peer
from tests.kit.servers import ServerKind, running_server

ACCOUNTS = (
    "accounts { X { users: [{user: x, password: x}] }, Y { users: [{user: y, password: y}] } }\nno_auth_user: x\n"
)
CONFIG = gateway_config() + ACCOUNTS
CLUSTERED = cluster_config(name="GA") + CONFIG
GA, GZ = b"F2cAWZ", b"Z7rSGA"
"""Hashes of the cluster names GA and GZ, as used in `_GR_` reply subjects."""

BAD_HANDSHAKES = {
    "ping": (b"PING\r\n", [b"-ERR 'Authorization Violation'"]),
    "info": (b"INFO {}\r\n", [b"-ERR 'Authorization Violation'"]),
    "client": (b'CONNECT {"lang":"go"}\r\n', [b"-ERR 'attempted to connect to gateway port'"]),
    "route": (b'CONNECT {"cluster":"C"}\r\n', [b"-ERR 'attempted to connect to gateway port'"]),
    "no json": (b"CONNECT x\r\n", []),
    "garbage": (b"GARBAGE\r\n", [b"-ERR 'Authorization Violation'"]),
}
WRONG_PEERS = {
    "another cluster": (
        {"server_id": "BID", "gateway": "GX"},
        [b'-ERR \'Connection from "GA" rejected, wanted to connect to "GB", this is "GX"\''],
    ),
    "no gateway": ({"server_id": "BID"}, [b"-ERR 'Attempt to connect to gateway \"GB\" using wrong port'"]),
    "duplicate server name": ({"server_id": "BID", "server_name": "A1", "gateway": "GB"}, []),
}


async def test_info_fields(shared_server: StartServer) -> None:
    async with gateway_peer(shared_server(CONFIG)) as peer:
        info = peer.info
        url = f"127.0.0.1:{info['port']}"
        assert (info["gateway"], info["gateway_urls"], info["gateway_url"]) == ("GA", [url], url)
        assert info["gateway_nrp"] is info["gateway_iom"] is info["headers"] is True


@pytest.mark.parametrize("handshake", sorted(BAD_HANDSHAKES))
async def test_invalid_handshake_is_rejected(shared_server: StartServer, handshake: str) -> None:
    sent, expected = BAD_HANDSHAKES[handshake]
    async with gateway_peer(shared_server(CONFIG)) as peer:
        await peer.send(sent)
        assert await peer.read_until_closed() == expected


async def test_authentication(shared_server: StartServer) -> None:
    server = shared_server(gateway_config(more="authorization { user: g, password: s3cret }") + ACCOUNTS)
    async with gateway_peer(server) as peer:
        assert peer.info["auth_required"] is True
        await peer.send(b'CONNECT {"gateway":"GZ","user":"g","pass":"wrong"}\r\n')
        assert await peer.read_until_closed() == [b"-ERR 'Authorization Violation'"]
    async with gateway_peer(server) as peer:
        await peer.send(
            b'CONNECT {"gateway":"GZ","user":"g","pass":"s3cret"}\r\n' + info_line(server_id="S", gateway="GZ")
        )
        assert await peer.read_account_interest("X") == [b"CMD 2", b"CMD 3"]


async def test_auth_timeout(shared_server: StartServer) -> None:
    server = shared_server(gateway_config(more="authorization { user: g, password: s3cret, timeout: 0.2 }") + ACCOUNTS)
    async with gateway_peer(server) as peer:
        assert await peer.read_until_closed() == [b"-ERR 'Authentication Timeout'"]


async def test_reject_unknown_cluster(shared_server: StartServer) -> None:
    async with gateway_peer(shared_server(gateway_config(more="reject_unknown_cluster: true") + ACCOUNTS)) as peer:
        await peer.announce("UNKNOWN")
        lines = await peer.read_until_closed()
        assert [line for line in lines if line.startswith(b"-ERR")] == [b"-ERR 'Connection to gateway \"GA\" rejected'"]


async def test_duplicate_server_name_closes_silently(server_kind: ServerKind) -> None:
    async with running_server(server_kind, config=CONFIG + "server_name: A1\n") as server, gateway_peer(server) as peer:
        await peer.announce("TWIN", server_name="A1")
        assert [line for line in await peer.read_until_closed() if line.startswith(b"-ERR")] == []


async def test_interest_is_sent_between_start_and_complete(shared_server: StartServer, login: Dial) -> None:
    client = await login(shared_server(CONFIG))
    await client.send(b"SUB told.a 1\r\nSUB told.a 2\r\nSUB told.b g 3\r\nSUB told.b g 4\r\n")
    await client.ping_pong()
    async with gateway_peer(shared_server(CONFIG)) as peer:
        await peer.announce("HEARS")
        lines = await peer.read_account_interest("X")
        assert lines == [b"RS+ X told.b g 1", b"CMD 2", b"RS+ X told.a", b"CMD 3"]


async def test_interest_is_deduplicated(shared_server: StartServer, login: Dial) -> None:
    client = await login(shared_server(CONFIG))
    async with gateway_peer(shared_server(CONFIG)) as peer:
        await peer.announce("ONCE")
        await peer.read_account_interest("X")
        await client.send(
            b"SUB w 1\r\nSUB w 2\r\nSUB w g 3\r\nSUB w g 4\r\nUNSUB 3\r\nUNSUB 1\r\nUNSUB 2\r\nUNSUB 4\r\n"
        )
        await client.ping_pong()
        lines = [line for line in await peer.read_until_pong() if b"w" in line.split()]
        groups = [line for line in lines if b"g" in line.split()]
        assert [line for line in lines if line not in groups] == [b"RS+ X w", b"RS- X w"]
        assert groups == [b"RS+ X w g 1", b"RS- X w g"]


async def test_interest_includes_routes(server_kind: ServerKind) -> None:
    """Route interest is advertised once, regardless of queue weight."""
    async with (
        running_server(server_kind, config=CLUSTERED) as server,
        connected_client(server) as client,
        route_peer(server) as route,
        gateway_peer(server) as peer,
    ):
        await route.join("MEMBER", cluster="GA")
        await route.send(b"RS+ X far\r\nRS+ X both\r\nRS+ X both g 3\r\n")
        await route.read_until_pong()
        await peer.announce("WHOLE")
        assert sorted(await peer.read_account_interest("X")) == [
            b"CMD 2",
            b"CMD 3",
            b"RS+ X both",
            b"RS+ X both g 1",
            b"RS+ X far",
        ]
        await client.send(b"SUB both 1\r\nSUB both g 2\r\n")
        await client.ping_pong()
        await route.send(b"RS- X both\r\nRS+ X both g 5\r\nRS- X far\r\n")
        await route.read_until_pong()
        assert [line for line in await peer.read_until_pong() if b"X" in line.split()] == [b"RS- X far"]
        await route.send(b"RS- X both g\r\n")
        await route.read_until_pong()
        await client.send(b"UNSUB 1\r\nUNSUB 2\r\n")
        await client.ping_pong()
        unsubs = [line for line in await peer.read_until_pong() if b"X" in line.split()]
        assert sorted(unsubs) == [b"RS- X both", b"RS- X both g"]


async def test_interest_on_inbound_connection_closes(shared_server: StartServer) -> None:
    async with gateway_peer(shared_server(CONFIG)) as peer:
        await peer.announce("WRONGWAY")
        await peer.read_account_interest("X")
        await peer.send(b"RS+ X a\r\n")
        assert not [line for line in await peer.read_until_closed() if line.startswith(b"-ERR")]


@pytest.mark.parametrize(
    ("line", "lines"),
    [
        (b"RMSG X a\r\n", []),
        (b"GARBAGE\r\n", [b"-ERR 'Unknown Protocol Operation'"]),
        (b"LS+ K X a\r\n", [b"-ERR 'Unknown Protocol Operation'"]),
        (b"-ERR 'go away'\r\n", []),
    ],
)
async def test_invalid_operation_closes(
    shared_server: StartServer, login: Dial, line: bytes, lines: list[bytes]
) -> None:
    client = await login(shared_server(CONFIG))
    async with gateway_peer(shared_server(CONFIG)) as peer:
        await peer.announce("NONSENSE")
        await peer.read_account_interest("X")
        await peer.send(line)
        assert [line for line in await peer.read_until_closed() if line.startswith(b"-ERR")] == lines
    await client.ping_pong()


async def test_unknown_command_is_ignored(shared_server: StartServer) -> None:
    async with gateway_peer(shared_server(CONFIG)) as peer:
        await peer.announce("COMMANDS")
        await peer.read_account_interest("X")
        await peer.send_gateway_info(gateway="GZ", gateway_cmd=77)
        assert not [line for line in await peer.read_until_pong() if line.startswith(b"-ERR")]


async def test_unknown_account_is_unsubscribed_once(shared_server: StartServer) -> None:
    async with gateway_peer(shared_server(CONFIG)) as peer:
        await peer.announce("DECLINED")
        await peer.read_account_interest("X")
        await peer.send(b"RMSG NOBODY a 1\r\nx\r\nRMSG NOBODY a 1\r\nx\r\nRMSG X nothing 1\r\nx\r\n")
        assert [line for line in await peer.read_until_pong() if line.startswith((b"A-", b"RS-"))] == [b"A- NOBODY"]


async def test_delivery_to_plain_subs_and_listed_queues(shared_server: StartServer, login: Dial) -> None:
    client = await login(shared_server(CONFIG), headers=True)
    await client.subscribe("in.a", sid="1")
    await client.subscribe("in.a", sid="2", queue="q")
    await client.ping_pong()
    async with gateway_peer(shared_server(CONFIG)) as peer:
        await peer.announce("SENDS")
        await peer.read_account_interest("X")
        await peer.send(b"RMSG X in.a 1\r\n1\r\n")
        await client.expect(b"MSG in.a 1 1\r\n1\r\n")
        await peer.send(b"RMSG X in.a | q 1\r\n2\r\nRMSG X in.a + rep other q 1\r\n3\r\n")
        assert {await client.next_item() for _ in range(4)} == {
            b"MSG in.a 1 1\r\n2\r\n",
            b"MSG in.a 2 1\r\n2\r\n",
            b"MSG in.a 1 rep 1\r\n3\r\n",
            b"MSG in.a 2 rep 1\r\n3\r\n",
        }
        await peer.send(b"HMSG X in.a | none 12 13\r\nNATS/1.0\r\n\r\n4\r\n")
        await client.expect(b"HMSG in.a 1 12 13\r\nNATS/1.0\r\n\r\n4\r\n")


async def test_inbound_message_is_forwarded_to_routes(server_kind: ServerKind) -> None:
    async with (
        running_server(server_kind, config=CLUSTERED) as server,
        route_peer(server) as route,
        gateway_peer(server) as peer,
    ):
        await route.join("MEMBER", cluster="GA")
        await route.send(b"RS+ X on\r\nRS+ X on g 1\r\nRS+ X on h 1\r\n")
        await route.read_until_pong()
        await peer.announce("SENDS")
        await peer.read_account_interest("X")
        await peer.send(b"RMSG X on + rep h 1\r\nx\r\n")
        assert await route.message_in(b"X") == (b"RMSG X on + rep h 1", b"x")


async def test_outbound_waits_for_info(server_kind: ServerKind) -> None:
    async with fake_gateway() as other:
        config = gateway_config(remotes={"GB": other.port}) + ACCOUNTS
        async with running_server(server_kind, config=config), other.accept() as peer:
            assert not await peer.receives_data(within_s=0.5)
            await peer.send_gateway_info(server_id="BID", server_name="B1", gateway="GB")
            connect = await peer.line()
            assert connect.startswith(b"CONNECT ") and json.loads(connect[8:])["gateway"] == "GA"
            info = await peer.info_line()
            assert (info["gateway"], info["gateway_iom"], info["gateway_nrp"]) == ("GA", True, True)


@pytest.mark.parametrize("case", sorted(WRONG_PEERS))
async def test_unexpected_remote_is_rejected(server_kind: ServerKind, case: str) -> None:
    fields, expected = WRONG_PEERS[case]
    async with fake_gateway() as other:
        config = gateway_config(remotes={"GB": other.port}) + ACCOUNTS + "server_name: A1\n"
        async with running_server(server_kind, config=config), other.accept() as peer:
            await peer.send_gateway_info(**fields)
            assert await peer.read_until_closed() == expected


async def test_optimistic_mode_forwards_until_no_interest(server_kind: ServerKind) -> None:
    async with fake_gateway() as other:
        config = gateway_config(remotes={"GB": other.port}) + ACCOUNTS
        async with (
            running_server(server_kind, config=config) as server,
            connected_client(server, headers=True, no_responders=True) as client,
            other.accept_and_sync() as peer,
        ):
            await client.subscribe("in.*", sid="1")
            await client.send(b"PUB a in.1 1\r\n1\r\n")
            await client.ping_pong()  # A 503 would arrive before the PONG.
            line, payload = await peer.message_in(b"X")
            assert line.split()[:3] == [b"RMSG", b"X", b"a"] and payload == b"1"
            await peer.send(b"RS- X a\r\n")
            await peer.read_until_pong()
            await client.send(b"PUB a in.2 1\r\n2\r\nPUB b 1\r\n3\r\n")
            await client.expect_match(rb"HMSG in\.2 1 .* 503.*")
            assert await peer.message_in(b"X") == (b"RMSG X b 1", b"3")
            await peer.send(b"RS+ X *\r\n")
            await peer.read_until_pong()
            await client.send(b"PUB a 1\r\n4\r\n")
            assert await peer.message_in(b"X") == (b"RMSG X a 1", b"4")
            await peer.send(b"A- X\r\n")
            await peer.read_until_pong()
            await client.send(b"PUB a in.5 1\r\n5\r\n")
            await client.expect_match(rb"HMSG in\.5 1 .* 503.*")
            await peer.send(b"RS+ X a q 1\r\n")
            await peer.read_until_pong()
            await client.send(b"PUB a 1\r\n6\r\n")
            assert await peer.message_in(b"X") == (b"RMSG X a | q 1", b"6")
            await peer.send(b"RS- X a q\r\nA+ X\r\n")
            await peer.read_until_pong()
            await client.send(b"PUB a 1\r\n7\r\n")
            assert await peer.message_in(b"X") == (b"RMSG X a 1", b"7")


async def test_switch_to_interest_only_mode(server_kind: ServerKind) -> None:
    async with fake_gateway() as other:
        config = gateway_config(remotes={"GB": other.port}) + ACCOUNTS
        async with (
            running_server(server_kind, config=config) as server,
            connected_client(server) as client,
            other.accept_and_sync() as peer,
        ):
            await peer.send(b"RS- X declined\r\n")
            await peer.send_command(2, "X")
            await peer.send(b"RS+ X want\r\n")
            await peer.read_until_pong()
            await client.send(b"PUB other 1\r\n1\r\n")
            assert await peer.message_in(b"X") == (b"RMSG X other 1", b"1")
            await peer.send_command(3, "X")
            await peer.read_until_pong()
            await client.send(b"PUB other 1\r\n2\r\nPUB want 1\r\n3\r\n")
            assert await peer.message_in(b"X") == (b"RMSG X want 1", b"3")
            await peer.send(b"RS- X want\r\nRS+ X want g 1\r\n")
            await peer.read_until_pong()
            await client.send(b"PUB want rr 1\r\n4\r\n")
            assert await peer.message_in(b"X") == (b"RMSG X want + rr g 1", b"4")


async def test_interest_only_mode_starts_empty(server_kind: ServerKind) -> None:
    async with fake_gateway() as other:
        config = gateway_config(remotes={"GB": other.port}) + ACCOUNTS
        async with (
            running_server(server_kind, config=config) as server,
            connected_client(server, headers=True, no_responders=True) as client,
            other.accept_and_sync(gateway_iom=True) as peer,
        ):
            await client.subscribe("in.*", sid="1")
            await client.send(b"PUB a in.1 1\r\n1\r\n")
            await client.expect_match(rb"HMSG in\.1 1 .* 503.*")
            await peer.send_command(2, "X")
            await peer.send(b"RS+ X a\r\n")
            await peer.send_command(3, "X")
            await peer.read_until_pong()
            await client.send(b"PUB a 1\r\n2\r\n")
            assert await peer.message_in(b"X") == (b"RMSG X a 1", b"2")


@pytest.mark.parametrize(
    ("command", "phase"),
    [(2, b"start"), (3, b"complete")],
)
async def test_command_without_account_is_rejected(server_kind: ServerKind, command: int, phase: bytes) -> None:
    async with fake_gateway() as other:
        config = gateway_config(remotes={"GB": other.port}) + ACCOUNTS
        async with running_server(server_kind, config=config), other.accept_and_sync() as peer:
            await peer.send_gateway_info(gateway="GB", gateway_cmd=command)
            lines = [line for line in await peer.read_until_closed() if line.startswith(b"-ERR")]
            assert lines == [b"-ERR 'Account absent from receive-all-subscriptions-%s command'" % phase]


async def test_queue_group_prefers_local_members(server_kind: ServerKind) -> None:
    async with fake_gateway() as other:
        config = gateway_config(remotes={"GB": other.port}) + ACCOUNTS
        async with (
            running_server(server_kind, config=config) as server,
            connected_client(server) as client,
            other.accept_and_sync(gateway_iom=True) as peer,
        ):
            await peer.send_command(2, "X")
            await peer.send(b"RS+ X job g 1\r\nRS+ X plain\r\nRS+ X plain g 1\r\n")
            await peer.send_command(3, "X")
            await peer.read_until_pong()
            await client.send(b"PUB job 1\r\n1\r\n")
            assert await peer.message_in(b"X") == (b"RMSG X job | g 1", b"1")
            await client.send(b"SUB job g 1\r\nSUB plain g 2\r\nPUB job 1\r\n2\r\nPUB plain 1\r\n3\r\n")
            await client.expect(b"MSG job 1 1\r\n2\r\n")
            await client.expect(b"MSG plain 2 1\r\n3\r\n")
            assert await peer.message_in(b"X") == (b"RMSG X plain 1", b"3")


async def test_reply_is_prefixed_while_subscription_is_recent(server_kind: ServerKind) -> None:
    async with fake_gateway() as other:
        config = gateway_config(remotes={"GB": other.port}) + ACCOUNTS
        async with (
            running_server(server_kind, config=config) as server,
            connected_client(server) as client,
            other.accept_and_sync() as peer,
        ):
            await client.subscribe("in.*", sid="1")
            await client.send(b"PUB ask in.1 1\r\nx\r\nPUB ask other.1 1\r\nx\r\n")
            line, _ = await peer.message_in(b"X")
            start, cluster, member, reply = line.split()[3].split(b".", 3)
            assert (start, cluster, len(member), reply) == (b"_GR_", GA, 6, b"in.1")
            assert (await peer.message_in(b"X"))[0] == b"RMSG X ask other.1 1"

            async def is_plain() -> bool:
                await client.send(b"PUB ask in.2 1\r\nx\r\n")
                return (await peer.message_in(b"X"))[0] == b"RMSG X ask in.2 1"

            await eventually(is_plain, within_s=5)


async def test_reply_prefix_is_hidden_from_responder(server_kind: ServerKind) -> None:
    async with fake_gateway() as other:
        config = gateway_config(remotes={"GZ": other.port}) + ACCOUNTS
        async with (
            running_server(server_kind, config=config) as server,
            connected_client(server) as client,
            other.accept_and_sync(gateway="GZ", gateway_iom=True) as outbound,
            gateway_peer(server) as inbound,
        ):
            await inbound.announce("Z1")
            await client.subscribe("svc", sid="1")
            await client.subscribe("svc", sid="2", queue="g")
            await client.ping_pong()
            routed_reply = b"_GR_." + GZ + b".abcdef.in.1"
            await inbound.send(b"RMSG X svc + %s g 1\r\n?\r\n" % routed_reply)
            requests = {await client.next_item() for _ in range(2)}
            assert requests == {b"MSG svc 1 in.1 1\r\n?\r\n", b"MSG svc 2 in.1 1\r\n?\r\n"}
            await client.send(b"PUB in.1 more 1\r\n!\r\nPUB in.1 2\r\n!!\r\n")
            assert await outbound.message_in(b"X") == (b"RMSG X %s more 1" % routed_reply, b"!")
            assert await outbound.message_in(b"X") == (b"RMSG X %s 2" % routed_reply, b"!!")


async def test_prefixed_reply_is_delivered_locally(shared_server: StartServer, login: Dial) -> None:
    """A reply addressed to another cluster is dropped.

    One for an unknown server of this cluster is delivered locally.
    """
    client = await login(shared_server(CONFIG))
    await client.subscribe("home.*", sid="1")
    await client.subscribe("home.*", sid="2", queue="g")
    await client.subscribe("end", sid="3")
    await client.ping_pong()
    async with gateway_peer(shared_server(CONFIG)) as peer:
        await peer.announce("BRINGS")
        await peer.read_account_interest("X")
        await peer.send(b"RMSG X _GR_.%s.abcdef.home.1 1\r\n1\r\nRMSG X end 1\r\n2\r\n" % GZ)
        await client.expect(b"MSG end 3 1\r\n2\r\n")
        await peer.send(b"RMSG X _GR_.%s.abcdef.home.2 1\r\n3\r\n" % GA)
        assert {await client.next_item() for _ in range(2)} == {b"MSG home.2 1 1\r\n3\r\n", b"MSG home.2 2 1\r\n3\r\n"}


async def test_prefixed_reply_is_forwarded_to_origin_server(server_kind: ServerKind) -> None:
    async with (
        running_server(server_kind, config=CLUSTERED) as server,
        route_peer(server) as route,
        gateway_peer(server) as peer,
        connected_client(server, user="y", **{"pass": "y"}) as client,
    ):
        # Account Y hashes to the first route in a pool of three.
        await route.join("MEMBER", cluster="GA", route_pool_size=3)
        await peer.announce("BRINGS")
        await peer.read_account_interest("Y")
        await client.subscribe("home.>", sid="1")
        await client.ping_pong()
        routed_reply = b"_GR_." + GA + b".ly0A8g.home.1"
        await peer.send(
            b"RMSG Y %s 1\r\n1\r\nHMSG Y %s rep 12 13\r\nNATS/1.0\r\n\r\n2\r\n" % (routed_reply, routed_reply)
        )
        assert await route.message_in(b"Y") == (b"RMSG Y %s 1" % routed_reply, b"1")
        assert await route.message_in(b"Y") == (b"HMSG Y %s rep 12 13" % routed_reply, b"NATS/1.0\r\n\r\n2")
        # A prefixed reply received over a route is delivered locally.
        own = b"_GR_." + GA + b".abcdef.home.2"
        await route.send(b"RMSG Y %s 1\r\n3\r\n" % own)
        await client.expect(b"MSG home.2 1 1\r\n3\r\n")


async def test_gateways_are_gossiped_to_routes(server_kind: ServerKind) -> None:
    async with fake_gateway() as other:
        config = gateway_config(remotes={"GB": other.port}) + cluster_config(name="GA") + ACCOUNTS
        async with running_server(server_kind, config=config) as server, route_peer(server) as early:
            await early.join("EARLY", cluster="GA")
            async with other.accept_and_sync(gateway_urls=["127.0.0.1:7222"]):
                for index in range(2):
                    async with route_peer(server) as late:
                        await late.send(
                            b'CONNECT {"cluster":"GA"}\r\n' + info_line(server_id=f"LATE{index}", cluster="GA")
                        )
                        gossip = await (late if index else early).read_gateway_info("GB")
                    assert gossip["server_id"] == f"GW{early.info['server_id']}"
                    assert gossip["gateway_cmd"] == 1
                    assert "127.0.0.1:7222" in gossip["gateway_urls"]


async def test_gateway_urls_track_cluster_membership(server_kind: ServerKind) -> None:
    async with running_server(server_kind, config=CLUSTERED) as server, gateway_peer(server) as peer:
        await peer.announce("URLS")
        await peer.read_account_interest("X")
        own = peer.info["gateway_url"]
        async with route_peer(server) as route:
            assert route.info["gateway_url"] == own
            await route.join("MEMBER", cluster="GA", gateway_url="127.0.0.1:7333")
            while set((info := await peer.info_line()).get("gateway_urls", ())) != {own, "127.0.0.1:7333"}:
                pass
            assert info["gateway"] == "GA"
        while set((await peer.info_line()).get("gateway_urls", ())) != {own}:
            pass


async def test_inbound_peer_receives_gossip(server_kind: ServerKind) -> None:
    async with fake_gateway() as other:
        config = gateway_config(remotes={"GB": other.port}) + ACCOUNTS
        async with (
            running_server(server_kind, config=config) as server,
            other.accept_and_sync(),
            gateway_peer(server) as peer,
        ):
            await peer.announce("NEW")
            while (info := await peer.info_line()).get("gateway_cmd") != 1:
                pass
            assert (info["gateway"], info["gateway_urls"]) == ("GB", [f"127.0.0.1:{other.port}"])


async def test_gossiped_gateway_is_solicited(server_kind: ServerKind) -> None:
    async with fake_gateway() as one, fake_gateway() as new:
        config = gateway_config(remotes={"GB": one.port}) + ACCOUNTS
        async with running_server(server_kind, config=config), one.accept_and_sync() as peer:
            await peer.send_gateway_info(gateway="GC", gateway_cmd=1, gateway_urls=[f"127.0.0.1:{new.port}"])
            async with new.accept_and_sync(gateway="GC") as dialled:
                assert dialled.info["gateway"] == "GA"


async def test_inbound_gateway_is_solicited(server_kind: ServerKind) -> None:
    async with (
        fake_gateway() as new,
        running_server(server_kind, config=CONFIG) as server,
        gateway_peer(server) as peer,
    ):
        await peer.announce("NEW", gateway="GC", gateway_urls=[f"127.0.0.1:{new.port}"])
        async with new.accept_and_sync(gateway="GC") as dialled:
            assert dialled.info["gateway"] == "GA"


async def test_client_info_has_cluster_name(shared_server: StartServer, dial: Dial) -> None:
    client = await dial(shared_server(CONFIG))
    assert client.info["cluster"] == "GA"
