"""The state that only format 8 produces: a sync interval, a watcher that started early, and overlapping WAL writes."""

import re

from tests.durability.format_2_state import CENTURY_NS

SECTOR_BYTES = 4096
PREAMBLE_BYTES = 4 * SECTOR_BYTES
_UNUSED_END_THEN_RECORD = re.compile(rb"\0{1024}.{0,3}[^\0]", re.DOTALL)


def has_gap(segment):
    """Return whether a write has begun beside another one, and so has left the rest of a sector unused."""
    starts = range(PREAMBLE_BYTES, len(segment), SECTOR_BYTES)
    return any(_UNUSED_END_THEN_RECORD.match(segment, start - 1024) for start in starts)


async def write_relaxed_stream(js, replicas):
    """Later durable writes take the entries of this stream to the disk."""
    await js.create_stream("RELAXED", num_replicas=replicas, metadata={"natsfleet.sync_interval": "1s"})
    for key in "aba":
        await js.publish(f"RELAXED.{key}", key.encode())
    watcher = {"ack_policy": "none", "mem_storage": True, "inactive_threshold": CENTURY_NS}
    await js.create_consumer(
        "RELAXED", "watcher", durable_name="", deliver_policy="last_per_subject", filter_subject="RELAXED.*", **watcher
    )


async def write_gap(js, folder):
    """Writes overlap only on a slow disk."""
    await js.create_stream("GAPS", max_msgs=1)
    for _ in range(1000):
        for _ in [await js.send("GAPS.new", b"last") for _ in range(8)]:
            assert "error" not in (await js.client.expect_message()).json()
        if any(has_gap(path.read_bytes()) for path in folder.glob("*/jetstream/log/*.log")):
            await js.publish("GAPS.end")
            return
    raise AssertionError("no WAL writes have overlapped; run this under bench/slow-disk")


async def check_relaxed_stream(js):
    await js.wait_for_messages("RELAXED", 3)
    await js.pull("RELAXED", "watcher", 2)
    assert [(await js.next_delivery()).payload for _ in "ba"] == [b"b", b"a"]


async def check_gap(js):
    assert await js.api("STREAM.MSG.GET.GAPS", last_by_subj="GAPS.end")
