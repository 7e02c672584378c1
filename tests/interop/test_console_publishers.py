"""The console shows who has published a message, and finds messages by their publisher."""

from tests.kit.browser import browser
from tests.kit.console import LOGIN, ConsoleClient, Operator
from tests.kit.jetstream import jetstream_client

USERS = ("till7", "office")
ACCOUNTS = f"""accounts {{ SHOP {{
  jetstream: enabled, users: [{", ".join(f"{{user: {user}, password: {user}}}" for user in USERS)}]
}} }}
fleet {{ stamp_publishers: [SHOP] }}
"""


async def publish_stamped(server, user, subject, payload):
    async with jetstream_client(server, user) as js:
        await js.publish(subject, payload)


async def test_stored_and_live_messages_name_their_publisher_and_are_found_by_it(fleet, tmp_path):
    fleet.start("n1", ACCOUNTS + LOGIN + fleet.jetstream("n1"), monitoring=True)
    server = fleet["n1"]
    async with jetstream_client(server, "office") as js:
        await js.create_stream("S")
    await publish_stamped(server, "till7", "S.sale", b"a sale " * 1000)
    await publish_stamped(server, "office", "S.note", b"a note about till7")
    console = await ConsoleClient(server).log_in(user="office", password="office")
    assert (await console.ask("read_messages", stream="S", publisher="SHOP"))["messages"] == []
    async with browser(tmp_path / "profile") as page:
        operator = Operator(page)
        await operator.open_link(server, "?page=stream&account=SHOP&stream=S")
        await operator.log_in("office")
        await operator.sees("Published by office in account SHOP")
        await operator.fill(publisher="TILL")
        await operator.click("Show", ".search")
        await page.wait_until("document.querySelectorAll('.messages li').length == 1")
        await operator.click("Show all")
        await operator.sees("a sale " * 999)
        assert await operator.text(".publisher") == "Published by till7 in account SHOP"
        await page.call(
            "Page.navigate", url=f"http://127.0.0.1:{server.monitor_port}/ui?page=subject&account=SHOP&name=S.>"
        )
        await operator.sees("Watch")
        await operator.click("Watch")
        await operator.sees("Stop watching")
        await publish_stamped(server, "till7", "S.sale", b"live")
        await operator.sees("Published by till7 in account SHOP")
        shown = await page.evaluate("renderPublisher({account: 'A', user: 'link', via: 'leafnode'}).textContent")
        assert shown == "Came over a leafnode connection of link in account A"
        stamp = "{account: 'A', issuer: 'https://id.example.com', site: 'store-12', user: '<b>'}"
        shown = await page.evaluate(f"renderPublisher({stamp}).textContent")
        assert shown == "Published by <b> of https://id.example.com at site store-12 in account A" and page.errors == []
