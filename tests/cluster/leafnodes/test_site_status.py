"""A hub knows the state of its edge sites, which have neither its system account nor a monitoring port."""

from __future__ import annotations

import json
import math
import os
import resource
import shutil
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from natsfleet.router.leafnodes.sites import BURST_MAX
from tests.cluster.leafnodes.test_hub_cluster import remote, start_hub
from tests.cluster.leafnodes.test_sources_of_sites import SOURCE, listener, site_config
from tests.kit.browser import browser
from tests.kit.console import Operator, column, load_page, problems, until_problem
from tests.kit.deployments import Deployment
from tests.kit.eventually import consistently, eventually
from tests.kit.fault_proxy import BlockedDirection, fault_proxy_to
from tests.kit.jetstream import jetstream_client
from tests.kit.leafnode_peer import LeafPeer, fake_hub, leaf_peer
from tests.kit.monitoring import get
from tests.kit.ports import free_ports
from tests.kit.servers import Server, ServerKind, running_server
from tests.kit.small_disks import small_disk

SECOND_NS = 10**9
DAY_S = 86_400
WELL = {"version": "9.9.9", "disk_total_bytes": 64 << 30, "disk_free_bytes": 40 << 30, "is_counted": True}
FULL = WELL | {"disk_free_bytes": 2 << 30}
LATE = WELL | {
    "unsent": 52_000,
    "backlogs": [{"stream": "EVENTS", "unsent": 52_000, "age_s": 6 * DAY_S, "max_age_s": 7 * DAY_S}],
}


def start_single_hub(fleet: Deployment, more: str = "") -> int:
    (port,) = free_ports(1)
    fleet.start("hub", listener(port) + more, monitoring=True)
    return port


async def read_gauge(hub: Server, name: str, site: str = "shop") -> float | None:
    lines = (await get(hub, "/metrics")).text.splitlines()
    found = [line for line in lines if line.startswith(f"natsfleet_site_{name}{{") and f'remote="{site}"' in line]
    return float(found[0].rpartition(" ")[2]) if found else None


async def until_gauge(hub: Server, name: str, value: float | None, site: str = "shop") -> None:
    async def has_value() -> bool:
        return await read_gauge(hub, name, site) == value

    await eventually(has_value, within_s=30, what=f"{name} of {site} to be {value}")


async def join(stack: AsyncExitStack, hub: Server, name: str, status: object, **connect: object) -> LeafPeer:
    site = await stack.enter_async_context(leaf_peer(hub))
    await site.join(name, sends_status=True, **connect)
    await send_status(site, status)
    return site


async def send_status(site: LeafPeer, status: object) -> None:
    await site.send(f"INFO {json.dumps({'site_status': status})}\r\n".encode())
    await site.read_until_pong()


async def test_backlog_is_reported_and_warned_of_before_it_expires(fleet: Deployment) -> None:
    port = start_single_hub(fleet, fleet.jetstream("hub", "domain: hub"))
    fleet.start("shop", site_config(fleet, port))
    hub = fleet["hub"]
    async with jetstream_client(hub) as center, jetstream_client(fleet["shop"]) as shop:
        await shop.create_stream("EVENTS", max_age=3600 * SECOND_NS)
        await shop.create_stream("LOCAL", max_age=3600 * SECOND_NS)
        await shop.api("STREAM.CREATE.COPY", name="COPY", sources=[{"name": "LOCAL"}])
        await shop.publish("EVENTS.sent")
        await center.api("STREAM.CREATE.ALL", name="ALL", sources=[SOURCE])

        async def list_streams() -> list[str]:
            table = (await load_page(hub, "leafnode", name="shop", account="$G")).get("Streams that the hub reads")
            return column(table) if table else []

        assert await eventually(list_streams, within_s=30) == ["EVENTS"]
        assert await read_gauge(hub, "unsent_messages") == await read_gauge(hub, "trouble") == 0

        await center.api("STREAM.UPDATE.ALL", name="ALL", subjects=["unused"])
        for _ in range(3):
            await shop.publish("EVENTS.unsent")
        await until_gauge(hub, "unsent_reported_messages", 3)
        age_s = await read_gauge(hub, "unsent_age_seconds")
        assert age_s is not None and 1 <= age_s < 30
        assert await problems(hub, "SiteMessagesExpiring") == []

        max_age = 40 * SECOND_NS
        await shop.api(
            "STREAM.UPDATE.EVENTS", name="EVENTS", subjects=["EVENTS.>"], max_age=max_age, duplicate_window=SECOND_NS
        )
        problem = await until_problem(hub, "SiteMessagesExpiring")
        assert problem["leafnode"] == "shop" and "EVENTS has 3 unsent" in problem["cause"]
        await center.api("STREAM.UPDATE.ALL", name="ALL", sources=[SOURCE])
        await until_gauge(hub, "trouble", 0)
        assert (await center.state("ALL"))["messages"] >= 4, "the warning has left time to fetch the messages"


