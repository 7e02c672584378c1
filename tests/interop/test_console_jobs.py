"""An operator's usual jobs, each done in a browser and then checked on the server."""

import hashlib
import json
import random
from base64 import b64decode, urlsafe_b64encode
from datetime import datetime

import pytest
import trio

from tests.kit.browser import browser
from tests.kit.console import LOGIN, Operator
from tests.kit.eventually import eventually, every
from tests.kit.jetstream import header_block, jetstream_client
from tests.kit.jetstream_clusters import JetStreamCluster
from tests.kit.monitoring import get
from tests.kit.raw_client import raw_client

DAY_NS = 86_400 * 10**9


@pytest.fixture
async def server(fleet):
    accounts = "accounts { APP { jetstream: {max_file: 1MiB}, users: [{user: app}] } }\nno_auth_user: app\n"
    fleet.start("n1", accounts + LOGIN + fleet.jetstream("n1"), monitoring=True)
    return fleet["n1"]


@pytest.fixture
async def js(server):
    async with jetstream_client(server) as client:
        yield client


@pytest.fixture
async def operator(tmp_path):
    async with browser(tmp_path / "profile") as page:
        yield Operator(page)
        assert [each for each in page.errors if "status of 422" not in each] == []


def stream_page(name):
    return f"?page=stream&account=APP&stream={name}"


async def shown(operator, selector=".messages pre:last-child"):
    return await operator.page.evaluate(
        f"[...document.querySelectorAll({json.dumps(selector)})].map((it) => it.innerText)"
    )


async def test_why_a_consumer_is_behind(server, js, operator):
    await js.create_stream("ORDERS")
    await js.create_consumer("ORDERS", "worker", max_ack_pending=1, ack_wait=DAY_NS)
    for payload in (b"stuck order", b"second", b"third"):
        await js.publish("ORDERS.new", payload)
    await js.pull("ORDERS", "worker")
    await js.next_delivery()
    await operator.open_link(server, stream_page("ORDERS"))
    await operator.click("worker")
    await operator.sees("max_ack_pending", "[aria-label=Progress]")
    await operator.act("Change settings", settings__max_ack_pending="1,000")
    await operator.click("From sequence 1")
    await operator.sees("stuck order")
    await js.pull("ORDERS", "worker")
    assert (await js.next_delivery()).payload == b"second"
    assert (await js.api("CONSUMER.INFO.ORDERS.worker"))["config"]["ack_wait"] == DAY_NS


async def test_who_publishes_and_who_reads_with_a_watch_and_a_request(server, js, operator):
    await js.create_stream("ORDERS")
    await js.create_consumer("ORDERS", "billing", filter_subject="ORDERS.eu")
    await js.create_consumer("ORDERS", "unrelated", filter_subject="ORDERS.us")
    async with raw_client(server) as shop, raw_client(server) as audit, raw_client(server) as bystander:
        for client, name in ((shop, "shop"), (audit, "audit"), (bystander, "bystander")):
            await client.connect(name=name, verbose=False)
            await client.publish("elsewhere")
        await audit.subscribe("*.eu")
        await operator.open_link(server, "?page=account&account=APP")
        await operator.type(".Lookup input", "ORDERS.eu")
        await operator.page.evaluate("document.body.classList.add('previous')")
        await operator.press("Enter")
        await operator.click("Watch")
        await operator.sees("Stop watching")
        await shop.publish("ORDERS.eu", b'{"id":12345678901234567890}')
        await shop.publish("elsewhere")
        await operator.sees('{\n  "id": 12345678901234567890\n}')
        await operator.sees("shop", "[aria-label=Publishers]")
        await operator.sees("audit", "[aria-label=Subscribers]")
        text = await operator.text()
        assert "billing" in text and "unrelated" not in text and "bystander" not in text
        await operator.act("Send a request", payload="asked")
        await operator.sees('"seq": 2', ".outcome")
    assert b64decode((await js.api("STREAM.MSG.GET.ORDERS", seq=2))["message"]["data"]) == b"asked"


async def test_find_a_message(server, js, operator):
    await js.create_stream("S", retention="workqueue")
    await js.publish("S.early", b"\x00\xffbinary", "Customer: 42")
    for number in range(200):
        await js.publish("S.bulk", b"order %d" % number)
    await operator.open_link(server, stream_page("S"))
    await operator.sees("order 199")
    last_time = (await js.state("S"))["last_ts"]
    second = int(datetime.fromisoformat(last_time).timestamp()) + 1
    await operator.page.wait_until(f"Date.now() > {second * 1000}")
    await js.publish("S.late", b"afterwards")
    local = await operator.page.evaluate(
        f"new Date({second * 1000} - new Date().getTimezoneOffset() * 6e4).toISOString()"
    )
    hex_dump = f"000000  {'00 ff 62 69 6e 61 72 79':48} ..binary"
    for filters, expected in (
        ({"text": "ORDER 177"}, ["order 177"]),
        ({"header": "customer: 42"}, [hex_dump]),
        ({"since": local[:19]}, ["afterwards"]),
        ({"subject": "*.early"}, [hex_dump]),
    ):
        await operator.fill(**{"text": "", "header": "", "since": "", "subject": ""} | filters)
        await operator.click("Show")

        async def is_shown(expected=expected):
            return await shown(operator) == expected

        await eventually(is_shown, within_s=30, what=str(filters))
    state = await js.state("S")
    assert (state["messages"], state["consumer_count"]) == (202, 0)


