"""The console shows nothing that is not true: on three nodes, directly and through HTTPS behind a proxy."""

import json
import os
from base64 import b64decode
from contextlib import AsyncExitStack

import pytest

from tests.kit.eventually import eventually
from tests.kit.leafnode_peer import leaf_peer
from tests.kit.raw_client import raw_client

SECOND_NS = 10**9
LOSE_THE_NEXT_RESPONSE = """{
  const original = fetch;
  window.fetch = async (url, options) => {
    const response = await original(url, options);
    if (!options.body?.includes('"confirmed"')) return response;
    window.fetch = original;
    throw new TypeError("Failed to fetch");
  };
}"""


async def sees_updated(console, text, selector="main"):
    """Like `sees`, but without waiting for the page's next update."""

    async def is_shown():
        await console.page.evaluate("refresh()")
        return text in await console.text(selector)

    try:
        await eventually(is_shown, within_s=60, poll_s=0.5)
    except AssertionError:
        raise AssertionError(f"no {text!r} in {selector}: {await console.text('body')}") from None


async def go_to(console, query):
    """Open another page in the same tab, which keeps the login."""
    link = f"html('a', {{href: {json.dumps(query)}}}, 'Elsewhere')"
    await console.page.evaluate(f"document.querySelector('main').append({link})")
    await console.click("Elsewhere")


async def list_payloads(console, within="main"):
    return await console.page.evaluate(
        f"[...document.querySelectorAll('{within} .messages pre:last-child')].map((it) => it.innerText)"
    )


async def save_screenshot(console, name):
    if folder := os.environ.get("CONSOLE_SCREENSHOTS"):
        await console.page.screenshot(f"{folder}/{name}.png")


async def connect(stack, console, node, name):
    client = await stack.enter_async_context(raw_client(console.cluster.fleet[node]))
    return await client.connect(name=name, user=console.account, **{"pass": console.account})


async def join_site(stack, console):
    site = await stack.enter_async_context(leaf_peer(console.cluster.fleet["n2"]))
    await site.join("shop", sends_status=True, user=console.account, **{"pass": console.account})
    return site


async def overview_of_a_hung_node_is_out_of_date(console):
    await console.visit("overview", node="n3")
    await sees_updated(console, "Nothing is wrong.")
    console.cluster.pause("n3")
    await console.page.evaluate("void refresh()")
    await console.sees("This page is out of date", "#notice")
    assert "Nothing is wrong." not in await console.text() and await console.text("#status") == "No data"
    await save_screenshot(console, "hung")
    console.cluster.resume("n3")
    await console.page.wait_until("!document.querySelector('.stale')")
    assert "out of date" not in await console.text("#notice")
    await console.cluster.kill("n3")  # After a pause, it would refuse the next test's first writes as late.


async def bucket_follows_a_change_by_another_client(console):
    long_value = "x" * 5000 + "the end"
    await console.js.create_stream("KV_b", subjects=["$KV.b.>"], max_msgs_per_subject=5, num_replicas=3)
    await console.js.publish("$KV.b.colour", long_value.encode())
    await console.visit("stream", stream="KV_b")
    await console.sees("revision 1,")
    await console.js.publish("$KV.b.colour", b"green")
    await console.sees("green", ".messages")

    # While updates are paused, the list is certain to be older than the key.
    await console.click("Pause updates")
    await console.js.publish("$KV.b.colour", b"blue")
    await console.click("History")
    await console.sees("This is only the beginning.", "dialog")
    await console.click("Show all", "dialog")
    await console.sees("the end", "dialog")
    assert await list_payloads(console, "dialog") == ["blue", "green", long_value]
    await console.press("Escape")
    await console.act("Edit", payload="red")
    await console.sees("The key has revision 4.")


