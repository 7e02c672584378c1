"""Cycles, limits, counters and consumers of mirrors and sources, on natsfleet and nats-server."""

from __future__ import annotations

import base64

from tests.conformance.jetstream.test_mirrors_and_sources import get_headers, wait_for_seq
from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient


async def get_payload(js: JetStreamClient, stream: str, seq: int) -> bytes:
    await wait_for_seq(js, stream, seq, within_s=30)
    return base64.b64decode((await js.api(f"STREAM.MSG.GET.{stream}", seq=seq))["message"]["data"])


async def wait_for_state(js: JetStreamClient, stream: str, **expected: int) -> None:
    async def matches() -> bool:
        return expected.items() <= (await js.state(stream)).items()

    await eventually(matches, within_s=30, what=f"{expected} in {stream}")


async def test_ring_is_rejected(js: JetStreamClient) -> None:
    await js.create_stream("RING1", sources=[{"name": "RING3"}])
    await js.api("STREAM.CREATE.RING2", name="RING2", mirror={"name": "RING1"})
    text = await js.expect_api_error("STREAM.CREATE.RING3", 10052, name="RING3", sources=[{"name": "RING2"}])
    assert text == "detected cycle"


async def test_mirror_is_checked_against_its_origin(js: JetStreamClient) -> None:
    await js.create_stream("WIDE", max_msg_size=100, allow_direct=True)
    call, mirror = "STREAM.CREATE.NARROW", {"name": "WIDE"}
    await js.expect_api_error(call, 10030, name="NARROW", mirror=mirror, max_msg_size=99)
    await js.expect_api_error(call, 10046, name="NARROW", sources=[mirror], max_msg_size=99)
    await js.expect_api_error(call, 10157, name="NARROW", mirror=mirror, pedantic=True)
    config = (await js.api(call, name="NARROW", mirror=mirror))["config"]
    assert config["mirror_direct"]
    await js.api("STREAM.UPDATE.NARROW", **(config | {"mirror": None}))


async def test_counters_add_up(js: JetStreamClient) -> None:
    sources = []
    for name in ("EAST", "WEST"):
        await js.create_stream(name, allow_msg_counter=True)
        sources.append({"name": name, "subject_transforms": [{"src": f"{name}.>", "dest": "SUM.>"}]})
    await js.create_stream("SUM", allow_msg_counter=True, sources=sources)
    for seq, (name, increment, total) in enumerate([("EAST", 30, 30), ("WEST", 12, 42), ("EAST", -50, -8)], 1):
        await js.publish(f"{name}.n", b"", f"Nats-Incr: {increment:+}")
        assert await get_payload(js, "SUM", seq) == b'{"val":"%d"}' % total
    first, _, last = await get_headers(js, "SUM", 3)
    assert (first, last) == ("Nats-Incr: -50", 'Nats-Counter-Sources: {"EAST":{"EAST.n":"-20"},"WEST":{"WEST.n":"12"}}')


async def test_full_stream_loses_no_message(js: JetStreamClient) -> None:
    await js.create_stream("MANY", retention="workqueue")
    for number in range(1, 5):
        await js.publish("MANY.a", b"%d" % number)
    await js.create_stream("FEW", sources=[{"name": "MANY"}], discard="new", max_msgs=2)
    for seqs in ((1, 2), (3, 4)):
        assert [await get_payload(js, "FEW", seq) for seq in seqs] == [b"%d" % seq for seq in seqs]
        assert (await js.api("STREAM.PURGE.FEW"))["purged"] == 2


async def test_rollup_and_stream_transform_apply(js: JetStreamClient) -> None:
    await js.create_stream("KEYS", allow_rollup_hdrs=True)
    await js.publish("KEYS.a")
    transform = {"src": "KEYS.*", "dest": "moved.$1"}
    await js.api(
        "STREAM.CREATE.ROLLED",
        name="ROLLED",
        mirror={"name": "KEYS"},
        allow_rollup_hdrs=True,
        subject_transform=transform,
    )
    await js.create_stream("KEPT", sources=[{"name": "KEYS"}])
    for name in ("ROLLED", "KEPT"):
        await wait_for_seq(js, name, 1)
    await js.publish("KEYS.a", b"x", "Nats-Rollup: sub")
    await wait_for_state(js, "ROLLED", last_seq=2, messages=1)
    await wait_for_state(js, "KEPT", last_seq=2, messages=2)
    assert (await js.api("STREAM.MSG.GET.ROLLED", seq=2))["message"]["subject"] == "moved.a"


async def test_work_queue_keeps_mirrored_messages_for_its_worker(js: JetStreamClient) -> None:
    await js.create_stream("JOBS", retention="workqueue", max_consumers=1)
    await js.api("STREAM.CREATE.AUDIT", name="AUDIT", mirror={"name": "JOBS"})
    await wait_for_state(js, "JOBS", consumer_count=1)
    [name] = (await js.api("CONSUMER.NAMES.JOBS"))["consumers"]
    await js.create_consumer("JOBS", "worker")
    await js.publish("JOBS.a")

    async def is_acked() -> bool:
        return bool((await js.api(f"CONSUMER.INFO.JOBS.{name}"))["ack_floor"]["stream_seq"] == 1)

    await eventually(is_acked, within_s=30)
    await js.pull("JOBS", "worker")
    await js.ack(await js.next_delivery())
    await js.api("STREAM.UPDATE.AUDIT", name="AUDIT")
    await wait_for_state(js, "JOBS", messages=0, consumer_count=1)


async def test_existing_consumer_needs_flow_control_acks(js: JetStreamClient) -> None:
    await js.create_stream("PLAIN")
    await js.create_consumer("PLAIN", "C", deliver_subject="feed.plain")
    await js.create_stream(
        "UNFED", sources=[{"name": "PLAIN", "consumer": {"name": "C", "deliver_subject": "feed.plain"}}]
    )

    async def get_error() -> int:
        return int((await js.api("STREAM.INFO.UNFED"))["sources"][0].get("error", {}).get("err_code", 0))

    assert await eventually(get_error, within_s=30) == 10217


async def test_start_sequence_applies_to_a_work_queue(js: JetStreamClient) -> None:
    await js.create_stream("LATE", retention="workqueue")
    for payload in (b"1", b"2"):
        await js.publish("LATE.a", payload)
    await js.create_stream("TAIL", sources=[{"name": "LATE", "opt_start_seq": 2}])
    assert await get_payload(js, "TAIL", 1) == b"2"