async def test_pause_and_resume_a_consumer_and_read_its_settings(server, js, operator):
    await js.create_stream("S")
    await js.create_consumer("S", "C", ack_wait=90 * 10**9)
    await operator.open_link(server, "?page=consumer&account=APP&stream=S&name=C")
    for offered, is_paused in (("Pause", True), ("Resume", False)):
        await operator.sees(offered, ".Tools")
        assert await shown(operator, ".Tools button:not(.apart *)") == [offered, "Change settings"]
        await operator.act(offered)
        assert (await js.api("CONSUMER.INFO.S.C")).get("paused", False) == is_paused
    assert await shown(operator, ".Tools .apart button") == ["Rewind", "Remove the consumer"]
    settings = await operator.text(".Settings")
    assert "Wait for an ack\n1 minute 30 seconds" in settings and "90000000000" not in settings
    await operator.page.evaluate("document.querySelector('.Settings summary').click()")
    await operator.sees('"ack_wait": 90000000000', ".Settings")
    await operator.act("Change settings", settings__ack_wait="2m")
    await operator.sees('"ack_wait": 120000000000', ".Settings")


async def test_edit_a_key_and_see_its_history(server, js, operator):
    await js.create_stream("KV_b", subjects=["$KV.b.>"], max_msgs_per_subject=5)
    await js.publish("$KV.b.colour", b"red")
    await operator.open_link(server, stream_page("KV_b"))
    await operator.act("Edit", payload="blue")
    await operator.sees("revision 2,")
    await operator.click("History")
    await operator.sees("red", "dialog")
    assert await shown(operator, "dialog pre:last-child") == ["blue", "red"]
    await operator.press("Escape")
    await operator.act("Delete", warned="one key", typing="colour")
    revisions = [(await js.api("STREAM.MSG.GET.KV_b", seq=seq))["message"] for seq in (2, 3)]
    assert b64decode(revisions[0]["data"]) == b"blue" and b"KV-Operation: DEL" in b64decode(revisions[1]["hdrs"])


def draw_value(rng):
    pieces = ("\r", "\n", "\r\n", "\0", "\t", " ", "a", "\ufeff", "\u2028", "\x85", "é", "😀", '{"a": 1}', "&amp;")
    alphabet = rng.sample(pieces, rng.randint(1, 4))
    text = "".join(rng.choices(alphabet, k=rng.choice((0, 1, 2, 9, 3000)))).encode()
    return rng.randbytes(rng.choice((1, 8, 5000))) if rng.random() < 0.25 else text


async def test_arbitrary_values_are_saved_unchanged_with_their_headers_and_ttl(server, js, operator):
    rng, own = random.Random(63), header_block("Content-Type:a/b", "X: 1", "X: 2").replace(b"X: 2", b"X: \xff")
    await js.create_stream("KV_b", subjects=["$KV.b.>"], max_msgs_per_subject=1, allow_msg_ttl=True)
    await operator.open_link(server, stream_page("KV_b"))
    for number in range(60):
        value, headers = draw_value(rng), own[:-2] + b"Nats-TTL: 1h\r\nNats-Msg-Id: %d\r\n\r\n" % number
        seq = (await js.request("$KV.b.key", value, headers=headers)).json()["seq"]
        await operator.click("Show")
        await operator.sees(f"revision {seq},")
        await operator.act("Edit")
        saved = (await js.api("STREAM.MSG.GET.KV_b", last_by_subj="$KV.b.key"))["message"]
        assert (saved["seq"], b64decode(saved.get("data", ""))) == (seq + 1, value)
        assert b64decode(saved["hdrs"]).startswith(own[:-2] + b"Nats-TTL: 1h\r\n")


