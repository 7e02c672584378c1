"""Reloading the `leafnodes` block."""

from __future__ import annotations

import signal

import pytest

from tests.kit.clusters import connected_client, wait_for_delivery
from tests.kit.eventually import eventually
from tests.kit.leafnode_peer import fake_hub, leaf_peer
from tests.kit.monitoring import get
from tests.kit.servers import Server, ServerKind, running_server

ACCOUNTS = "server_name: s\naccounts { A { users: [{user: a, password: p}] }, B { users: [{user: b, password: p}] } }\n"


async def reload(server: Server, config: str) -> str:
    """Reload with `config` and return the resulting log output."""
    before = len(server.log_text())
    server.write_config(config)
    server.signal(signal.SIGHUP)

    def get_outcome() -> str:
        text = server.log_text()[before:]
        return text if "Reloaded server configuration" in text or "Failed to reload" in text else ""

    return await eventually(get_outcome, what="the outcome of the reload")


def build_leafnode_config(*remotes: str) -> str:
    return ACCOUNTS + "leafnodes { remotes: [ " + ", ".join(remotes) + " ] }\n"


def remote(port: int, extra: str = "") -> str:
    return f'{{ url: "nats://u:secret@127.0.0.1:{port}", account: A\n{extra} }}'


@pytest.mark.parametrize("initial", ["", build_leafnode_config()], ids=["no block", "empty block"])
async def test_add_and_remove_remotes(server_kind: ServerKind, initial: str) -> None:
    async with (
        fake_hub() as one,
        fake_hub() as two,
        running_server(server_kind, config=initial or ACCOUNTS, monitoring=True) as server,
    ):
        await reload(server, build_leafnode_config(remote(one.port)))
        first, connect = await one.accept_and_handshake()
        assert (connect["remote_account"], connect["user"]) == ("A", "u")
        await first.read_until_pong()
        await reload(server, build_leafnode_config(remote(one.port), remote(two.port)))
        second, _ = await two.accept_and_handshake()
        await second.read_until_pong()
        await first.read_until_pong()  # The first hub stays connected.
        text = await reload(server, build_leafnode_config(remote(two.port)))
        # nats-server also logs the user.
        normalized = text.replace("u:xxxxx@", "")
        assert f'LeafNode Remote urls=["nats://127.0.0.1:{one.port}"], account="A" removed' in normalized
        assert "secret" not in text
        assert not [line for line in await first.read_until_closed() if line.startswith(b"-ERR")]
        await second.read_until_pong()

        async def has_one_leafnode() -> bool:
            return bool((await get(server, "/varz")).json()["leafnodes"] == 1)

        await eventually(has_one_leafnode, what="/varz to count one leafnode")
        await reload(server, ACCOUNTS)
        await second.read_until_closed()


async def test_disable_and_enable_remote(server_kind: ServerKind) -> None:
    async with fake_hub() as hub, running_server(server_kind, config=build_leafnode_config(remote(hub.port))) as server:
        leaf, _ = await hub.accept_and_handshake()
        await leaf.read_until_pong()
        text = await reload(server, build_leafnode_config(remote(hub.port, "disabled: true")))
        assert 'account="A" Disabled value is: true' in text
        await leaf.read_until_closed()
        text = await reload(server, build_leafnode_config(remote(hub.port)))
        assert 'account="A" Disabled value is: false' in text
        leaf, _ = await hub.accept_and_handshake()
        await leaf.read_until_pong()


async def test_remote_compression_applies_to_new_connections(server_kind: ServerKind) -> None:
    async with fake_hub() as hub, running_server(server_kind, config=build_leafnode_config(remote(hub.port))) as server:
        leaf, _ = await hub.accept_and_handshake()
        await leaf.read_until_pong()
        text = await reload(server, build_leafnode_config(remote(hub.port, "compression: s2_best")))
        assert 'account="A" Compression value is: {s2_best []}' in text
        await leaf.read_until_pong()
        await leaf.close()
        again = await hub.accept()
        await again.send(hub.encode_info(compression="s2_auto"))
        assert b'"compression":"s2_best"' in await again.line()


LISTENER_CONFIG = ACCOUNTS + 'leafnodes { listen: "127.0.0.1:-1"\n%s }\n'


async def test_listener_compression_is_reloaded(server_kind: ServerKind) -> None:
    async with running_server(server_kind, config=LISTENER_CONFIG % "") as server:
        text = await reload(server, LISTENER_CONFIG % "compression: s2_best")
        assert "Reloaded: LeafNode Compression value is: {s2_best []}" in text
        async with leaf_peer(server) as leaf:
            assert leaf.info["compression"] == "s2_best"