@pytest.mark.parametrize("retention", ["limits", "workqueue"])
async def test_only_messages_that_the_source_wants_are_unsent(fleet: Deployment, retention: str) -> None:
    port = start_single_hub(fleet, fleet.jetstream("hub", "domain: hub"))
    fleet.start("shop", site_config(fleet, port))
    hub, source = fleet["hub"], SOURCE | {"filter_subject": "EVENTS.wanted"}
    async with jetstream_client(fleet["shop"]) as shop:
        await shop.create_stream("EVENTS", retention=retention)
        await shop.publish("EVENTS.wanted")
        await shop.publish("EVENTS.other")
        async with jetstream_client(hub) as center:
            await center.api("STREAM.CREATE.ALL", name="ALL", sources=[source])

        async def list_backlogs() -> list[str]:
            table = (await load_page(hub, "leafnode", name="shop", account="$G")).get("Streams that the hub reads")
            return column(table, 1) if table else []

        await eventually(list_backlogs, within_s=30)
        await until_gauge(hub, "unsent_messages", 0)
        fleet.kill("hub")
        for _ in range(2):
            await shop.publish("EVENTS.wanted")
        fleet.start("hub", listener(port), monitoring=True)
        await until_gauge(fleet["hub"], "unsent_reported_messages", 2)


async def test_idle_site_sends_nothing_more_and_is_warned_of_while_it_is_away(fleet: Deployment) -> None:
    (port,) = free_ports(1)
    pings = (
        f'leafnodes {{ listen: "127.0.0.1:{port}", no_advertise: true, compression: off, ping_interval: "500ms" }}\n'
    )
    fleet.start("hub", pings + fleet.jetstream("hub", "domain: hub"), monitoring=True)
    hub = fleet["hub"]
    async with fault_proxy_to(port) as cable:
        fleet.start("shop", site_config(fleet, cable.port))
        async with jetstream_client(hub) as center, jetstream_client(fleet["shop"]) as shop:
            await shop.create_stream("EVENTS", max_age=8 * SECOND_NS)
            await center.api("STREAM.CREATE.ALL", name="ALL", sources=[SOURCE])

        async def read_page() -> dict:
            page = await load_page(hub, "leafnode", name="shop", account="$G")
            return page if page.get("Streams that the hub reads", {}).get("rows") else {}

        reported = (await eventually(read_page, within_s=30))["Site"]["items"]["Last status"]
        page = await get(hub, "/ui/page?page=leafnode&name=shop&account=%24G")
        assert page.json()["page"]["title"] == "Site shop" and "has been connected" not in page.text

        async def is_unchanged() -> bool:
            return (await read_page())["Site"]["items"]["Last status"] == reported

        await consistently(is_unchanged, for_s=7)
        assert await problems(hub, "SiteMessagesExpiring") == []
        cable.block(BlockedDirection.BOTH)
        problem = await until_problem(hub, "SiteMessagesExpiring", within_s=30)
        assert problem["title"] == "Edge site shop may lose unsent messages"
        assert await read_gauge(hub, "trouble") == 5


async def test_disk_and_own_problems_are_reported(fleet: Deployment, tmp_path: Path) -> None:
    port, store = start_single_hub(fleet), tmp_path / "small"
    store.mkdir()
    config = f'jetstream {{ store_dir: "{store}", domain: shop }}\n{remote(f"127.0.0.1:{port}")}\n'
    with small_disk(store, megabytes=1024):
        try:
            fleet.start("shop", config)
            await until_gauge(fleet["hub"], "disk_total_bytes", 1 << 30)
            with (store / "filler").open("wb") as filler:
                os.posix_fallocate(filler.fileno(), 0, shutil.disk_usage(store).free - (80 << 20))
            assert "of 1 GiB are free" in (await until_problem(fleet["hub"], "SiteDiskLow"))["cause"]
            (store / "filler").unlink()
            await until_gauge(fleet["hub"], "trouble", 0)
            fleet.reload("shop", config + "no_such_option: 1")
            problem = await until_problem(fleet["hub"], "SiteUnhealthy")
            assert problem["cause"] == "It reports: Node shop has rejected a reload."
        finally:
            fleet.kill("shop")


