"""The state that only format 2 stores: how the fixtures get it, and how a test finds it again."""

import json
from base64 import b64decode

from tests.kit.dead_letters import TARGET_KEY, read_payloads
from tests.kit.eventually import eventually

PLACES = ("CHECKPOINT", "WAL")
"""The suffixes of the stream names. Each set of streams has its state in that place."""
CENTURY_NS = 100 * 365 * 86_400 * 10**9
SCHEDULES = {
    "every": ["Nats-Schedule: @every 1s"],
    "cron": ["Nats-Schedule: * * * * * *", "Nats-Schedule-Time-Zone: Europe/Berlin"],
}


async def write_state(js, place, replicas):
    async def create(name, **config):
        await js.create_stream_when_ready(f"{name}_{place}", num_replicas=replicas, **config)
        return f"{name}_{place}"

    timers = await create("TIMERS", allow_msg_schedules=True, max_msgs_per_subject=1)
    for name, headers in SCHEDULES.items():
        await js.publish(f"{timers}.plan.{name}", b"tick", *headers, f"Nats-Schedule-Target: {timers}.out.{name}")

    naks = await create("NAKS")
    await js.create_consumer(naks, "C", ack_wait=10**9)
    for payload in (b"delayed", b"due"):
        await js.publish(f"{naks}.new", payload)
    await js.pull(naks, "C", 2)
    delayed, _ = await js.next_delivery(), await js.next_delivery()
    await js.ack(delayed, b'-NAK {"delay": %d}' % CENTURY_NS)

    dead, jobs = await create("DEAD", max_msgs=1, discard="new"), await create("JOBS", retention="workqueue")
    await js.publish(f"{dead}.new", b"in the way")
    await js.create_consumer(jobs, "C", metadata={TARGET_KEY: dead})
    await js.publish(f"{jobs}.new", b"poison")
    await js.pull(jobs, "C", 1)
    await js.ack(await js.next_delivery(), b"+TERM")

    part = await create("PART", allow_msg_counter=True)
    total = await create("TOTAL", allow_msg_counter=True, sources=[source_into(part, f"TOTAL_{place}")])
    await js.publish(f"{total}.hits", b"", "Nats-Incr: +10")
    await js.publish(f"{part}.hits", b"", "Nats-Incr: +2")
    await js.wait_for_messages(total, 2)

    queue = await create("QUEUE", retention="workqueue")
    await js.create_consumer(queue, "C", deliver_subject=f"feed.{place}", ack_policy="flow_control")
    copy = await create(
        "COPY", sources=[{"name": queue, "consumer": {"name": "C", "deliver_subject": f"feed.{place}"}}]
    )
    await js.publish(f"{queue}.new", b"first")
    await js.wait_for_messages(copy, 1)


def source_into(origin, stream):
    return {"name": origin, "subject_transforms": [{"src": f"{origin}.>", "dest": f"{stream}.>"}]}


async def last_message(js, stream, subject):
    return (await js.api_unchecked(f"STREAM.MSG.GET.{stream}", last_by_subj=f"{stream}.{subject}")).get("message", {})


async def check_schedules(js, place):
    timers = f"TIMERS_{place}"
    opened_seq = (await js.state(timers))["last_seq"]

    async def have_fired():
        return all([(await last_message(js, timers, f"out.{name}")).get("seq", 0) > opened_seq for name in SCHEDULES])

    await eventually(have_fired)


async def check_nak_delay(js, place):
    # Without its delay, the first message would be redelivered before the second, or between its redeliveries.
    await js.pull(f"NAKS_{place}", "C", 2)
    assert [(await js.next_delivery()).payload for _ in range(2)] == [b"due", b"due"]


async def check_dead_letter(js, place):
    dead, jobs = f"DEAD_{place}", f"JOBS_{place}"
    assert await read_payloads(js, jobs) == [b"poison"]
    await js.api(f"STREAM.PURGE.{dead}")
    await js.wait_for_messages(jobs, 0)
    assert await read_payloads(js, dead) == [b"poison"]


async def check_sources(js, place):
    total, copy = f"TOTAL_{place}", f"COPY_{place}"
    await js.publish(f"PART_{place}.hits", b"", "Nats-Incr: +3")
    await js.publish(f"QUEUE_{place}.new", b"second")
    await js.wait_for_messages(total, 3)
    assert json.loads(b64decode((await last_message(js, total, "hits"))["data"])) == {"val": "15"}
    await js.wait_for_messages(copy, 2)
    assert await read_payloads(js, copy) == [b"first", b"second"]


CHECKS = (check_dead_letter, check_sources, check_schedules, check_nak_delay)
