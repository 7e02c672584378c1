"""Message schedules: what they produce, and when."""

from __future__ import annotations

import base64
import re
from typing import Any

from tests.conformance.jetstream.test_snapshots import restore, take_snapshot
from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient, header_block

PAST = "Nats-Schedule: @at 2001-01-01T00:00:00Z"


async def wait_for_message(js: JetStreamClient, stream: str, **selector: Any) -> tuple[bytes, bytes]:
    """Return the headers and payload of a message once it is stored."""
    message = (await eventually(lambda: js.try_api(f"STREAM.MSG.GET.{stream}", **selector), within_s=30))["message"]
    return base64.b64decode(message["hdrs"]), base64.b64decode(message["data"])


async def create_stream(js: JetStreamClient, name: str, **config: Any) -> None:
    await js.create_stream(name, allow_msg_schedules=True, allow_rollup_hdrs=True, **config)


async def test_single_schedule_is_replaced_by_its_message(js: JetStreamClient) -> None:
    await create_stream(js, "ONCE", allow_msg_ttl=True, storage="memory")
    await js.publish("ONCE.out", b"old")
    options = ("Nats-Schedule-TTL: 1h", "Nats-Schedule-Rollup: sub", "Nats-Msg-Id: m", "Nats-TTL: never", "A: b")
    await js.publish("ONCE.s", b"new", PAST, "Nats-Schedule-Target: ONCE.out", *options)
    fields = ("A: b", "Nats-Scheduler: ONCE.s", "Nats-Schedule-Next: purge", "Nats-TTL: 1h", "Nats-Rollup: sub")
    assert await wait_for_message(js, "ONCE", seq=3) == (header_block(*fields), b"new")
    await js.wait_for_messages("ONCE", 1)


async def test_schedule_samples_its_source(js: JetStreamClient) -> None:
    await create_stream(js, "SAMPLE", subject_transform={"src": "SAMPLE.out", "dest": "SAMPLE.mapped"})
    fields = (PAST, "Nats-Schedule-Target: SAMPLE.out", "Nats-Schedule-Source: SAMPLE.in")
    await js.publish("SAMPLE.s", b"fallback", *fields)
    assert (await wait_for_message(js, "SAMPLE", last_by_subj="SAMPLE.mapped"))[1] == b"fallback"
    await js.publish("SAMPLE.in", b"reading", "Unit: C")
    await js.publish("SAMPLE.s", b"fallback", *fields)
    headers = header_block("Unit: C", "Nats-Scheduler: SAMPLE.s", "Nats-Schedule-Next: purge")
    assert await wait_for_message(js, "SAMPLE", seq=5) == (headers, b"reading")


async def test_cron_schedule_continues_after_restore(js: JetStreamClient) -> None:
    await create_stream(js, "CRON")
    fields = ("Nats-Schedule: * * * * * *", "Nats-Schedule-Time-Zone: Asia/Kolkata", "Nats-Schedule-Target: CRON.out")
    assert (await js.publish("CRON.s", b"tick", *fields))["seq"] == 1
    first = await wait_for_message(js, "CRON", seq=2)
    assert re.search(rb"Nats-Schedule-Next: [\d-]{10}T[\d:]{8}\+05:30\r\n", first[0])
    backup = await take_snapshot(js, "CRON")
    await js.api("STREAM.DELETE.CRON")
    last_seq = (await restore(js, backup.archive, backup))["state"]["last_seq"]
    fired = [await wait_for_message(js, "CRON", seq=seq) for seq in range(2, last_seq + 2)]
    assert fired[0] == first and fired == sorted(set(fired))
    await js.api("STREAM.DELETE.CRON")
