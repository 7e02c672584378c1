"""Configuration reload with connected leafnodes, mixing natsfleet and nats-server."""

from __future__ import annotations

import signal

import pytest

from tests.kit.clusters import PAIRS, cluster_config, connected_client, pair_name, wait_for_delivery
from tests.kit.eventually import eventually
from tests.kit.leafnode_peer import leaf_port
from tests.kit.leafnode_wiretap import leaf_config
from tests.kit.servers import Server, ServerKind, running_server

Kinds = tuple[ServerKind, ServerKind]
pairs = pytest.mark.parametrize("kinds", PAIRS, ids=pair_name)
"""(hub, leafnode) server kinds."""

USERS = "{user: a, password: p}, {user: b, password: p}"
HUB = f"""server_name: hub
leafnodes {{ listen: "127.0.0.1:-1" }}
accounts {{ X {{ users: [ {USERS} ] }}, Y {{ users: [ {{user: y, password: p}} ] }} }}
"""


def reload(server: Server, config: str) -> None:
    """Write `config` and send SIGHUP without waiting for the reload."""
    server.write_config(config)
    server.signal(signal.SIGHUP)


@pairs
async def test_reload_changes_remote_user(kinds: Kinds) -> None:
    """The previous connection under another user must not trigger loop detection."""
    async with running_server(kinds[0], config=HUB + cluster_config()) as hub:
        port = leaf_port(hub)
        async with (
            running_server(kinds[1], config=leaf_config(port, user="a")) as leaf,
            connected_client(hub, user="a", **{"pass": "p"}) as in_x,
            connected_client(hub, user="y", **{"pass": "p"}) as in_y,
            connected_client(leaf) as leaf_client,
        ):
            await wait_for_delivery(in_x, leaf_client, "as.a")
            for user, hub_client in (("y", in_y), ("b", in_x), ("a", in_x)):
                reload(leaf, leaf_config(port, user=user))
                await wait_for_delivery(hub_client, leaf_client, f"as.{user}")
                await wait_for_delivery(leaf_client, hub_client, f"of.{user}")
            assert "Loop detected" not in hub.log_text() + leaf.log_text()


@pairs
async def test_reload_adds_and_removes_remotes(kinds: Kinds) -> None:
    async with (
        running_server(kinds[0], config=HUB + cluster_config()) as one,
        running_server(kinds[0], config=HUB.replace("server_name: hub", "server_name: two")) as two,
    ):
        first, second = (leaf_config(leaf_port(hub), user="a") for hub in (one, two))
        entry = second.partition("remotes: [")[2].partition(" ]")[0]
        both_remotes = first.replace("remotes: [", f"remotes: [ {entry},")
        async with (
            running_server(kinds[1], config=first) as leaf,
            connected_client(one, user="a", **{"pass": "p"}) as at_one,
            connected_client(two, user="a", **{"pass": "p"}) as at_two,
            connected_client(leaf) as leaf_client,
        ):
            await wait_for_delivery(at_one, leaf_client, "one")
            reload(leaf, both_remotes)
            await wait_for_delivery(at_two, leaf_client, "two")
            await wait_for_delivery(at_one, leaf_client, "one")
            closed = one.log_text().count("Leafnode connection closed")
            reload(leaf, second)
            await eventually(lambda: one.log_text().count("Leafnode connection closed") > closed, what="the removal")
            await wait_for_delivery(at_two, leaf_client, "two")
            await wait_for_delivery(leaf_client, at_two, "back")
