"""What the console's pages say while a site is away, a node hangs, or a quorum is lost."""

from urllib.parse import parse_qsl

from tests.cluster.leafnodes.test_sources_of_sites import SOURCE, listener, site_config
from tests.kit.browser import browser
from tests.kit.console import Operator, column, load_page
from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.jetstream_clusters import JetStreamCluster
from tests.kit.leafnode_peer import leaf_peer
from tests.kit.ports import free_ports


async def until_column(server, page, table, at, expected, **parameters):
    async def is_shown():
        return column((await load_page(server, page, **parameters))[table], at) == expected

    await eventually(is_shown, within_s=30, what=f"{expected} in {table}")


async def test_copy_is_not_connected_while_its_site_is_listed_as_away(fleet):
    (port,) = free_ports(1)
    fleet.start("hub", listener(port) + fleet.jetstream("hub", "domain: hub"), monitoring=True)
    hub = fleet["hub"]
    fleet.start("shop", site_config(fleet, port))
    async with jetstream_client(hub) as center, jetstream_client(fleet["shop"]) as shop:
        await shop.create_stream(SOURCE["name"])
        await center.create_stream("ALL", sources=[SOURCE])
    await until_column(hub, "stream", "Origins", 2, ["connected"], account="$G", stream="ALL")
    fleet.kill("shop")
    await until_column(hub, "sites", "Edge sites", 1, ["disconnected"])
    origins = (await load_page(hub, "stream", account="$G", stream="ALL"))["Origins"]
    assert (column(origins, 2), column(origins, 3)) == (["site shop is disconnected"], ["unknown"])


async def test_site_of_a_hung_node_is_unknown(fleet):
    cluster = JetStreamCluster(fleet).start(
        more='leafnodes { listen: "127.0.0.1:-1" }\nfleet { expected_leafnodes: [shop] }'
    )
    await cluster.wait_healthy()
    node = fleet["n1"]
    await until_column(node, "sites", "Edge sites", 1, ["disconnected"])
    async with leaf_peer(fleet["n3"]) as site:
        await site.join("shop", user="app", **{"pass": "app"})
        await until_column(node, "sites", "Edge sites", 1, ["connected"])
        cluster.pause("n3")
        await until_column(node, "sites", "Edge sites", 1, ["unknown"])
        page = await load_page(node, "sites")
        assert page["Totals"]["items"]["Disconnected"] == "unknown"
        link = dict(parse_qsl(page["Edge sites"]["rows"][0][0]["href"][1:]))
        facts = (await load_page(node, link.pop("page"), **link))["Site"]["items"]
        assert facts["State"]["text"] == "unknown" and "does not answer" in facts["Reason"]
        fleet.kill("n3")


async def test_lost_quorums_are_one_entry_and_drain_says_that_they_are_lost(fleet, tmp_path):
    cluster = JetStreamCluster(fleet).start()
    await cluster.wait_healthy()
    node = fleet["n1"]
    async with cluster.client() as js:
        for number in range(5):
            await js.create_stream_when_ready(f"S{number}", num_replicas=3, storage="memory")

    async def until_verdict(text):
        async def is_shown():
            page = await load_page(node, "drain", server="n1")
            return "Is it safe to stop?" in page and page["Is it safe to stop?"]["items"]["Verdict"]["text"] == text

        await eventually(is_shown, within_s=30, what=text)

    fleet.kill("n3")
    await until_verdict("Do not stop it: 6 groups would lose their quorum.")
    fleet.kill("n2")
    await until_verdict("Do not stop it: 6 groups have no quorum now.")

    async def is_folded():
        entries = (await load_page(node, "overview"))["Problems"]["items"]
        return [each.get("others_total") for each in entries if each["problem"]["kind"] == "StreamQuorumLost"] == [4]

    await eventually(is_folded, within_s=30)
    async with browser(tmp_path / "profile") as page:
        operator = Operator(page)
        await operator.open(node, "?page=streams")
        await operator.sees("4 more problems of this kind")
        assert (await operator.text("[aria-label=Problems]")).count("has no quorum") == 1
        await page.evaluate("document.querySelector('.problem summary').click()")
        assert (await operator.text("[aria-label=Problems]")).count("has no quorum") == 5
        assert page.errors == []