@pytest.mark.parametrize(
    ("extra", "field"),
    [
        ('advertise: "1.2.3.4:5"', 'field "Advertise": old=, new=1.2.3.4:5'),
        ("no_advertise: true", 'field "NoAdvertise": old=false, new=true'),
        ('min_version: "2.9.0"', 'field "MinVersion": old=, new=2.9.0'),
        ("isolate: true", 'field "IsolateLeafnodeInterest": old=false, new=true'),
    ],
)
async def test_unsupported_changes_are_rejected(server_kind: ServerKind, extra: str, field: str) -> None:
    async with running_server(server_kind, config=LISTENER_CONFIG % "") as server:
        assert f"config reload not supported for LeafNode: {field}" in await reload(server, LISTENER_CONFIG % extra)


async def test_listener_cannot_be_added_or_removed(server_kind: ServerKind) -> None:
    async with running_server(server_kind, config=LISTENER_CONFIG % "") as server:
        expected = 'config reload not supported for LeafNode: field "Host": old=127.0.0.1, new='
        assert expected in await reload(server, ACCOUNTS)
    async with running_server(server_kind, config=ACCOUNTS) as server:
        expected = 'config reload not supported for LeafNode: field "Host": old=, new=127.0.0.1'
        assert expected in await reload(server, LISTENER_CONFIG % "")


def users(text: str) -> str:
    return LISTENER_CONFIG % f"authorization {{ users: [ {text} ] }}"


USER_A, USER_B = "{ user: a, password: p, account: A }", "{ user: b, password: p, account: B }"


async def test_users_are_reloaded() -> None:
    """nats-server rejects this reload."""
    async with running_server(ServerKind.NATSFLEET, config=users(USER_A)) as server, leaf_peer(server) as one:
        await one.join("one", user="a", **{"pass": "p"})
        assert "Reloaded: LeafNode authorization" in await reload(server, users(f"{USER_A}, {USER_B}"))
        await one.read_until_pong()
        async with leaf_peer(server) as two:
            await two.join("two", user="b", **{"pass": "p"})
            assert two.connect_info["remote_account"] == "B"
            await reload(server, users(USER_A.replace("password: p", "password: q") + ", " + USER_B))
            assert (await one.read_until_closed())[-1] == b"-ERR 'Authorization Violation'"
            await two.read_until_pong()
            await reload(server, users(USER_A))
            assert not [line for line in await two.read_until_closed() if line.startswith(b"-ERR")]
        async with leaf_peer(server) as two:
            await two.send_connect(user="b", **{"pass": "p"})
            assert await two.read_until_closed() == [b"-ERR 'Authorization Violation'"]


async def test_default_account_change_rebinds_leafnodes() -> None:
    """nats-server rejects this reload."""
    open_to_all = (
        'server_name: s\naccounts [ A, B ]\nleafnodes { listen: "127.0.0.1:-1", authorization { account: %s } }\n'
    )
    async with running_server(ServerKind.NATSFLEET, config=open_to_all % "A") as server, leaf_peer(server) as leaf:
        await leaf.join()
        assert leaf.connect_info["remote_account"] == "A"
        await reload(server, open_to_all % "B")
        await leaf.read_until_closed()
        async with leaf_peer(server) as again:
            await again.join()
            assert again.connect_info["remote_account"] == "B"


async def test_deny_imports_change_applies_immediately() -> None:
    """natsfleet reconnects to apply the change. nats-server rejects this reload."""
    async with (
        fake_hub() as hub,
        running_server(ServerKind.NATSFLEET, config=build_leafnode_config(remote(hub.port))) as server,
    ):
        leaf, connect = await hub.accept_and_handshake()
        await leaf.read_until_pong()
        assert "deny_pub" not in connect
        assert "changed: deny_imports" in await reload(
            server, build_leafnode_config(remote(hub.port, 'deny_imports: ["no.>"]'))
        )
        await leaf.read_until_closed()
        leaf, connect = await hub.accept_and_handshake()
        assert connect["deny_pub"] == ["no.>"]
        await leaf.read_until_pong()


async def test_unreachable_remote_can_be_replaced(server_kind: ServerKind) -> None:
    async with fake_hub() as hub:
        config = build_leafnode_config(remote(1, "disabled: false"))
        async with running_server(server_kind, config=config, args=["-D"]) as server:
            await eventually(lambda: "127.0.0.1:1" in server.log_text(), what="an attempt")
            await reload(server, build_leafnode_config(remote(hub.port)))
            leaf, _ = await hub.accept_and_handshake()
            await leaf.read_until_pong()
            async with (
                connected_client(server, user="a", **{"pass": "p"}) as one,
                connected_client(server, user="a", **{"pass": "p"}) as other,
            ):
                await wait_for_delivery(one, other, "still.serving")
