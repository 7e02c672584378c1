"""The features that read stored messages, on streams whose messages are only in a tier. The tests share a node."""

import sys
from base64 import b64decode
from functools import partial

import pytest

from tests.kit.console import LOGIN, ConsoleClient
from tests.kit.deployments import deployment
from tests.kit.eventually import eventually
from tests.kit.http_api import LISTENER, ApiClient, only_messages
from tests.kit.jetstream import jetstream_client
from tests.kit.servers import ServerKind, find_natsfleet
from tests.kit.tools import Tool
from tests.operations.samples import url
from tests.operations.tiers.tiered import (
    TIERED,
    WAIT_S,
    consume,
    find_text,
    format_accounts,
    format_tier,
    list_payloads,
    make_payload,
    publish,
    read_metric,
    wait_until_tiered,
)

EAGER_COLLECTOR = [sys.executable, "-m", "tests.operations.tiers.eager_collector"]
COUNT = 40


@pytest.fixture(scope="module")
def shared_fleet(tmp_path_factory):
    folder = tmp_path_factory.mktemp("tiered")
    (folder / "cold").mkdir()
    with deployment(ServerKind.NATSFLEET, folder) as fleet:
        config = format_accounts() + fleet.jetstream("n1") + format_tier(folder / "cold") + LOGIN + LISTENER
        fleet.start("n1", config, monitoring=True, wrapper=EAGER_COLLECTOR)
        yield fleet


@pytest.fixture
def server(shared_fleet):
    return shared_fleet["n1"]


@pytest.fixture
async def js(server):
    async with jetstream_client(server, "app") as client:
        yield client


async def fill(server, js, stream, **config):
    await js.create_stream(stream, metadata=TIERED, **config)
    await publish(js, stream, 1, COUNT)
    await wait_until_tiered(server, stream, COUNT)


async def count_fetches(server):
    return await read_metric(server, "tier_cache_misses_total")