async def test_list_and_download_objects(server, js, operator, tmp_path):
    content = random.Random(1).randbytes(300_000)
    await js.create_stream("OBJ_b", subjects=["$O.b.C.>", "$O.b.M.>"])
    for at in range(0, len(content), 1 << 17):
        await js.publish("$O.b.C.id", content[at : at + (1 << 17)])
    digest = f"SHA-256={urlsafe_b64encode(hashlib.sha256(content).digest()).decode()}"
    for name, more in (("reports/q1.pdf", {"size": len(content), "digest": digest}), ("old", {"deleted": True})):
        info = json.dumps({"name": name, "nuid": "id", **more}).encode()
        await js.publish(f"$O.b.M.{urlsafe_b64encode(name.encode()).decode()}", info)
    await operator.open_link(server, stream_page("OBJ_b"))
    await operator.page.call("Page.setDownloadBehavior", behavior="allow", downloadPath=str(tmp_path))
    await operator.click("Download")
    assert await shown(operator, ".messages strong") == ["reports/q1.pdf"]
    await eventually(trio.Path(tmp_path / "q1.pdf").exists, within_s=30)
    assert await trio.Path(tmp_path / "q1.pdf").read_bytes() == content
    assert (await js.state("OBJ_b"))["consumer_count"] == 0


async def test_see_what_fills_the_disk_and_purge_it(server, js, operator):
    await js.create_stream("SMALL")
    await js.create_stream("LOGS")
    await js.publish("SMALL.a")
    for _ in range(19):
        await js.publish("LOGS.a", bytes(50 << 10))
    await operator.open_link(server)
    await operator.click("Storage", "header")
    await operator.sees("of 1 MiB (93%)", "[aria-label^=Accounts] .warning")
    await operator.click("n1", "[aria-label=Servers]")
    assert await shown(operator, "[aria-label^=Largest] tbody th") == ["LOGS", "SMALL"]
    await operator.click("LOGS")
    await operator.click("Purge")
    await operator.press("Enter")
    await operator.sees("removes 19 messages (951 KiB) for good", "dialog")
    await operator.press("Enter")
    await operator.type("#typed", "LOG")
    await operator.press("Enter")
    assert (await js.state("LOGS"))["messages"] == 19
    await operator.type("#typed", "LOGS")
    await operator.press("Enter")
    await operator.sees("19 messages were deleted")
    assert (await js.api("INFO"))["storage"] < 100


async def test_find_a_slow_client_by_its_rates(fleet, operator, nursery):
    options = 'write_deadline: "5m"\nmax_pending: 1GB\nfleet { routers: 2, console { login: true } }'
    fleet.start("n1", options + '\naccounts { "$SYS" { users: [{user: sys, password: sys}] } }', monitoring=True)
    async with raw_client(fleet["n1"]) as slow, raw_client(fleet["n1"]) as fast, raw_client(fleet["n1"]) as publisher:
        for client, name in ((fast, "fast"), (slow, "slow"), (publisher, "feed")):
            await client.connect(name=name, verbose=False)
        for client in (slow, fast):
            await client.subscribe("feed")

        async def feed():
            async for _ in every(0.05):
                await publisher.publish("feed", bytes(100_000))
                await fast.receive_raw(within_s=0.01)

        nursery.start_soon(feed)
        await operator.open_link(fleet["n1"], "?page=connections")
        await operator.click("Log out")
        await operator.sees("Log in", "header")
        await operator.log_in("sys")
        await operator.click("Sends")
        await operator.sees("feed", "tbody th")
        await operator.click("Falls behind by")
        await operator.sees("slow", "tbody th")
        await operator.sees("iB/s", "tbody .warning")
        await operator.click("slow")
        await operator.act("Close the connection")
        nursery.cancel_scope.cancel()
    closed = (await get(fleet["n1"], "/connz?state=closed")).json()["connections"]
    assert [each["name"] for each in closed if each["reason"] == "Kicked"] == ["slow"]