async def chart_keeps_the_peak_of_a_backlog(console):
    js, chart = console.js, "[aria-label=Backlog]"
    await js.create_stream("S", storage="memory")
    await js.create_consumer("S", "worker", ack_policy="none")
    await console.visit("consumer", stream="S", name="worker")
    await sees_updated(console, "undelivered: 0 now", chart)
    await js.client.send(b"PUB S.job 0\r\n\r\n" * 3000)
    await sees_updated(console, "undelivered: 3 k now", chart)
    await js.pull("S", "worker", {"batch": 3000})
    for _ in range(3000):
        await js.next_delivery()
    await sees_updated(console, "undelivered: 0 now", chart)
    assert "undelivered: 0 now, 3 k at most" in await console.text(chart)


async def publish_beside_the_stream_is_refused_and_notices_go(console):
    await console.js.create_stream("ORDERS", subjects=["orders.>"], num_replicas=3)
    await console.visit("stream", stream="ORDERS")
    await console.act("Publish", subject="order.new", payload="kept")
    await console.sees("ORDERS does not store order.new; it stores only orders.>", "dialog .error")
    await console.fill(subject="orders.new")
    await console.click("Publish", "dialog")
    await console.sees("ORDERS has accepted the message as sequence 1.", ".outcome")
    assert b64decode((await console.js.api("STREAM.MSG.GET.ORDERS", seq=1))["message"]["data"]) == b"kept"
    await console.click("Show", ".search")
    assert await console.text(".outcome") == ""

    await console.act("Publish", subject="order.new")
    await console.press("Escape")
    await sees_updated(console, "does not store", ".outcome")
    await console.page.evaluate("{ const now = Date.now; Date.now = () => now() + NOTICE_MS; refresh(); }")
    assert await console.text(".outcome") == ""


async def setting_is_applied_or_refused(console):
    await console.js.create_stream("S", num_replicas=3)
    await console.js.create_consumer("S", "worker", backoff=[SECOND_NS, 2 * SECOND_NS])
    await console.visit("consumer", stream="S", name="worker")
    await console.act("Change settings", settings__ack_wait="2m")
    await console.sees("this consumer has a backoff", "dialog .error")
    assert (await console.js.api("CONSUMER.INFO.S.worker"))["config"]["ack_wait"] == SECOND_NS
    await console.press("Escape")
    await console.act("Change settings", settings__max_ack_pending="20")
    await console.sees("The server has applied the settings.", ".outcome .ok")


async def waiting_messages_are_those_of_the_filters(console):
    js = console.js
    await js.create_stream("S", num_replicas=3)
    for subject in ("S.a", "S.b", "S.c", "S.a", "S.b", "S.c"):
        await js.publish(subject, subject.encode())
    await js.create_consumer("S", "one", filter_subject="S.b")
    await js.create_consumer("S", "two", filter_subjects=["S.a", "S.c"])
    await js.pull("S", "two")
    await js.ack(await js.next_delivery())
    for name, expected in (("one", ["S.b", "S.b"]), ("two", ["S.c", "S.a", "S.c"])):
        await console.visit("consumer", stream="S", name=name)
        await console.click("From sequence")
        await console.sees(expected[0], ".messages")
        await console.page.wait_until("!document.querySelector('main').innerText.includes('Searching')")
        assert await list_payloads(console) == expected
    await js.publish("S.a")
    await console.sees("This list is from before the latest change.")


async def lost_response_is_an_unknown_outcome_and_a_repetition_stores_nothing(console):
    await console.js.create_stream("S", num_replicas=3)
    await console.visit("stream", stream="S")
    await console.page.evaluate(LOSE_THE_NEXT_RESPONSE)
    await console.act("Publish", subject="S.once")
    await console.sees("The outcome is unknown", "dialog .error")
    await console.click("Publish", "dialog")
    await console.sees("as sequence 1.", ".outcome")
    assert (await console.js.state("S"))["messages"] == 1
    await console.act("Publish", subject="S.once")
    await console.sees("as sequence 2.", ".outcome")


