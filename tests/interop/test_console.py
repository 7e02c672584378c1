"""The console in a browser."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.kit.browser import browser
from tests.kit.clusters import clustered_pair, wait_for_delivery
from tests.kit.console import LOGIN, Operator
from tests.kit.jetstream import jetstream_client
from tests.kit.nginx import nginx, read_recipe
from tests.kit.ports import free_ports
from tests.kit.raw_client import raw_client
from tests.kit.servers import ServerKind
from tests.kit.topologies import single

OURS = ServerKind.NATSFLEET
MARKUP = "<img src=x onerror=alert(1)>"
ACCOUNTS = """accounts {
  APP { jetstream: enabled, users: [
    {user: app, password: app},
    {user: viewer, password: viewer, permissions: {publish: {allow: ["$JS.API.STREAM.INFO.*", "$JS.API.STREAM.MSG.GET.*",
      "$JS.API.CONSUMER.INFO.>"]}}},
    {user: nobody, password: nobody, permissions: {publish: {deny: ">"}}}] }
  OTHER { jetstream: enabled, users: [{user: other, password: other}] }
  SYS { users: [{user: sys, password: sys}] }
}
system_account: SYS
"""


async def test_console_shows_servers_routes_and_receivers(tmp_path: Path) -> None:
    async with (
        clustered_pair((OURS, OURS), monitoring=True) as (seed, joiner),
        raw_client(seed) as publisher,
        raw_client(joiner) as subscriber,
        browser(tmp_path) as page,
    ):
        await publisher.connect()
        await subscriber.connect(name=MARKUP)
        await subscriber.subscribe("orders.*", sid="1")
        await wait_for_delivery(publisher, subscriber, "probe")
        operator = Operator(page)
        await operator.open(seed)
        await page.wait_until("document.querySelectorAll('[aria-label=Servers] tbody tr').length == 2")
        await page.wait_until("document.querySelectorAll('.topology line').length == 1")
        await page.wait_until("document.querySelector('.chart .serie-0 path')")
        await operator.sees("No problems", "#status")
        await operator.click("Connections", "header")
        await operator.type("[type=search]", "onerror")
        await operator.sees("1 to 1 of 1")
        await operator.click(MARKUP)
        await operator.sees("orders.*")
        assert MARKUP in await operator.text("h1") and await page.evaluate("document.images.length") == 0
        await operator.click("$G")
        await operator.type("#why [name=subject]", "orders.new")
        await operator.press("Enter")
        await page.wait_until("document.querySelector('#receivers li li')?.textContent.includes('orders.*')")
        assert page.errors == []


@pytest.mark.parametrize(("width", "dark"), [(400, False), (2000, True)])
async def test_keyboard_reaches_a_consumer_and_no_page_is_wider_than_the_window(tmp_path, width, dark):
    async with single(OURS) as servers, browser(tmp_path) as page:
        operator = Operator(page)
        await operator.open(servers["n1"], width=width, dark=dark)
        for label, title in (("Streams", "Streams"), ("ORDERS", "Stream ORDERS"), ("DUR", "Consumer DUR")):
            assert await page.evaluate("document.documentElement.scrollWidth") <= width
            for _ in range(60):
                await operator.press("Tab")
                if await page.evaluate("document.activeElement.textContent") == label:
                    break
            await operator.press("Enter")
            await operator.sees(title, "h1")
        await operator.sees("3 undelivered and 1 unacknowledged")
        await operator.sees("The login is off.")
        assert page.errors == []


async def test_header_is_one_line_at_1280_pixels_and_names_no_internal_user(fleet, tmp_path):
    user, name = "a-user-with-a-rather-long-name@example.com", "a-server-whose-name-is-as-long-as-a-generated-server-id"
    fleet.start(
        name, f'accounts {{ "$SYS" {{ users: [{{user: "{user}", password: "{user}"}}] }} }}\n{LOGIN}', monitoring=True
    )
    async with browser(tmp_path / "profile") as page:
        operator = Operator(page)
        await operator.open_link(fleet[name], "?page=connections")
        await page.evaluate("refresh()")
        await operator.sees("1 to 1 of 1")
        internal = await page.evaluate("session.user")
        assert internal.startswith("nats-") and internal not in await operator.text("body")
        assert await operator.text("#account") == "Log out"
        await operator.click("Log out")
        await operator.log_in(user)
        boxes = await page.evaluate(
            "[...document.querySelectorAll('header :is(a, button)')].map((it) => it.getBoundingClientRect().toJSON())"
        )
        assert max(box["top"] for box in boxes) < min(box["bottom"] for box in boxes)
        assert max(box["right"] for box in boxes) <= 1280


async def start_with_dead_letter(fleet):
    fleet.start("n1", ACCOUNTS + LOGIN + fleet.jetstream("n1"), monitoring=True)
    async with jetstream_client(fleet["n1"], "other") as js:
        await js.create_stream("DEAD")
        await js.publish("DEAD.own", b"secret of the other account")
    async with jetstream_client(fleet["n1"], "app") as js:
        await js.create_stream("DEAD")
        await js.create_stream("ORDERS")
        await js.create_consumer("ORDERS", "worker", metadata={"natsfleet.dead_letter.stream": "DEAD"})
        await js.publish("ORDERS.new", MARKUP.encode())
        await js.pull("ORDERS", "worker")
        await js.ack(await js.next_delivery(), b"+TERM")
        await js.wait_for_messages("DEAD", 1)


async def test_user_finds_a_dead_letter_and_redrives_it(fleet, tmp_path):
    await start_with_dead_letter(fleet)
    async with browser(tmp_path / "profile") as page, jetstream_client(fleet["n1"], "app") as js:
        operator = Operator(page)
        await operator.open_link(fleet["n1"], "?page=account&account=APP")
        await operator.press("Escape")
        await operator.click("DEAD")
        await operator.sees("This needs a user of account APP.")
        assert MARKUP not in await operator.text()
        await operator.log_in("app")
        await operator.sees("dead letter of ORDERS > worker, terminated")
        assert MARKUP in await operator.text() and await page.evaluate("document.images.length") == 0
        await operator.click("Redrive")
        await operator.press("Escape")
        assert (await js.state("DEAD"))["messages"] == 1
        await operator.click("Redrive")
        await operator.click("Redrive", "dialog")
        await operator.sees("The message is back in its origin stream.")
        await js.pull("ORDERS", "worker")
        await js.ack(delivery := await js.next_delivery())
        assert delivery.payload == MARKUP.encode() and (await js.state("DEAD"))["messages"] == 0
        for label in ("APP", "ORDERS"):
            await operator.click(label, "main")
        await operator.click("Tail")
        await js.publish("ORDERS.new", b"while tailing")
        await operator.sees("while tailing")
        await operator.click("worker")
        await operator.sees("Ack floor\n2")
        assert page.errors == []
    assert 'Console: user "app" of account "APP" at 127.0.0.1 asked to redrive dead letter 1 of DEAD' in fleet.logs()


async def test_user_gets_the_refusal_of_the_server_and_sees_no_other_account(fleet, tmp_path):
    await start_with_dead_letter(fleet)
    async with browser(tmp_path / "profile") as page:
        operator = Operator(page)
        await operator.open_link(fleet["n1"], "?page=stream&account=APP&stream=DEAD")
        await operator.log_in("nobody")
        await operator.sees('Permissions Violation for Publish to "$JS.API.STREAM.INFO.DEAD"')
        await operator.click("Log out")
        await operator.log_in("viewer")
        await operator.click("Redrive")
        await operator.click("Redrive", "dialog")
        await operator.sees('Permissions Violation for Publish to "$JS.API.STREAM.MSG.DELETE.DEAD"', "dialog")
        await operator.click("Cancel")
        for label in ("Accounts", "OTHER", "DEAD"):
            await operator.click(label)
        await operator.sees("You are logged in to account APP. This needs a user of account OTHER.")
        request = "post('request', {action: 'read_messages', account: 'OTHER', stream: 'DEAD'}).catch(String)"
        assert "not to OTHER" in await page.evaluate(request) and "secret" not in await operator.text()


async def test_nginx_recipe_of_the_manual_serves_a_login_and_a_change(fleet, tmp_path):
    config = read_recipe("text").replace("8222", "-1") + "authorization { user: a, password: a }\n"
    fleet.start("n1", config + fleet.jetstream("n1"))
    upstream, listen = f"http://127.0.0.1:{fleet['n1'].monitor_port}", f"127.0.0.1:{free_ports(1)[0]}"
    async with nginx(fleet, upstream, listen=listen), browser(tmp_path / "profile") as page:
        operator = Operator(page)
        await page.open(f"https://{listen}/nats/ui/?page=streams")
        await operator.sees("This console needs a login.")
        await operator.log_in("a")
        await operator.act("Create a stream", name="ORDERS")
        await operator.click("ORDERS")
        await operator.sees("Stream ORDERS", "h1")
