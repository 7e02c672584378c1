"""The console reads what people type, and takes each job to its end: in a browser, on three nodes."""

from __future__ import annotations

import json
import random

import pytest
import trio

from tests.kit.console_clusters import ClusterConsole
from tests.kit.eventually import eventually
from tests.kit.raw_client import raw_client
from tests.kit.tools import Tool

DAY_NS = 86_400 * 10**9
TARGET = {"natsfleet.dead_letter.stream": "DEAD"}
LONG_NAME = "A_STREAM_WHOSE_NAME_IS_FAR_TOO_LONG_FOR_THE_SCREEN_OF_A_PHONE_OR_FOR_A_COLUMN"
ADDRESSES_BROKEN_INSIDE = """[...document.querySelectorAll("[data-label=Address]")].flatMap((cell) => [...cell.childNodes])
    .filter((part) => {
        const range = new Range();
        range.selectNodeContents(part);
        return range.getClientRects().length > 1;
    }).map((part) => part.textContent)"""


async def texts(console: ClusterConsole, selector: str) -> list[str]:
    return await console.page.evaluate(
        f"[...document.querySelectorAll({json.dumps(selector)})].map((it) => it.innerText)"
    )


async def until_listed(console: ClusterConsole, selector: str, expected: list[str]) -> None:
    async def is_listed() -> bool:
        return await texts(console, selector) == expected

    await eventually(is_listed, within_s=30, what=f"{expected} in {selector}")


async def type_and_read(console: ClusterConsole, field: str, text: str, meaning: str) -> None:
    await console.type(f'dialog [name="{field}"]', text)
    await console.sees(meaning, f'dialog [name="{field}"] + .meaning')


async def confirm(console: ClusterConsole) -> None:
    await console.page.evaluate("document.querySelector('dialog button.primary').click()")
    await console.page.wait_until("!document.querySelector('dialog[open]')")


async def give_up(console: ClusterConsole, consumer: str, count: int) -> None:
    for _ in range(count):
        await console.js.pull("ORDERS", consumer)
        await console.js.ack(await console.js.next_delivery(), b"+TERM")


async def typed_values(console: ClusterConsole, folder) -> None:
    js = console.js
    await console.visit("streams")
    await console.click("Create a stream")
    await console.fill(name="KV_events")
    await type_and_read(console, "settings.subjects", "a.new,a.paid", "= 2 subjects: a.new and a.paid")
    await type_and_read(console, "settings.max_bytes", "1.1 GB", "= 1.1 GiB, or 1,181,116,006 bytes")
    for text, meaning in (
        ("1h30M", "is ambiguous"),
        ("1 month", "= 30 days"),
        ("1y", "= 365 days"),
        ("6M", "= 180 days"),
    ):
        await type_and_read(console, "settings.max_age", text, meaning)
    await confirm(console)
    config = (await js.api("STREAM.INFO.KV_events"))["config"]
    assert (config["subjects"], config["max_age"]) == (["a.new", "a.paid"], 180 * DAY_NS)
    await console.click("KV_events")
    await console.sees("Stream KV_events", "h1")
    await console.click("Change settings")
    assert await console.page.evaluate("document.querySelector('[name$=max_bytes]').value") == "1.1 GiB"
    await console.press("Escape")
    await console.act("Create a consumer", consumer="worker")
    await console.click("worker")
    await console.click("Pause", "main")
    await type_and_read(console, "duration", "120", "has no unit")
    await type_and_read(console, "duration", "2h", "= 2 hours")
    await confirm(console)
    assert 7100 < (await js.api("CONSUMER.INFO.KV_events.worker"))["pause_remaining"] / 10**9 <= 7200
    await console.click("Buckets", "header")
    await console.sees("Buckets", "h1")
    await console.page.evaluate(f"history.replaceState(null, '', '?page=buckets&account={console.account}'), refresh()")
    await console.sees("No buckets were found.")


async def search_and_delete_a_message(console: ClusterConsole, folder) -> None:
    js = console.js
    await js.create_stream("ORDERS", num_replicas=3)
    for number in range(1, 31):
        await js.publish("ORDERS.new", b'{"id":%d,"items":["a b"]}' % number)
    await console.visit("stream", stream="ORDERS", start=7)
    await console.sees("sequence 7,", ".messages li")
    copied = " ".join((await console.text(".messages pre")).splitlines()[1:4])
    assert '"id": 7' in copied
    await console.fill(start="", text=copied)
    await console.click("Show")
    await until_listed(console, ".messages strong", ["ORDERS.new"])
    await console.act("Delete", warned="message 7 on ORDERS.new", typing="7")
    await console.sees("Nothing was found.")
    info = await js.api("STREAM.INFO.ORDERS", deleted_details=True)
    assert (info["state"]["messages"], info["state"]["deleted"]) == (29, [7])
    await console.act("Purge", warned="29 messages of 29, those on ORDERS.*", typing="ORDERS", subject="ORDERS.*")