async def test_tiered_stream_sources_the_old_messages_of_another(server, js):
    await fill(server, js, "ORIGIN")
    fetches = await count_fetches(server)
    sources = [{"name": "ORIGIN", "filter_subject": "ORIGIN.1"}]
    await js.api("STREAM.CREATE.COPY", name="COPY", sources=sources, metadata=TIERED)
    await wait_until_tiered(server, "COPY", COUNT // 4)
    assert await count_fetches(server) > fetches

    # The copy resumes after its last message, which is in the tier by now.
    await js.api("STREAM.UPDATE.COPY", name="COPY", metadata=TIERED)
    await js.api("STREAM.UPDATE.COPY", name="COPY", sources=sources, metadata=TIERED)
    await publish(js, "ORIGIN", COUNT + 1, COUNT + 1)
    await js.wait_for_messages("COPY", COUNT // 4 + 1)
    assert await consume(js, "COPY", COUNT // 4 + 1) == list_payloads(1, COUNT + 1)[::4]


async def test_schedule_and_its_sample_are_read_from_the_tier(server, js):
    await js.create_stream("TIMED", metadata=TIERED, allow_msg_schedules=True)
    schedule = "Nats-Schedule: @every 1s"
    await js.publish("TIMED.in", b"reading")
    await js.publish("TIMED.own", b"reminder", schedule, "Nats-Schedule-Target: TIMED.reminded")
    sampling = ("Nats-Schedule-Target: TIMED.sampled", "Nats-Schedule-Source: TIMED.in")
    await js.publish("TIMED.sampler", b"", schedule, *sampling)
    published_bytes = (await js.state("TIMED"))["bytes"]

    async def is_tiered():
        return (await read_metric(server, "tier_stream_tiered_bytes", 'stream="TIMED"') or 0) >= published_bytes

    await eventually(is_tiered, within_s=WAIT_S)
    next_seq = (await js.state("TIMED"))["last_seq"] + 1
    for subject, payload in (("TIMED.reminded", b"reminder"), ("TIMED.sampled", b"reading")):
        get_next = partial(js.try_api, "STREAM.MSG.GET.TIMED", seq=next_seq, next_by_subj=subject)
        response = await eventually(get_next, within_s=WAIT_S)
        assert b64decode(response["message"]["data"]) == payload
    await js.api("STREAM.DELETE.TIMED")


async def test_watcher_gets_the_old_values_of_a_bucket_and_then_the_new_ones(server):
    with ApiClient(server) as api:
        api.create_bucket("b", metadata=TIERED)
        for key, value in (("a", "replaced"), ("b", "old b"), ("gone", "deleted"), ("a", "old a")):
            api.put(f"kv/b/{key}", content=value).raise_for_status()
        api.delete("kv/b/gone").raise_for_status()
        await wait_until_tiered(server, "KV_b", 5)
    fetches = await count_fetches(server)
    async with jetstream_client(server, "app") as watcher, jetstream_client(server, "app") as writer:
        config = {"deliver_policy": "last_per_subject", "filter_subject": "$KV.b.>", "ack_policy": "none"}
        await watcher.create_consumer("KV_b", "watcher", deliver_subject="watch", **config)
        await watcher.client.subscribe("watch", sid="watch")
        await writer.publish("$KV.b.b", b"new b")
        updates = [await watcher.next_delivery() for _ in range(4)]
    assert [each.subject.removeprefix("$KV.b.") for each in updates] == ["b", "a", "gone", "b"]
    assert [each.payload for each in updates] == [b"old b", b"old a", b"", b"new b"]
    assert b"KV-Operation: DEL" in updates[2].header
    assert await count_fetches(server) > fetches


async def test_console_searches_and_shows_old_messages(server, js):
    await fill(server, js, "BROWSED")
    console = await ConsoleClient(server).log_in(user="app", password="app")
    page = {"has_more": True, "newer": 1}
    found = []
    while page["has_more"]:
        page = await console.ask("read_messages", stream="BROWSED", text="message 00002", start=page["newer"])
        found += [each["seq"] for each in page["messages"]]
    assert found == list(range(20, 30))
    [message] = (await console.ask("read_message", stream="BROWSED", seq=3))["messages"]
    assert b64decode(message["payload"]) == make_payload(3)


async def test_http_api_gets_and_follows_old_messages(server, js):
    await js.create_stream("WEB", metadata=TIERED)
    payloads = [f"text {seq} " * 500 for seq in range(1, 21)]
    for payload in payloads:
        await js.publish("WEB.a", payload.encode())
    await wait_until_tiered(server, "WEB", len(payloads))
    with ApiClient(server) as api:
        assert api.get("streams/WEB/messages/7").text == payloads[6]
        with api.events("streams/WEB/messages", params={"start": "all", "limit": len(payloads)}) as events:
            assert [event.data["data"] for event in only_messages(events)] == payloads


async def test_upload_that_arrives_after_its_deletion_is_collected(shared_fleet, server, js):
    cold = shared_fleet.folder / "cold"
    await js.create_stream("LATE", metadata=TIERED)
    await js.publish("LATE.a", b"purged before its upload arrives")
    await wait_until_tiered(server, "LATE", 1)
    [late] = find_text(cold, b"purged before its upload arrives")
    content = late.read_bytes()
    await js.api("STREAM.PURGE.LATE")
    await eventually(lambda: not late.exists(), within_s=WAIT_S)
    await publish(js, "LATE", 2, 5)
    await wait_until_tiered(server, "LATE", 5)

    # A replica that lags has not seen the beginning of the next upload, so it must leave that alone.
    late.with_name("000000001000-6-6-0000000000000001").write_bytes(content)
    late.with_name("notes.txt").write_text("not an object")
    kept = set(late.parent.iterdir())
    late.write_bytes(content)
    late.with_suffix(".new").write_bytes(content[:10])
    await eventually(lambda: set(late.parent.iterdir()) == kept, within_s=WAIT_S)
    assert await consume(js, "LATE", 4) == list_payloads(2, 5)


async def test_export_has_the_messages_in_the_tier_or_says_that_it_lacks_them(shared_fleet, server, tmp_path):
    async with jetstream_client(server, "app") as js:
        await fill(server, js, "SAVED")
        await js.api("STREAM.UPDATE.SAVED", name="SAVED", subjects=["SAVED.>"], metadata={"natsfleet.tier": "cold"})
        await publish(js, "SAVED", COUNT + 1, COUNT + 2)
    shared_fleet.servers.pop("n1").stop()
    try:
        export = partial(Tool(find_natsfleet(), home=tmp_path).run, "store", "export", str(shared_fleet.folder / "n1"))
        assert "left out" not in (await export("whole", "--stream", "SAVED")).out
        local = await export("local", "--stream", "SAVED", "--local-only")
        assert f"left out the sequences 1 to {COUNT}," in local.out
    finally:
        shared_fleet.restart("n1")
    nats = Tool("nats", home=tmp_path, base_args=["--server", url(shared_fleet["n1"], "app")])
    async with jetstream_client(shared_fleet["n1"], "app") as js:
        for folder, first_seq in (("whole", 1), ("local", COUNT + 1)):
            await js.api("STREAM.DELETE.SAVED")
            await nats.run("stream", "restore", f"{folder}/APP/SAVED")
            payloads = list_payloads(first_seq, COUNT + 2)
            assert (await js.state("SAVED"))["messages"] == len(payloads)
            assert await consume(js, "SAVED", len(payloads)) == payloads
