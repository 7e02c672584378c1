"""Streams with gaps and half-finished consumers, and what is compared after they were moved."""

import random

from tests.kit.servers import find_real_server
from tests.kit.tools import find_tool

RELEASES = ("2.10", "2.11", "2.12", "2.14", "2.15")
HOUR_NS = 3600 * 10**9
STREAMS = ("ORDERS", "KV_settings", "JOBS", "SHARED", "PURGED", "UNUSED", "SEALED", "ALL", "COPY")


def start_release(originals, release):
    executable = find_real_server() if release == "2.15" else find_tool(f"nats-server-{release}")
    originals.start("old", originals.jetstream("old"), executable=executable)
    return originals["old"]


def url(server, user=""):
    return f"nats://{f'{user}:{user}@' if user else ''}127.0.0.1:{server.client_port}"


async def take(js, stream, consumer, count):
    await js.pull(stream, consumer, {"batch": count})
    return [await js.received() for _ in range(count)]


def sequences(messages):
    return [int(message.reply.split(".")[-4]) for message in messages]


async def fill_samples(js):
    await js.stream("ORDERS", subjects=["orders.*"], compression="s2", duplicate_window=HOUR_NS)
    await js.stream("KV_settings", subjects=["$KV.settings.>"], max_msgs_per_subject=2, discard="new", deny_delete=True)
    await js.stream("JOBS", subjects=["jobs"], retention="workqueue", max_msgs=10, discard="new")
    await js.stream("SHARED", subjects=["shared"], retention="interest")
    for name in ("PURGED", "UNUSED", "SEALED"):
        await js.stream(name, subjects=[name.lower()])
    for stream in ("ORDERS", "JOBS", "SHARED"):
        await js.consumer(stream, "worker", ack_wait=HOUR_NS)
    for number in range(1, 11):
        await js.publish(f"orders.{number % 2}", random.Random(number).randbytes(1_048_500), f"Nats-Msg-Id: {number}")
        for subject in ("jobs", "shared", "purged", "sealed"):
            await js.publish(subject, b"%d" % number, "Tag: a", "Tag:  b")
    for number in range(3000):
        await js.publish(f"$KV.settings.{number % 7 if number else 'ältester'}", b"%d" % number)
    for stream in ("ORDERS", "JOBS", "SHARED"):
        for message in (await take(js, stream, "worker", 5))[::2]:
            await js.ack(message)
    await js.consumer("ORDERS", "late", deliver_policy="new")
    await js.api("STREAM.MSG.DELETE.ORDERS", seq=7, no_erase=True)
    await js.api("STREAM.MSG.DELETE.ORDERS", seq=10)
    await js.api("STREAM.PURGE.PURGED")
    await js.api("STREAM.UPDATE.SEALED", name="SEALED", subjects=["sealed"], sealed=True)
    await js.api("STREAM.CREATE.ALL", name="ALL", sources=[{"name": "SEALED"}, {"name": "UNUSED"}])
    await js.api("STREAM.CREATE.COPY", name="COPY", mirror={"name": "ALL"})
    for stream, count in (("ALL", 10), ("COPY", 10), ("JOBS", 7), ("SHARED", 7)):
        await js.until_stored(stream, count)


async def contents(js, streams=STREAMS):
    """Every message, the last sequence and each consumer's position, by stream."""
    found = {}
    for stream in streams:
        messages = {}
        while message := (
            await js.answer(f"STREAM.MSG.GET.{stream}", seq=max(messages, default=0) + 1, next_by_subj=">")
        ).get("message"):
            messages[message["seq"]] = message | {"data": hash(message.get("data"))}
        consumers = {
            each["name"]: (each["delivered"]["consumer_seq"], each["num_ack_pending"], each["num_pending"])
            for each in (await js.api(f"CONSUMER.LIST.{stream}"))["consumers"]
        }
        found[stream] = (await js.state(stream))["last_seq"], consumers, messages
    return found


async def check_samples_go_on(js):
    assert sorted(sequences(await take(js, "ORDERS", "worker", 5))) == [2, 4, 6, 8, 9]
    for stream in ("JOBS", "SHARED"):
        for message in await take(js, stream, "worker", 7):
            await js.ack(message)
        await js.until_stored(stream, 0)
    assert (await js.publish("orders.1", b"again", "Nats-Msg-Id: 9"))["duplicate"]
    assert [(await js.publish(subject))["seq"] for subject in ("orders.1", "purged", "unused")] == [11, 11, 1]
    assert sequences(await take(js, "ORDERS", "late", 1)) == [11]
    assert "error" in await js.publish("sealed")
    await js.publish("$KV.settings.1")
    for stream, count in (("KV_settings", 15), ("COPY", 11), ("ALL", 11)):
        await js.until_stored(stream, count)