async def objects_and_keys(console: ClusterConsole, folder) -> None:
    js = console.js
    content = random.Random(1).randbytes(1_500_000)
    await trio.Path(folder / "q1.pdf").write_bytes(content)
    await trio.Path(folder / "empty").write_bytes(b"")
    await console.visit("buckets")
    await console.act("Create a key-value bucket", name="flags", settings__max_msgs_per_subject="5")
    await console.act("Create an object store", name="files", settings__num_replicas="3")
    await console.click("files")

    async def upload(file: str, name: str) -> None:
        await console.click("Upload")
        await console.page.wait_until("document.querySelector('dialog [type=file]')")
        field = await console.page.call("Runtime.evaluate", expression="document.querySelector('dialog [type=file]')")
        await console.page.call(
            "DOM.setFileInputFiles", files=[str(folder / file)], objectId=field["result"]["objectId"]
        )
        await console.fill(name=name)
        await console.page.evaluate("document.querySelector('dialog button.primary').click()")

    # The subjects of these names, which are in base64, have another order.
    for file, name in (("q1.pdf", ""), ("empty", "ab"), ("empty", "as"), ("q1.pdf", "Zoo")):
        await upload(file, name)
        await console.sees(f"{name or file} is stored")
    await until_listed(console, ".messages strong", ["ab", "as", "q1.pdf", "Zoo"])
    await upload("q1.pdf", "ab")
    await console.sees("replaces ab, which has 0 B", "dialog .impact")
    await console.type("#typed", "ab")
    await confirm(console)
    port = console.cluster.fleet["n1"].client_port
    server = f"nats://{console.account}:{console.account}@127.0.0.1:{port}"
    cli = Tool("nats", home=folder, base_args=["--server", server, "--no-context"])
    await cli.run("object", "get", "files", "ab", "--output", str(folder / "fetched"), "--no-progress")
    assert await trio.Path(folder / "fetched").read_bytes() == content
    await console.sees("1,500,000 bytes", ".messages li")
    await console.act("Delete", warned="removes ab, which has 1.4 MiB", typing="ab")
    await until_listed(console, ".messages strong", ["as", "q1.pdf", "Zoo"])
    assert (await js.state("OBJ_files"))["bytes"] < 2.1 * len(content)

    await console.visit("stream", stream="KV_flags")
    await console.act("Add a key", key="colour", payload="red")
    await console.act("Purge", warned="1 revision of the key colour", typing="flags", key="colour")
    await console.act("Add a key", key="brief", payload="x", ttl="1 hour")
    await console.sees("Nats-TTL: 1h0m0s")
    await console.act("Edit", warned="the earlier revisions of brief", typing="brief", ttl="1s")
    await console.sees("The key has revision 3.")
    await js.wait_for_messages("KV_flags", 0)


async def dead_letters(console: ClusterConsole, folder) -> None:
    js = console.js
    for name in ("ORDERS", "DEAD"):
        await js.create_stream(name, num_replicas=3)
    await js.create_consumer("ORDERS", "worker", metadata={"team": "billing"})
    await js.create_consumer("ORDERS", "worker2", filter_subject="ORDERS.eu", metadata=TARGET)
    await js.create_consumer("ORDERS", "unrelated", filter_subject="ORDERS.asia")
    await console.visit("consumer", stream="ORDERS", name="worker")
    await console.act("Change settings", settings__dead_letter_stream="DAED")
    await console.sees("there is no stream DAED", "dialog")
    await console.fill(settings__dead_letter_stream="DEAD")
    await confirm(console)
    metadata = (await js.api("CONSUMER.INFO.ORDERS.worker"))["config"]["metadata"]
    assert metadata.items() >= (TARGET | {"team": "billing"}).items()
    await console.sees("DEAD holds 0 dead letters")
    for subject in ("ORDERS.eu", "ORDERS.us", "ORDERS.us"):
        await js.publish(subject)
    await give_up(console, "worker", 3)
    await give_up(console, "worker2", 1)
    await js.wait_for_messages("DEAD", 4)
    await console.click("Count again")
    await console.sees("DEAD holds 3 dead letters of this consumer")
    await console.click("In DEAD")
    await until_listed(console, ".messages strong", ["ORDERS.us", "ORDERS.us", "ORDERS.eu"])
    await console.act("Delete", warned="dead letter 3 on ORDERS.us", typing="3")
    await until_listed(console, ".messages strong", ["ORDERS.us", "ORDERS.eu"])
    preview = (
        "sends 2 messages that worker has given up back to ORDERS. ORDERS > worker2 will get some or all of them too."
    )
    await console.act("Send all back", warned=preview, typing="DEAD")
    assert [(await js.state(name))["messages"] for name in ("DEAD", "ORDERS")] == [1, 5]
    await console.click("Remove the stream")
    await console.sees("the dead letters of ORDERS > worker and ORDERS > worker2", "dialog .impact")