async def test_create_change_and_remove_streams_buckets_and_consumers(server, js, operator):
    await operator.open_link(server, "?page=streams")
    await operator.act("Create a stream", name="ORDERS", settings__max_bytes="a lot")
    await operator.sees("Maximum size: 'a lot' is not a size", "dialog")
    await operator.press("Escape")
    settings = {"settings__subjects": "a.* b", "settings__max_age": "7d", "settings__max_bytes": "0.5 MiB"}
    await operator.act("Create a stream", name="ORDERS", **settings)
    await operator.click("ORDERS")
    config = (await js.api("STREAM.INFO.ORDERS"))["config"]
    assert (config["subjects"], config["max_age"], config["max_bytes"]) == (["a.*", "b"], 7 * DAY_NS, 1 << 19)
    await js.api("STREAM.UPDATE.ORDERS", **config | {"description": "changed meanwhile"})
    for _ in range(5):
        await js.publish("b")
    await operator.act("Change settings", warned="the oldest 3 messages", typing="ORDERS", settings__max_msgs="2")
    assert (await js.api("STREAM.INFO.ORDERS"))["config"] == config | {
        "description": "changed meanwhile",
        "max_msgs": 2,
    }
    await operator.act(
        "Create a consumer", consumer="worker", settings__filter_subjects="b", settings__ack_wait="2 min"
    )
    await operator.click("worker")
    await operator.act("Change settings", settings__filter_subjects="a.1 b")
    config = (await js.api("CONSUMER.INFO.ORDERS.worker"))["config"]
    assert (config["filter_subjects"], config["ack_wait"]) == (["a.1", "b"], 120 * 10**9)
    await operator.act("Remove the consumer", warned="2 undelivered", typing="worker")
    await operator.click("Streams", "header")
    await operator.click("ORDERS")
    await operator.act("Remove the stream", warned="2 messages", typing="ORDERS")
    await operator.sees("ORDERS is deleted.")
    await operator.click("Buckets", "header")
    await operator.act("Create an object store", name="files")
    await operator.act("Create a key-value bucket", name="flags", settings__max_msgs_per_subject="3")
    await operator.click("flags")
    await operator.act("Change settings", settings__max_age="1m")
    await operator.act("Add a key", key="on", payload="yes")
    info = await js.api("STREAM.INFO.KV_flags")
    assert (info["config"]["max_msgs_per_subject"], info["config"]["max_age"], info["state"]["messages"]) == (
        3,
        60 * 10**9,
        1,
    )
    await operator.act("Remove the key-value bucket", warned="1 message of", typing="flags")
    assert (await js.api("STREAM.NAMES"))["streams"] == ["OBJ_files"]


async def test_rewind_a_consumer_and_redrive_many_dead_letters(server, js, operator):
    await js.create_stream("DEAD")
    await js.create_stream("ORDERS")
    await js.create_consumer("ORDERS", "worker", metadata={"natsfleet.dead_letter.stream": "DEAD"})
    for number in range(300):
        await js.publish("ORDERS.keep" if number % 10 == 0 else "ORDERS.retry")
        await js.pull("ORDERS", "worker")
        await js.ack(await js.next_delivery(), b"+TERM")
    await js.wait_for_messages("DEAD", 300)
    await operator.open_link(server, stream_page("DEAD"))
    await operator.act("Send all back", warned="270 messages", typing="DEAD", subject="*.retry")
    await operator.sees("270 messages are back")
    await operator.open_link(server, "?page=consumer&account=APP&stream=ORDERS&name=worker")
    await operator.act("Rewind", warned="gets up to 100 messages again", typing="worker", seq="201")
    await operator.sees("with 370 messages to deliver")
    await js.pull("ORDERS", "worker")
    assert (await js.next_delivery()).reply.split(".")[-4] == "201"
    assert [(await js.state(name))["messages"] for name in ("DEAD", "ORDERS")] == [30, 570]


async def test_drain_a_node_until_it_is_safe_to_stop(fleet, operator):
    cluster = JetStreamCluster(fleet).start(more=LOGIN)
    await cluster.seed(num_replicas=3)
    async with cluster.client() as js:
        leader = (await js.api("STREAM.INFO.ORDERS"))["cluster"]["leader"]
    other = next(name for name in cluster.names if name != leader)
    await operator.open_link(fleet[other], f"?page=drain&server={leader}")
    if "Log out" in await operator.text("header"):
        await operator.click("Log out")
    await operator.log_in("sys")
    await operator.sees("Drain it first")
    await operator.act("Drain")
    await operator.sees("It is drained, and safe to stop.")
    assert (await get(fleet[leader], "/safe-to-stop")).json()["safe"]
    async with cluster.client(other) as js:
        assert (await js.api("STREAM.INFO.ORDERS"))["cluster"]["leader"] != leader


async def test_refresh_keeps_the_selection_and_the_focus_and_a_chart_shows_values(server, js, operator):
    page = operator.page
    await js.create_stream("B")
    await operator.open_link(server, "?page=streams")
    await page.evaluate("document.querySelector('tbody a').focus()")
    await js.create_stream("A")
    await page.evaluate("refresh()")
    assert await shown(operator, "tbody th") == ["A", "B"] and await page.evaluate("document.activeElement.text") == "B"
    await page.evaluate("getSelection().selectAllChildren(document.querySelector('tbody th'))")
    await js.publish("A.new")
    await page.evaluate("refresh()")
    assert await page.evaluate("getSelection().toString().trim()") == "A"
    await operator.open(server, "/")
    await page.wait_until("document.querySelector('.chart')")

    async def shows_values():
        box = await page.evaluate("document.querySelector('.chart').getBoundingClientRect().toJSON()")
        for inset in (6, 5):
            await page.call("Input.dispatchMouseEvent", type="mouseMoved", x=box["right"] - inset, y=box["top"] + 50)
        return "from clients:" in await operator.text(".tip:not([hidden])")

    await eventually(shows_values, within_s=60)