async def site_subscribes_and_its_backlog_is_unknown_once_it_stops(console):
    async with AsyncExitStack() as stack:
        site = await join_site(stack, console)
        status = {"version": "9.9.9", "is_counted": True}
        await site.send(f"LS+ orders.*\r\nINFO {json.dumps({'site_status': status})}\r\n".encode())
        await site.read_until_pong()
        await console.visit("subject", name="orders.new")
        await sees_updated(console, "Leafnode shop", "[aria-label=Subscribers]")
        await console.click("Leafnode shop")
        await sees_updated(console, "Unsent messages\n0")
    await sees_updated(console, "Unsent messages\nunknown")
    await console.click("Sites", "header")
    await console.sees("Unsent messages\nunknown", "[aria-label=Totals]")
    await console.cluster.kill("n2")  # It would report the site as missing to the next tests.


async def restart_ends_the_session(console):
    await console.visit("streams", node="n3")
    await console.click("Pause updates")
    await console.cluster.kill("n3")
    await console.cluster.start("n3")
    await go_to(console, "?page=streams")
    await console.sees("Log in again", "#notice")
    assert await console.text("#account") == "Log in"


async def connection_of_a_restarted_node_is_gone(console):
    cluster = console.cluster
    async with AsyncExitStack() as stack:
        old = await connect(stack, console, "n3", "old")
        await old.publish("a", b"123")
        await old.ping_pong()
        cid = old.info["client_id"]
        await console.visit("connection", user="sys", server="n3", cid=cid)
        await console.page.evaluate("refresh()")
        await console.sees("Has sent\n1 message, 3 B")
        await console.click("Close the connection")
        await console.page.wait_until("document.querySelector('dialog[open]')")
        await cluster.kill("n3")
        await cluster.start("n3")
        new = await connect(stack, console, "n3", "new")
        while new.info["client_id"] < cid:
            new = await connect(stack, console, "n3", "new")
        await sees_updated(console, "This connection is gone.")

        async def is_refused():
            await console.click("Close the connection", "dialog")
            await console.page.wait_until("document.querySelector('dialog .error').innerText")
            return "this connection is gone" in await console.text("dialog .error")

        await eventually(is_refused, within_s=60)
        await new.ping_pong()


async def figures_are_unknown_without_a_quorum(console):
    await console.js.create_stream("S", num_replicas=3)
    await console.js.create_consumer("S", "worker")
    await console.js.publish("S.a")
    await console.cluster.transfer_leadership("S", to="n2", via="n1")
    await console.visit("storage")
    await console.cluster.kill("n2", "n3")
    await sees_updated(console, "unknown", "[aria-label^=Largest]")
    assert "There is no stream" not in await console.text() and await console.text("#status") != "No problems"
    await save_screenshot(console, "storage-without-quorum")
    await go_to(console, "?page=overview")
    await sees_updated(console, "n1\thas no quorum", "[aria-label=Servers]")
    assert "Connections\nunknown (at least" in await console.text("[aria-label=Totals]")
    await save_screenshot(console, "overview-without-quorum")
    await go_to(console, "?page=servers")
    await sees_updated(console, "Node n2 is down", "[aria-label=Problems]")
    await go_to(console, f"?page=stream&account={console.account}&stream=S")
    await sees_updated(console, "its consumers are unknown", "[aria-label=Consumers]")
    await console.sees("Messages\nunknown", "[aria-label=State]")
    await sees_updated(console, "n2\tunknown\tthe node is unreachable\tunknown", "[aria-label=Replicas]")
    await save_screenshot(console, "stream-without-quorum")


SCENARIOS = (
    overview_of_a_hung_node_is_out_of_date,
    bucket_follows_a_change_by_another_client,
    chart_keeps_the_peak_of_a_backlog,
    publish_beside_the_stream_is_refused_and_notices_go,
    setting_is_applied_or_refused,
    waiting_messages_are_those_of_the_filters,
    lost_response_is_an_unknown_outcome_and_a_repetition_stores_nothing,
    site_subscribes_and_its_backlog_is_unknown_once_it_stops,
    restart_ends_the_session,
    connection_of_a_restarted_node_is_gone,
    figures_are_unknown_without_a_quorum,
)


@pytest.mark.matrix
@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda scenario: scenario.__name__)
async def test_console_tells_the_truth(console, scenario):
    await scenario(console)
