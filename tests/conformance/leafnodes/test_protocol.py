"""The leafnode protocol, tested with a fake leafnode or hub."""

from __future__ import annotations

import pytest
import trio

from tests.conftest import Dial, StartServer
from tests.kit.leafnode_peer import fake_hub, leaf_peer, leaf_port
from tests.kit.servers import ServerKind, expect_start_failure, running_server
from tests.kit.user_keys import UserKey, encode_base64url

CONFIG = """
server_name: hub
cluster { name: C, listen: "127.0.0.1:-1" }
leafnodes { listen: "127.0.0.1:-1" }
accounts {
  X { users: [
    { user: x, password: x }
    { user: limited, password: l, permissions {
        publish: { allow: ["out.>", "shared"], deny: "out.secret" }, subscribe: { allow: ["in.>", "shared"] }
    } }
  ] }
}
no_auth_user: x
"""
OPEN = 'server_name: hub\nleafnodes { listen: "127.0.0.1:-1" }\n'
BAD_HANDSHAKES = {
    "ping": (b"PING\r\n", [b"-ERR 'Authorization Violation'"]),
    "interest": (b"LS+ a\r\n", [b"-ERR 'Authorization Violation'"]),
    "client": (b'CONNECT {"lang":"go","version":"2.15.1"}\r\n', [b"-ERR 'attempted to connect to leaf node port'"]),
    "gateway": (
        b'CONNECT {"gateway":"G","version":"2.15.1"}\r\n',
        [b"-ERR 'Rejecting connection from gateway \"G\" on the leafnode port'"],
    ),
    "same cluster": (
        b'CONNECT {"cluster":"C","version":"2.15.1"}\r\n',
        [b"-ERR 'remote leafnode has same cluster name'"],
    ),
    "spaces": (b'CONNECT {"cluster":"a b","version":"2.15.1"}\r\n', [b"-ERR 'cluster name cannot contain spaces'"]),
    "reserved": (b'CONNECT {"cluster":"_","version":"2.15.1"}\r\n', [b"-ERR 'cluster name is reserved'"]),
    "no json": (b"CONNECT x\r\n", []),
    "wrong password": (b'CONNECT {"user":"x","pass":"y"}\r\n', [b"-ERR 'Authorization Violation'"]),
}


async def test_info_fields(shared_server: StartServer) -> None:
    server = shared_server(CONFIG)
    async with leaf_peer(server) as leaf:
        info = leaf.info
        assert info["client_id"] > 0 and len(info["nonce"]) == 15 and info["max_payload"] == 1 << 20
        assert info["info_on_connect"] is info["auth_required"] is info["headers"] is True
        assert info["leafnode_urls"] == [f"127.0.0.1:{leaf_port(server)}"]
        assert (info["server_name"], info["cluster"]) == ("hub", "C")


async def test_hub_sends_account_and_interest(shared_server: StartServer, login: Dial) -> None:
    server = shared_server(CONFIG)
    client = await login(server)
    await client.subscribe("wanted.here", sid="1")
    await client.subscribe("wanted.q", sid="2", queue="g")
    await client.ping_pong()
    async with leaf_peer(server) as leaf:
        await leaf.join()
        assert leaf.connect_info["connect_info"] is True and leaf.connect_info["remote_account"] == "X"
        assert "nonce" not in leaf.connect_info
        loops = [line for line in leaf.initial_interest if line.startswith(b"LS+ $LDS.")]
        assert len(loops) == 1 and len(loops[0]) == len("LS+ $LDS.") + 22
        assert b"LS+ wanted.here" in leaf.initial_interest and b"LS+ wanted.q g 1" in leaf.initial_interest


async def test_empty_connect_is_accepted_without_auth(shared_server: StartServer) -> None:
    async with leaf_peer(shared_server(OPEN)) as leaf:
        await leaf.send(b"CONNECT {}\r\n")
        assert (await leaf.line()).startswith(b"INFO ")


@pytest.mark.parametrize("handshake", sorted(BAD_HANDSHAKES))
async def test_invalid_handshake_is_rejected(shared_server: StartServer, handshake: str) -> None:
    sent, expected = BAD_HANDSHAKES[handshake]
    async with leaf_peer(shared_server(CONFIG)) as leaf:
        await leaf.send(sent)
        lines = await leaf.read_until_closed()
        assert [line for line in lines if line.startswith(b"-ERR")] == expected