@pytest.mark.parametrize("has_jetstream", [False, True], ids=["no JetStream", "no system account"])
async def test_site_without_a_report_of_its_store_is_well(fleet: Deployment, has_jetstream: bool) -> None:
    more = f"no_system_account: true\n{fleet.jetstream('shop')}" if has_jetstream else ""
    fleet.start("shop", f"{remote(f'127.0.0.1:{start_single_hub(fleet)}')}\n{more}")
    await until_gauge(fleet["hub"], "problems", 0)
    assert await read_gauge(fleet["hub"], "trouble") == 0


async def test_nats_server_site_appears_with_what_its_connection_tells(fleet: Deployment) -> None:
    config = f"server_name: plain\n{remote(f'127.0.0.1:{start_single_hub(fleet)}')}"
    async with running_server(ServerKind.NATS_SERVER, config=config):
        await until_gauge(fleet["hub"], "trouble", 0, "plain")
        table = (await load_page(fleet["hub"], "sites"))["Edge sites"]
        assert column(table, 1) == ["connected"] and column(table, 4)[0].startswith("NATS 2.")
        assert await read_gauge(fleet["hub"], "unsent_messages", "plain") is None
    await until_gauge(fleet["hub"], "trouble", 4, "plain")


async def test_backlog_is_unknown_while_a_site_cannot_count_it_or_is_away(fleet: Deployment) -> None:
    start_single_hub(fleet)
    hub = fleet["hub"]

    async def until_shown(total: str, rows: list[str]) -> None:
        async def is_shown() -> bool:
            page = await load_page(hub, "sites", sort="name")
            return (page["Totals"]["items"]["Unsent messages"], column(page["Edge sites"], 6)) == (total, rows)

        await eventually(is_shown, within_s=30, what=f"a total of {total}")

    async with AsyncExitStack() as stack:
        await join(stack, hub, "other", WELL | {"unsent": 5})
        site = await join(stack, hub, "shop", WELL)
        await until_shown("5", ["5", "0"])
        await send_status(site, WELL | {"unsent": 2, "is_counted": False})
        await until_shown("unknown (at least 7)", ["5", "unknown (at least 2)"])
        assert math.isnan(await read_gauge(hub, "unsent_messages"))
        assert await read_gauge(hub, "unsent_reported_messages") == 2
        await send_status(site, WELL)
        await site.close()
        await until_gauge(hub, "trouble", 4)
        await until_shown("unknown (at least 5)", ["5", "unknown"])
        for name in ("unsent_messages", "disk_free_bytes", "problems"):
            assert math.isnan(await read_gauge(hub, name))
        assert await read_gauge(hub, "unsent_messages", "other") == 5


@pytest.mark.parametrize("go", ["go1.26", "natsfleet 1.1.0"])
async def test_hub_that_takes_no_status_gets_none(go: str) -> None:
    async with fake_hub() as hub, running_server(ServerKind.NATSFLEET, config=remote(f"127.0.0.1:{hub.port}")):
        site, connect = await hub.accept_and_handshake(first={"go": go}, go=go)
        assert ("sends_status" in connect) == go.startswith("natsfleet")

        async def is_quiet() -> bool:
            return not [line for line in await site.read_until_pong() if line.startswith(b"INFO")]

        await consistently(is_quiet, for_s=1)
        await site.close()


async def test_invalid_status_is_named_and_a_flood_ends_the_connection(fleet: Deployment) -> None:
    start_single_hub(fleet)
    hub = fleet["hub"]
    async with AsyncExitStack() as stack:
        await join(stack, hub, "other", WELL)
        site = await join(stack, hub, "shop", FULL | {"name": "other"})
        assert site.connect_info["takes_status"] is True
        assert [await read_gauge(hub, "trouble", name) for name in ("shop", "other")] == [2, 0]
        for invalid in (7, WELL | {"unsent": -1}, WELL | {"version": "x" * 9000}):
            await send_status(site, invalid)
        assert "cannot read its status" in (await until_problem(hub, "SiteUnhealthy"))["cause"]
        assert hub.log_text().count("Ignoring an invalid status") == 1
        await send_status(site, WELL)
        assert await read_gauge(hub, "trouble") == 0
        await site.send(f"INFO {json.dumps({'site_status': WELL})}\r\n".encode() * 2 * BURST_MAX)
        await until_gauge(hub, "trouble", 4)
        assert "sends its status too often" in hub.log_text()


