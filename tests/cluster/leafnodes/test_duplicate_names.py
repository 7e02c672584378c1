"""Two running sites with one name are named by the hub's log, its problem list and the series of an alert."""

from __future__ import annotations

import re

import pytest

from tests.cluster.leafnodes.test_hub_cluster import remote, start_hub
from tests.kit.console import column, load_page, problems, until_problem
from tests.kit.deployments import Deployment
from tests.kit.eventually import consistently, eventually
from tests.kit.fault_proxy import BlockedDirection, fault_proxy_to
from tests.kit.monitoring import get
from tests.kit.servers import ServerKind, running_server

FAST_PINGS = 'ping_interval: "500ms", ping_max: 2'
REFUSAL = "Another server with this name is connected"
WARNING = re.compile(r'\[WRN\].*Two leafnodes are named "shop" in account "APP"')


@pytest.mark.parametrize("node", ["n1", "n2"], ids=["same node", "different nodes"])
async def test_clones_are_named(fleet: Deployment, node: str) -> None:
    listeners = start_hub(fleet, FAST_PINGS)
    fleet.start("shop", remote(listeners["n1"]))
    async with running_server(ServerKind.NATSFLEET, config=f"server_name: shop\n{remote(listeners[node])}"):
        problem = await until_problem(fleet["n1"], "LeafnodeDuplicated", within_s=20)
        assert (problem["leafnode"], problem["account"]) == ("shop", "APP")
        await eventually(lambda: WARNING.search(fleet["n1"].log_text()))
        series = 'natsfleet_problem{account="APP",account_id="APP",kind="LeafnodeDuplicated",reason="shop"} 1'
        assert series in (await get(fleet["n1"], "/metrics")).text
        assert len(await problems(fleet["n1"], "LeafnodeDuplicated")) == 1
        assert len(WARNING.findall(fleet["n1"].log_text())) == 1

        async def is_shown() -> bool:
            states = column((await load_page(fleet["n1"], "sites"))["Edge sites"], 1)
            trouble = 'natsfleet_site_trouble{account="APP",account_id="APP",remote="shop"} 3'
            return states == ["duplicate name"] and trouble in (await get(fleet["n1"], "/metrics")).text

        await eventually(is_shown, what="the list of sites to show the duplicate")


@pytest.mark.parametrize("node", ["n1", "n2"], ids=["same node", "different nodes"])
async def test_site_that_restarts_behind_a_dead_link_is_no_clone(fleet: Deployment, node: str) -> None:
    listeners = start_hub(fleet, FAST_PINGS)

    async def is_connected() -> bool:
        return bool((await get(fleet["n1"], "/leafz")).json()["leafnodes"])

    async def is_unreported() -> bool:
        return not any(WARNING.search(fleet[name].log_text()) for name in listeners)

    async with fault_proxy_to(int(listeners["n1"].rpartition(":")[2])) as cable:
        fleet.start("shop", remote(f"127.0.0.1:{cable.port}"))
        await eventually(is_connected)
        await consistently(is_unreported, for_s=3)
        cable.block(BlockedDirection.BOTH)
        fleet.start("shop", remote(listeners[node]))
        await consistently(is_unreported, for_s=4)
    assert await problems(fleet["n1"], "LeafnodeDuplicated") == []


def configure_site(fleet: Deployment, store: str, *addresses: str) -> str:
    urls = ", ".join(f'"nats://app:app@{address}"' for address in addresses)
    return fleet.jetstream(store, "domain: shop") + f"leafnodes {{ remotes: [{{ urls: [{urls}] }}] }}"


async def list_links(fleet: Deployment, node: str) -> list[int]:
    """Return the remote port of each leafnode connection."""
    return [leaf["port"] for leaf in (await get(fleet[node], "/leafz")).json().get("leafs") or ()]


@pytest.mark.long
async def test_clone_with_jetstream_is_refused_and_the_original_returns_behind_a_dead_link(fleet: Deployment) -> None:
    listeners = start_hub(fleet)
    await eventually(lambda: is_routed(fleet))
    async with fault_proxy_to(int(listeners["n1"].rpartition(":")[2])) as cable:
        fleet.start("shop", configure_site(fleet, "shop", f"127.0.0.1:{cable.port}"))
        await eventually(lambda: list_links(fleet, "n1"))
        original = await list_links(fleet, "n1")
        config = configure_site(fleet, "clone", *listeners.values())
        async with running_server(ServerKind.NATSFLEET, config=f"server_name: shop\n{config}") as clone:
            for node in listeners:
                await eventually(lambda node=node: REFUSAL in fleet[node].log_text(), what=f"{node} to refuse")
            await eventually(lambda: WARNING.search(fleet["n1"].log_text()), within_s=20)
            assert REFUSAL in clone.log_text()
            assert (await list_links(fleet, "n1"), await list_links(fleet, "n2")) == (original, [])

            async def has_returned() -> bool:
                return "Leafnode connection created for account" in fleet["shop"].log_text()

            cable.block(BlockedDirection.BOTH)
            fleet.start("shop", configure_site(fleet, "shop", listeners["n2"]))
            await eventually(has_returned, within_s=20)
            assert await list_links(fleet, "n1") == []
            assert "Leafnode connection created for account" not in clone.log_text()


async def is_routed(fleet: Deployment) -> bool:
    return bool((await get(fleet["n2"], "/routez")).json()["num_routes"])