async def test_outbound_message_formats(shared_server: StartServer, login: Dial) -> None:
    server = shared_server(CONFIG)
    client = await login(server, headers=True)
    async with leaf_peer(server) as leaf:
        await leaf.join()
        await leaf.send(b"LS+ f.plain\r\nLS+ f.q qb 1\r\n")
        await leaf.read_until_pong()
        await client.send(b"PUB f.plain 1\r\na\r\nPUB f.plain rep 1\r\nb\r\nPUB f.q 1\r\nc\r\nPUB f.q rr 1\r\nd\r\n")
        await client.send(b"HPUB f.plain 12 13\r\nNATS/1.0\r\n\r\ne\r\nHPUB f.q rr 12 13\r\nNATS/1.0\r\n\r\nf\r\n")
        assert await leaf.message() == (b"LMSG f.plain 1", b"a")
        assert await leaf.message() == (b"LMSG f.plain rep 1", b"b")
        assert await leaf.message() == (b"LMSG f.q | qb 1", b"c")
        assert await leaf.message() == (b"LMSG f.q + rr qb 1", b"d")
        assert await leaf.message() == (b"HMSG f.plain 12 13", b"NATS/1.0\r\n\r\ne")
        assert await leaf.message() == (b"HMSG f.q + rr qb 12 13", b"NATS/1.0\r\n\r\nf")


async def test_inbound_messages_reach_clients(shared_server: StartServer, login: Dial) -> None:
    """A queue group receives the message only if LMSG lists it."""
    server = shared_server(CONFIG)
    client = await login(server, headers=True)
    await client.subscribe("up.a", sid="1")
    await client.subscribe("up.a", sid="2", queue="q")
    await client.ping_pong()
    async with leaf_peer(server) as leaf:
        await leaf.join()
        await leaf.send(b"LMSG up.a 1\r\n1\r\n")
        await client.expect(b"MSG up.a 1 1\r\n1\r\n")
        await leaf.send(b"LMSG up.a + rep q 1\r\n2\r\n")
        got = {await client.next_item() for _ in range(2)}
        assert got == {b"MSG up.a 1 rep 1\r\n2\r\n", b"MSG up.a 2 rep 1\r\n2\r\n"}
        await leaf.send(b"HMSG up.a | other 12 13\r\nNATS/1.0\r\n\r\n3\r\n")
        await client.expect(b"HMSG up.a 1 12 13\r\nNATS/1.0\r\n\r\n3\r\n")


async def test_interest_is_deduplicated_and_weighted(shared_server: StartServer, login: Dial) -> None:
    server = shared_server(CONFIG)
    client = await login(server)
    async with leaf_peer(server) as leaf:
        await leaf.join()
        await client.send(
            b"SUB w 1\r\nSUB w 2\r\nSUB w g 3\r\nSUB w g 4\r\nUNSUB 3\r\nUNSUB 1\r\nUNSUB 2\r\nUNSUB 4\r\n"
        )
        await client.ping_pong()
        lines = []
        while not lines or lines[-1] != b"LS- w g":
            lines.append(await leaf.interest(b"w"))
        expected = [b"LS+ w", b"LS+ w g 1", b"LS+ w g 2", b"LS+ w g 1", b"LS- w", b"LS- w g"]
        assert lines == expected


async def test_queue_group_prefers_local_members(shared_server: StartServer, login: Dial) -> None:
    server = shared_server(CONFIG)
    client = await login(server)
    await client.subscribe("last.q", sid="1", queue="g")
    await client.ping_pong()
    async with leaf_peer(server) as leaf:
        await leaf.join()
        await leaf.send(b"LS+ last.q g 5\r\n")
        await leaf.read_until_pong()
        for _ in range(40):
            await client.send(b"PUB last.q 1\r\nz\r\n")
            await client.expect(b"MSG last.q 1 1\r\nz\r\n")
        await client.send(b"UNSUB 1\r\nPUB last.q 1\r\ny\r\n")
        assert await leaf.message() == (b"LMSG last.q | g 1", b"y")


