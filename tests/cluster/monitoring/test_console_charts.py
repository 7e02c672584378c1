"""The charts on the pages of a stream, a consumer and a site."""

import re
from contextlib import AsyncExitStack

import httpx

from tests.cluster.leafnodes.test_site_status import LATE, join, start_single_hub
from tests.kit.console import ConsoleClient, load_page
from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client

TENANTS = """accounts {
  A { jetstream: enabled, users: [{user: a, password: a}] }
  B { jetstream: enabled, users: [{user: b, password: b}] }
}
fleet { console { require_login: true } }
"""


def read_legends(sections):
    return {each["title"]: "; ".join(each["legend"]) for each in sections if each["type"] == "Chart"}


async def until_charts(server, page, expected, *, meanwhile, **parameters):
    """Wait until the legend of each chart matches its pattern."""

    async def is_drawn():
        await meanwhile()
        legends = read_legends((await load_page(server, page, **parameters)).values())
        assert legends.keys() == expected.keys()
        return all(re.match(pattern, legends[title]) for title, pattern in expected.items())

    await eventually(is_drawn, within_s=60, what=f"the charts of the {page}")


async def test_stream_and_consumer_show_their_rate_size_and_backlog(fleet):
    fleet.start("n1", fleet.jetstream("n1"), monitoring=True)
    async with jetstream_client(fleet["n1"]) as js:
        await js.create_stream("S", max_msgs=8)
        await js.create_consumer("S", "idle", filter_subject="S.>")
        await js.create_consumer("S", "busy", filter_subject="S.work", max_ack_pending=-1, deliver_policy="new")
        await js.create_consumer("S", "other", filter_subject="S.none")
        for _ in range(8):
            await js.publish("S.old", bytes(1 << 17))

        async def work():
            await js.publish("S.work", bytes(1 << 17))
            await js.pull("S", "busy")
            await js.ack(await js.next_delivery())

        size, positive = "one replica: 1 MiB now", r"(?!0 )[\d.]+ now"
        expected = {"Messages per second": f"stored: {positive}", "Size": size}
        expected["Largest backlog of a consumer"] = "undelivered: [78]"
        await until_charts(fleet["n1"], "stream", expected, meanwhile=work, account="$G", stream="S")
        expected = {"Messages per second": f"delivered: {positive}.*stream: {positive}", "Size of the stream": size}
        expected["Backlog"] = "undelivered: [01].*unacknowledged: [01]"
        await until_charts(fleet["n1"], "consumer", expected, meanwhile=work, account="$G", stream="S", name="busy")


async def test_site_shows_its_rate_disk_and_backlog(fleet):
    start_single_hub(fleet)
    async with AsyncExitStack() as stack:
        site = await join(stack, fleet["hub"], "shop", LATE)

        async def send():
            await site.send(b"LMSG door 1\r\nx\r\n")
            await site.read_until_pong()

        expected = {
            "Messages per second": r"from it: (?!0 )[\d.]+ now",
            "Disk in use": "at the site: 24 GiB now",
            "Backlog": "unsent messages: 52 k now",
        }
        await until_charts(fleet["hub"], "leafnode", expected, meanwhile=send, account="$G", name="shop")


async def test_history_is_shown_neither_to_another_account_nor_for_a_later_stream_of_the_same_name(fleet):
    fleet.start("n1", TENANTS + fleet.jetstream("n1"), monitoring=True)
    server = fleet["n1"]
    url = f"http://127.0.0.1:{server.monitor_port}/ui/page?page=stream&account=A&stream=S"
    a, b = [await ConsoleClient(server).log_in(user=name, password=name) for name in "ab"]
    async with httpx.AsyncClient(trust_env=False, timeout=60) as http, jetstream_client(server, "a") as js:

        async def charts(console):
            return read_legends((await http.get(url, headers=console.headers)).json()["page"]["sections"])

        async def size(console):
            async def read():
                return re.search(r"now, (.*) at most", (await charts(console)).get("Size", ""))

            return (await eventually(read, within_s=30))[1]

        await js.create_stream("S")
        await js.publish("S.secret", bytes(1 << 19))
        assert await size(a) == "512 KiB"
        assert (await http.get(url)).status_code == 401 and await charts(b) == {}
        await b.ask("create_stream", name="S", confirmed=True)
        assert await size(b) == "0 B"
        await js.api("STREAM.DELETE.S")
        await js.create_stream("S")
        assert await size(a) == "0 B"