async def leader_changes(console: ClusterConsole, folder) -> None:
    js = console.js
    for name in ("ORDERS", "DEAD"):
        await js.create_stream(name, num_replicas=3, storage="memory")
    await js.create_consumer("ORDERS", "worker", metadata=TARGET)
    for number in range(250):
        await js.publish("ORDERS.new", b"%d" % number)
    await give_up(console, "worker", 250)
    await js.wait_for_messages("DEAD", 250)

    await console.visit("stream", stream="DEAD")
    await console.click("Send all back")
    await console.click("Redrive", "dialog")
    await console.type("#typed", "DEAD")
    await console.press("Enter")
    with trio.fail_after(30):
        while (left := (await js.state("DEAD"))["messages"]) == 250:
            pass
    await js.api("STREAM.LEADER.STEPDOWN.ORDERS")
    await js.api("STREAM.LEADER.STEPDOWN.DEAD")
    assert left > 0
    await console.sees("250 messages are back")
    assert [(await js.state(name))["messages"] for name in ("DEAD", "ORDERS")] == [0, 500]

    await console.visit("stream", stream="ORDERS")
    await console.click("Purge")
    await console.click("Purge", "dialog")
    await console.sees("removes 500 messages", "dialog .impact")
    await console.type("#typed", "ORDERS")
    await js.publish("ORDERS.new", b"after the preview")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(js.api, "STREAM.LEADER.STEPDOWN.ORDERS")
        await console.press("Enter")
    await console.page.wait_until("!document.querySelector('dialog[open]')")
    await console.sees("deleted.")
    state = await js.state("ORDERS")
    assert (state["messages"], state["first_seq"]) == (1, 501)


async def system_login_and_widths(console: ClusterConsole, folder) -> None:
    await console.js.create_stream(LONG_NAME, subjects=["long"])
    async with raw_client(console.cluster.fleet["n1"]) as client:
        await client.connect(
            name=f"billing-service-{LONG_NAME}", user=console.account, verbose=False, **{"pass": console.account}
        )
        await client.send(b"SUB orders.* workers 1\r\n")
        await client.ping_pong()
        await console.visit("subject", name="orders.new")
        await console.sees("orders.* (queue group workers)", "[aria-label=Subscribers]")
        await console.click("billing-service")
        await console.sees("orders.* (queue group workers)", "[aria-label=Subscriptions]")
        await console.sees("This needs a user of the system account.", ".Tools")
        assert await texts(console, ".Tools button") == ["Log in"]
        await console.click("Log in", ".Tools")
        await console.log_in("sys")
        await console.click("Close the connection")
        await console.sees(f"of billing-service-{LONG_NAME} (user {console.account}) at 127.0.0.1:", "dialog")
        await console.press("Escape")
        cut_off = """[...document.querySelectorAll("html, header > *, .scrollable")]
            .filter((it) => it.scrollWidth > it.clientWidth).map((it) => it.innerText)"""
        for label in ("Connections", "Streams", "Servers", "Accounts", "Storage"):
            await console.click(label, "header")
            assert await console.page.evaluate(cut_off) == [], label
        await console.click("Connections", "header")
        assert await console.page.evaluate(ADDRESSES_BROKEN_INSIDE) == []
        await console.click("Buckets", "header")
        assert await texts(console, ".Tools button") == ["Log in"]
    await console.visit("streams", width=390)
    await console.sees(LONG_NAME)
    rights = "[...document.querySelectorAll('tbody td')].map((it) => it.getBoundingClientRect().right)"
    assert max(await console.page.evaluate(rights)) <= 390


@pytest.mark.matrix
@pytest.mark.parametrize(
    "job",
    [
        typed_values,
        search_and_delete_a_message,
        objects_and_keys,
        dead_letters,
        leader_changes,
        system_login_and_widths,
    ],
)
async def test_job(console, job, tmp_path):
    await job(console, tmp_path)