async def test_no_echo_to_origin_cluster(shared_server: StartServer, login: Dial) -> None:
    server = shared_server(CONFIG)
    client = await login(server)
    async with leaf_peer(server) as one, leaf_peer(server) as twin, leaf_peer(server) as other:
        await one.join("one", cluster="K")
        await twin.join("twin", cluster="K")
        await other.join("other", cluster="M")
        lines = []
        for leaf in (one, twin, other):
            await leaf.send(b"LS+ e.>\r\n")
            lines = await leaf.read_until_pong()
        assert lines == [b"LS+ e.>"]
        assert await twin.read_until_pong() == [b"LS+ e.>"]
        await one.send(b"LMSG e.x 1\r\n1\r\n")
        assert await other.message() == (b"LMSG e.x 1", b"1")
        await client.send(b"PUB e.y 1\r\n2\r\n")
        for leaf in (one, twin, other):
            assert await leaf.message() == (b"LMSG e.y 1", b"2")


async def test_own_loop_subject_closes_connection(shared_server: StartServer) -> None:
    async with leaf_peer(shared_server(CONFIG)) as leaf:
        await leaf.join()
        loop_interest = next(line for line in leaf.initial_interest if line.startswith(b"LS+ $LDS."))
        await leaf.send(loop_interest + b"\r\n")
        assert await leaf.read_until_closed() == [
            b"-ERR 'Loop detected for leafnode account=\"X\". Delaying attempt to reconnect for 30s'"
        ]


async def test_foreign_loop_subjects_are_forwarded(shared_server: StartServer) -> None:
    async with leaf_peer(shared_server(CONFIG)) as one, leaf_peer(shared_server(CONFIG)) as other:
        await one.join("one", cluster="K")
        await other.join("other", cluster="M")
        await one.send(b"LS+ $LDS.0123456789012345678901\r\n")
        assert await other.interest(b"$LDS.0123456789012345678901") == b"LS+ $LDS.0123456789012345678901"


async def test_duplicate_leafnode_replaces_old_connection(shared_server: StartServer) -> None:
    server = shared_server(CONFIG)
    async with leaf_peer(server) as old, leaf_peer(server) as new:
        await old.join("twice", cluster="K", remote_account="A")
        await new.join("twice", cluster="K", remote_account="A")
        assert (await old.read_until_closed())[-1] == b"-ERR 'Duplicate Remote LeafNode Connection'"
        assert await new.read_until_pong() == []


async def test_same_leafnode_may_bind_multiple_accounts(shared_server: StartServer) -> None:
    server = shared_server(CONFIG)
    async with leaf_peer(server) as one, leaf_peer(server) as two:
        await one.join("both", cluster="K", remote_account="A")
        await two.join("both", cluster="K", remote_account="B")
        assert await one.read_until_pong() == []


async def test_connect_info_includes_permissions(shared_server: StartServer) -> None:
    async with leaf_peer(shared_server(CONFIG)) as leaf:
        await leaf.join(user="limited", **{"pass": "l"})
        assert leaf.connect_info["export"] == {"allow": ["out.>", "shared"], "deny": ["out.secret"]}
        assert leaf.connect_info["import"] == {"allow": ["in.>", "shared"]}


@pytest.mark.parametrize(
    ("line", "text"),
    [
        (b"LMSG other 1\r\nz\r\n", b"-ERR 'Permissions Violation for Publish to \"other\"'"),
        (b"LMSG out.secret 1\r\nz\r\n", b"-ERR 'Permissions Violation for Publish to \"out.secret\"'"),
        (b"LS+ other\r\n", b"-ERR 'Permissions Violation for Subscription to \"other\"'"),
    ],
)
async def test_permission_violation_closes_connection(shared_server: StartServer, line: bytes, text: bytes) -> None:
    async with leaf_peer(shared_server(CONFIG)) as leaf:
        await leaf.join(user="limited", **{"pass": "l"})
        await leaf.send(line)
        assert await leaf.read_until_closed() == [text]


async def test_hub_filters_unauthorized_messages(shared_server: StartServer, login: Dial) -> None:
    """Wildcard interest is accepted, and deliveries are filtered."""
    server = shared_server(CONFIG)
    client = await login(server)
    async with leaf_peer(server) as leaf:
        await leaf.join(user="limited", **{"pass": "l"})
        await leaf.send(b"LS+ >\r\n")
        assert await leaf.read_until_pong() == []
        await client.send(b"PUB secret 1\r\nz\r\nPUB in.a 1\r\ny\r\n")
        assert await leaf.message() == (b"LMSG in.a 1", b"y")