async def test_node_forgets_a_site_that_has_moved_to_another(fleet: Deployment) -> None:
    listeners = start_hub(fleet, 'ping_interval: "1s", ping_max: 1')
    login = {"user": "app", "pass": "app"}
    async with AsyncExitStack() as stack:
        await join(stack, fleet["n1"], "shop", LATE, **login)
    await until_problem(fleet["n2"], "LeafnodeMissing")
    assert await read_gauge(fleet["n1"], "trouble") == 5
    fleet.start("shop", remote(listeners["n2"]))
    await until_gauge(fleet["n2"], "trouble", 0)
    await until_gauge(fleet["n1"], "trouble", None)
    assert await problems(fleet["n1"], "SiteMessagesExpiring") == []


async def test_first_and_last_of_many_sites_are_named(fleet: Deployment) -> None:
    count = 1200
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    start_single_hub(fleet)
    hub, troubled = fleet["hub"], {0: FULL, 1: LATE, count - 2: FULL, count - 1: LATE}
    async with AsyncExitStack() as stack:
        for number in range(count):
            await join(stack, hub, f"s{number}", troubled.get(number, WELL))
        metrics = (await get(hub, "/metrics")).text
        for kind, names in (("SiteDiskLow", ["s0", "s1198"]), ("SiteMessagesExpiring", ["s1", "s1199"])):
            assert sorted(each["leafnode"] for each in await problems(hub, kind)) == names
            assert all(f'kind="{kind}",reason="{name}"}} 1' in metrics for name in names)
        assert metrics.count("natsfleet_site_trouble{") == count
        assert metrics.count("natsfleet_site_disk_free_bytes{") == 256 + 2
        table = (await load_page(hub, "sites"))["Edge sites"]
        assert column(table)[:4] == ["s1", "s1199", "s0", "s1198"] and table["paging"]["total"] == count

    async def are_all_missing() -> bool:
        return (await load_page(hub, "sites"))["Totals"]["items"]["Disconnected"] == f"{count:,}"

    await eventually(are_all_missing, within_s=30)
    assert sorted(each["leafnode"] for each in await problems(hub, "SiteMessagesExpiring")) == ["s1", "s1199"]


async def test_console_lists_the_worst_site_first_and_shows_its_text_as_text(fleet: Deployment, tmp_path: Path) -> None:
    start_single_hub(fleet, "fleet { expected_leafnodes: [porto] }")
    hub, markup = fleet["hub"], "<img src=x onerror=alert(1)>"
    own = {"problems": [{"kind": "ClockWrong", "title": f"{markup}\n"}], "problems_total": 3}
    idle = {"backlogs": [{"stream": "EVENTS", "max_age_s": 7 * DAY_S}]}
    async with AsyncExitStack() as stack:
        for name, status in {"athens": WELL | idle, "bern": WELL | own, "cork": FULL, "zagreb": LATE | own}.items():
            await join(stack, hub, name, status)
        await (await join(stack, hub, "oslo", WELL | idle)).close()
        await until_problem(hub, "SiteDiskLow")
        await until_gauge(hub, "trouble", 4, "oslo")
        async with browser(tmp_path / "profile") as page:
            operator, folder = Operator(page), os.environ.get("CONSOLE_SCREENSHOTS")
            await operator.open(hub)
            await operator.click("Sites", "header")
            await operator.sees("disconnected")
            names = await page.evaluate(
                "[...document.querySelectorAll('tbody tr')].map((row) => row.cells[0].innerText)"
            )
            assert names == ["zagreb", "oslo", "porto", "cork", "bern", "athens"]
            if folder:
                await page.screenshot(f"{folder}/sites.png")
            await operator.click("zagreb", "main")
            await operator.sees("6 days of 7 days")
            await operator.sees(f"{markup}\ufffd")
            if folder:
                await page.screenshot(f"{folder}/site.png")
            assert page.errors == [] and not await page.evaluate("Boolean(document.querySelector('main img'))")