async def test_hub_honors_deny_pub(shared_server: StartServer, login: Dial) -> None:
    server = shared_server(CONFIG)
    client = await login(server)
    async with leaf_peer(server) as leaf:
        await leaf.join(deny_pub=["no.>"])
        await leaf.send(b"LS+ >\r\n")
        await leaf.read_until_pong()
        await client.send(b"PUB no.a 1\r\nz\r\nPUB yes 1\r\ny\r\n")
        assert await leaf.message() == (b"LMSG yes 1", b"y")


@pytest.mark.parametrize("subject", [b"$JS.API.INFO", b"$KV.b.k", b"$OBJ.o.x"])
async def test_jetstream_subjects_are_not_forwarded(shared_server: StartServer, login: Dial, subject: bytes) -> None:
    server = shared_server(CONFIG)
    client = await login(server)
    async with leaf_peer(server) as leaf:
        await leaf.join()
        await leaf.send(b"LS+ >\r\n")
        await leaf.read_until_pong()
        await client.send(b"PUB %b 1\r\nz\r\nPUB yes 1\r\ny\r\n" % subject)
        assert await leaf.message() == (b"LMSG yes 1", b"y")


async def test_isolate_leafnode_interest(server_kind: ServerKind, dial: Dial) -> None:
    config = OPEN.replace("listen:", "isolate_leafnode_interest: true, listen:")
    async with running_server(server_kind, config=config) as server, leaf_peer(server) as one, leaf_peer(server) as two:
        client = await (await dial(server)).connect()
        await one.join("one", cluster="K")
        await two.join("two", cluster="M")
        await two.send(b"LS+ east\r\n")
        await two.read_until_pong()
        await client.subscribe("south", sid="1")
        await client.ping_pong()
        assert await one.interest(b"south") == b"LS+ south"
        assert b"LS+ east" not in await one.read_until_pong()
        await client.publish("east", b"z")
        assert await two.message() == (b"LMSG east 1", b"z")


async def test_leafnode_requests_isolation(shared_server: StartServer) -> None:
    server = shared_server(OPEN)
    async with leaf_peer(server) as one, leaf_peer(server) as two:
        await one.join("one", cluster="K", isolate=True)
        await two.join("two", cluster="M")
        await two.send(b"LS+ east\r\n")
        await two.read_until_pong()
        assert await one.read_until_pong() == []


async def test_max_payload_closes_connection(server_kind: ServerKind) -> None:
    async with running_server(server_kind, config=OPEN + "max_payload: 10\n") as server, leaf_peer(server) as leaf:
        await leaf.join()
        await leaf.send(b"LMSG big 11\r\n")
        assert (await leaf.read_until_closed())[-1] == b"-ERR 'Maximum Payload Violation'"


async def test_invalid_subscription_keeps_connection_open(shared_server: StartServer) -> None:
    async with leaf_peer(shared_server(OPEN)) as leaf:
        await leaf.join()
        await leaf.send(b"LS+ a..b\r\n")
        assert await leaf.read_until_pong() == [b"-ERR 'Invalid Subscription'"]


async def test_mapping_sources_are_advertised(server_kind: ServerKind) -> None:
    config = OPEN + "mappings { m.in: m.out }\n"
    async with running_server(server_kind, config=config) as server, leaf_peer(server) as leaf:
        await leaf.join()
        assert b"LS+ m.in" in leaf.initial_interest


async def test_min_version(server_kind: ServerKind) -> None:
    config = OPEN.replace("listen:", 'min_version: "2.9.0", listen:')
    async with running_server(server_kind, config=config) as server:
        for version, accepted in (("2.8.4", False), ("", False), ("2.9.0", True), ("2.10.1", True)):
            async with leaf_peer(server) as leaf:
                await leaf.send_connect(version=version)
                await leaf.send(b"PING\r\n")
                lines = [await leaf.line()]
                while lines[-1] not in (b"", b"PONG"):
                    lines.append(await leaf.line())
                rejected = b"-ERR 'connection rejected since minimum version required is \"2.9.0\"'" in lines
                assert (lines[-1] == b"PONG", rejected) == (accepted, not accepted)


USERS = """
accounts { A {}, B {} }
leafnodes { listen: "127.0.0.1:-1"
    authorization {
      account: A, timeout: %s
      users: [ { user: a, password: p }, { user: b, password: p, account: B } ]
    }
}
"""


async def test_leafnode_authorization_users(shared_server: StartServer) -> None:
    server = shared_server(USERS % 20)
    for user, account in (("a", "$G"), ("b", "B")):
        async with leaf_peer(server) as leaf:
            await leaf.join(user=user, **{"pass": "p"})
            assert leaf.connect_info["remote_account"] == account
    async with leaf_peer(server) as leaf:
        await leaf.send_connect(user="a", **{"pass": "wrong"})
        assert await leaf.read_until_closed() == [b"-ERR 'Authorization Violation'"]


async def test_auth_timeout(shared_server: StartServer) -> None:
    async with leaf_peer(shared_server(USERS % 0.5)) as leaf:
        assert await leaf.read_until_closed() == [b"-ERR 'Authentication Timeout'"]


async def test_account_max_leafnodes(server_kind: ServerKind) -> None:
    config = OPEN + "accounts { X { users: [{user: x, password: x}], limits { max_leafnodes: 1 } } }\nno_auth_user: x\n"
    async with running_server(server_kind, config=config) as server, leaf_peer(server) as one, leaf_peer(server) as two:
        await one.join("one")
        await two.send_connect(name="two")
        assert (await two.read_until_closed())[-1] == b"-ERR 'maximum account active connections exceeded'"


def build_leafnode_config(port: int, extra: str = "", *, name: str = "leaf") -> str:
    return f'server_name: {name}\nleafnodes {{ remotes: [ {{ url: "nats://127.0.0.1:{port}", {extra} }} ] }}\n'


async def test_remote_sends_connect_and_interest(server_kind: ServerKind, login: Dial) -> None:
    """`deny_imports` is sent as `deny_pub`."""
    async with fake_hub() as hub:
        config = build_leafnode_config(hub.port, 'deny_imports: ["no.>"], request_isolation: true')
        async with running_server(server_kind, config=config) as server:
            leaf, connect = await hub.accept_and_handshake()
            assert (connect["name"], connect["cluster"], connect["version"]) == ("leaf", "leaf", "2.15.1")
            assert (connect["remote_account"], connect["deny_pub"], connect["isolate"]) == ("$G", ["no.>"], True)
            assert connect["headers"] is True and "is_hub" not in connect and connect["server_id"].startswith("N")
            client = await login(server)
            await client.send(b"SUB no.a 1\r\nSUB yes.a 2\r\n")
            await client.ping_pong()
            assert await leaf.interest(b"yes.a") == b"LS+ yes.a"


async def test_remote_applies_permissions_and_deny_exports(server_kind: ServerKind, login: Dial) -> None:
    async with fake_hub() as hub:
        config = build_leafnode_config(hub.port, 'deny_exports: ["no.>"]')
        async with running_server(server_kind, config=config) as server:
            allowed = {"allow": ["in.>"]}
            leaf, _ = await hub.accept_and_handshake(export={"allow": ["out.>", "no.>"]}, **{"import": allowed})
            await leaf.send(b"LS+ >\r\n")
            await leaf.read_until_pong()
            client = await login(server)
            await client.send(b"SUB other 1\r\nSUB in.a 2\r\n")
            await client.ping_pong()
            assert await leaf.interest(b"in.a") == b"LS+ in.a"
            await client.send(b"PUB no.x 1\r\n1\r\nPUB hidden 1\r\n2\r\nPUB out.x 1\r\n3\r\n")
            assert await leaf.message() == (b"LMSG out.x 1", b"3")
            await leaf.send(b"LMSG other 1\r\nz\r\nLMSG in.a 1\r\ny\r\n")
            await client.expect(b"MSG in.a 2 1\r\ny\r\n")


async def test_remote_uses_url_credentials(server_kind: ServerKind) -> None:
    async with fake_hub() as hub:
        url = f"nats://me:secret@127.0.0.1:{hub.port}"
        config = f'server_name: leaf\nleafnodes {{ remotes: [ {{ url: "{url}" }} ] }}\n'
        async with running_server(server_kind, config=config):
            _, connect = await hub.accept_and_handshake()
            assert (connect["user"], connect["pass"]) == ("me", "secret")
            assert "auth_token" not in connect


async def test_url_user_without_password_is_sent_as_token(server_kind: ServerKind) -> None:
    async with fake_hub() as hub:
        config = f'server_name: leaf\nleafnodes {{ remotes: [ {{ url: "nats://tok@127.0.0.1:{hub.port}" }} ] }}\n'
        async with running_server(server_kind, config=config):
            _, connect = await hub.accept_and_handshake()
            assert (connect["user"], connect["auth_token"]) == ("tok", "tok")


async def test_remote_signs_nonce_with_nkey(server_kind: ServerKind) -> None:
    key = UserKey()
    async with (
        fake_hub() as hub,
        running_server(server_kind, config=build_leafnode_config(hub.port, f'nkey: "{key.seed}"')),
    ):
        _, connect = await hub.accept_and_handshake()
        assert connect["nkey"] == key.public and "jwt" not in connect
        assert connect["sig"] == encode_base64url(key.sign("AQe_dMwn0xg0k6I"))


async def test_remote_times_out_without_info(server_kind: ServerKind) -> None:
    async with fake_hub() as hub, running_server(server_kind, config=build_leafnode_config(hub.port)):
        leaf = await hub.accept()
        assert await leaf.read_until_closed() == []
        await hub.accept()


async def test_remote_times_out_without_connect_info(server_kind: ServerKind) -> None:
    async with fake_hub() as hub, running_server(server_kind, config=build_leafnode_config(hub.port)):
        leaf = await hub.accept()
        await leaf.send(hub.encode_info())
        lines = await leaf.read_until_closed()
        assert lines[0].startswith(b"CONNECT ") and lines[1:] == [b"-ERR 'Stale Leaf Node Connection - Closing'"]


@pytest.mark.parametrize("missing", [("client_id",), ("leafnode_urls", "info_on_connect")])
async def test_remote_rejects_non_leafnode_info(server_kind: ServerKind, missing: tuple[str, ...]) -> None:
    async with fake_hub() as hub, running_server(server_kind, config=build_leafnode_config(hub.port)):
        leaf = await hub.accept()
        await leaf.send(hub.encode_info(**dict.fromkeys(missing)))
        assert await leaf.read_until_closed() == []


async def test_legacy_hub_needs_no_connect_info(server_kind: ServerKind) -> None:
    async with fake_hub() as hub, running_server(server_kind, config=build_leafnode_config(hub.port)):
        leaf = await hub.accept()
        await leaf.send(hub.encode_info(info_on_connect=None))
        while not (line := await leaf.line()).startswith(b"LS+ $LDS."):
            assert line


async def test_loop_delays_reconnect(server_kind: ServerKind) -> None:
    async with fake_hub() as hub, running_server(server_kind, config=build_leafnode_config(hub.port)):
        leaf, _ = await hub.accept_and_handshake()
        while not (line := await leaf.line()).startswith(b"LS+ $LDS."):
            assert line
        await leaf.send(line + b"\r\n")
        assert (await leaf.read_until_closed())[-1].startswith(b'-ERR \'Loop detected for leafnode account="$G".')
        with pytest.raises(trio.TooSlowError):
            await hub.accept(within_s=3)


async def test_remote_with_hub_option(server_kind: ServerKind, login: Dial) -> None:
    async with (
        fake_hub() as spoke,
        running_server(server_kind, config=build_leafnode_config(spoke.port, "hub: true")) as server,
    ):
        leaf, connect = await spoke.accept_and_handshake()
        assert connect["is_hub"] is True
        await leaf.send(b"LS+ down\r\n")
        await leaf.read_until_pong()
        client = await login(server)
        await client.send(b"PUB down 1\r\nz\r\n")
        assert await leaf.message() == (b"LMSG down 1", b"z")


GATEWAY_CONFIG = 'gateway { name: C, listen: "127.0.0.1:-1" }\n' + OPEN


async def test_gateway_reply_prefix_is_subscribed(shared_server: StartServer) -> None:
    system = "accounts { SYS {} }\nsystem_account: SYS\n"
    async with leaf_peer(shared_server(GATEWAY_CONFIG + system)) as leaf:
        await leaf.join()
        prefixes = (b"LS+ _GR_", b"LS+ $GR")
        assert [line for line in leaf.initial_interest if line.startswith(prefixes)] == [b"LS+ _GR_.>"]


async def test_reply_restores_gateway_prefix(server_kind: ServerKind, login: Dial) -> None:
    """The server has no gateways itself."""
    async with fake_hub() as hub, running_server(server_kind, config=build_leafnode_config(hub.port)) as server:
        leaf, _ = await hub.accept_and_handshake()
        client = await login(server)
        await client.send(b"SUB > 1\r\n")
        await leaf.send(b"LS+ _GR_.>\r\n")
        await client.ping_pong()
        assert await leaf.interest(b">") == b"LS+ >"
        routed_reply = b"_GR_.abcdef.ghijkl.in.1"
        await leaf.send(b"LMSG ask %s 1\r\n?\r\n" % routed_reply)
        await client.expect(b"MSG ask 1 in.1 1\r\n?\r\n")
        await client.send(b"PUB in.1 1\r\n!\r\n")
        assert await leaf.message() == (b"LMSG " + routed_reply + b" 1", b"!")


def test_leafnodes_with_gateways_require_system_account(server_kind: ServerKind) -> None:
    code, output = expect_start_failure(server_kind, config=GATEWAY_CONFIG)
    assert code == 1
    assert "leaf nodes and gateways (both being defined) require a system account to also be configured" in output


@pytest.mark.parametrize(
    ("reply", "subject", "expected_reply"),
    [
        ("$JS.ACK.S1.D.1.1.1.5.0@ev.one", "ev.one", " $JS.ACK.S1.D.1.1.1.5.0"),
        ("$JS.ACK.S@1.D.1.1.1.5.0@ev@1.one", "ev@1.one", " $JS.ACK.S@1.D.1.1.1.5.0"),
        ("$JS.ACK.S1.D.1.1.1.5.0", "push", " $JS.ACK.S1.D.1.1.1.5.0"),
        ("inbox@a.b.c.d.e.f.g.h.i@ev.one", "push", " inbox@a.b.c.d.e.f.g.h.i@ev.one"),
        ("$JS.ACK.S@1.D", "push", " $JS.ACK.S@1.D"),
    ],
)
async def test_push_delivery_restores_original_subject(
    server_kind: ServerKind, login: Dial, reply: str, subject: str, expected_reply: str
) -> None:
    async with fake_hub() as hub, running_server(server_kind, config=build_leafnode_config(hub.port)) as server:
        leaf, _ = await hub.accept_and_handshake()
        client = await login(server, headers=True)
        await client.subscribe("push", sid="1")
        while (line := await leaf.line()) != b"LS+ push":
            assert line
        await leaf.send(f"LMSG push {reply} 5\r\nhello\r\n".encode())
        await client.expect(f"MSG {subject} 1{expected_reply} 5\r\nhello\r\n".encode())
        await leaf.send(f"HMSG push {reply} 12 13\r\nNATS/1.0\r\n\r\nx\r\n".encode())
        await client.expect(f"HMSG {subject} 1{expected_reply} 12 13\r\nNATS/1.0\r\n\r\nx\r\n".encode())


async def test_push_delivery_is_forwarded_unchanged(server_kind: ServerKind, login: Dial) -> None:
    """Only the last server restores the original subject."""
    config = 'leafnodes { listen: "127.0.0.1:-1"\nremotes: [ { url: "nats://127.0.0.1:%d" } ] }\n'
    async with (
        fake_hub() as hub,
        running_server(server_kind, config=config % hub.port) as server,
        leaf_peer(server) as downstream,
    ):
        upstream, _ = await hub.accept_and_handshake()
        await downstream.join()
        await downstream.send(b"LS+ push\r\n")
        while (line := await upstream.line()) != b"LS+ push":
            assert line
        await upstream.send(b"LMSG push $JS.ACK.S1.D.1.1.1.5.0@ev.one 5\r\nhello\r\n")
        assert await downstream.message() == (b"LMSG push $JS.ACK.S1.D.1.1.1.5.0@ev.one 5", b"hello")
