"""Restores of a consumer whose position is too large for one log entry, and of many consumers."""

import json

from natsfleet.shared.backup.archive import CONSUMERS, END, MAGIC, STATE, encode_entry
from natsfleet.shared.engine.native import S2Session

MESSAGES = 200_000
CHUNK_BYTES = 512 << 10


def build_archive():
    """Every tenth message is acknowledged, and every thousandth of the others was delivered twice."""
    pending = {seq: {"Sequence": seq, "Timestamp": 10**18} for seq in range(1, MESSAGES + 1) if seq % 10}
    state = {
        "delivered": {"consumer_seq": MESSAGES + 200, "stream_seq": MESSAGES},
        "ack_floor": {"consumer_seq": 0, "stream_seq": 0},
        "pending": pending,
        "redelivered": dict.fromkeys(range(1, MESSAGES, 1000), 1),
    }
    config = {
        "durable_name": "C",
        "ack_policy": "explicit",
        "ack_wait": 10**12,
        "max_waiting": 1,
        "max_ack_pending": -1,
    }
    consumer = json.dumps({"config": config, "state": state}, separators=(",", ":")).encode()
    assert len(consumer) > 9 << 20
    # These need no message, so none of their positions may be set between two parts of the large one.
    others = {f"C{number}": encode_consumer(number) for number in range(100)}
    return encode_archive({"C": consumer, **others}, ["S.a"] * MESSAGES)


def encode_archive(consumers, subjects):
    bounds = json.dumps({"first_seq": 1, "last_seq": len(subjects)}).encode()
    heads = [encode_entry(CONSUMERS + name, consumer) for name, consumer in consumers.items()]
    messages = [encode_entry(subject, b"", seq=seq, time_ns=10**18) for seq, subject in enumerate(subjects, 1)]
    return S2Session("s2_fast").compress(b"".join([MAGIC, encode_entry(STATE, bounds), *heads, *messages, END]))


async def upload_archive(js, archive):
    config = {"name": "S", "subjects": ["S.>"], "num_replicas": 3, "retention": "interest"}
    upload = (await js.api("STREAM.RESTORE.S", config=config, state={}))["deliver_subject"]
    for start in range(0, len(archive), CHUNK_BYTES):
        assert (await js.request(upload, archive[start : start + CHUNK_BYTES])).payload == b""
    await js.send(upload)


async def restore(js, archive):
    await upload_archive(js, archive)
    return (await js.client.expect_message(within_s=90)).json()


async def test_consumer_with_many_unacknowledged_messages_is_restored(shared_cluster):
    archive = build_archive()
    async with shared_cluster.client("n1") as js:
        restored = await restore(js, archive)
        assert restored.get("state", restored).get("messages") == 180_000, restored
        info = await js.api("CONSUMER.INFO.S.C")
        assert (info["num_ack_pending"], info["num_redelivered"], info["num_pending"]) == (180_000, 200, 0)
        await js.pull("S", "C")
        assert (await js.next_delivery()).reply.startswith("$JS.ACK.S.C.3.1.")


def encode_consumer(number):
    """It has acknowledged the first `number % 4` of its four messages. Every third one starts at a sequence."""
    config = {
        "durable_name": f"C{number}",
        "ack_policy": "explicit",
        "filter_subject": f"S.{number}.*",
        "max_waiting": 1,
    }
    if number % 3 == 0:
        config |= {"deliver_policy": "by_start_sequence", "opt_start_seq": 1}
    position = {"consumer_seq": number % 4, "stream_seq": number * 4 + number % 4}
    state = {"delivered": position, "ack_floor": position}
    return json.dumps({"config": config, "state": state}).encode()


async def test_many_consumers_are_restored_side_by_side_or_not_at_all(shared_cluster):
    subjects = [f"S.{number}.{key}" for number in range(200) for key in range(4)]
    consumers = {f"C{number}": encode_consumer(number) for number in range(200)}
    async with shared_cluster.client("n1") as js:
        invalid = json.dumps({"config": {"durable_name": "C99", "ack_policy": 5}, "state": {}}).encode()
        assert "error" in await restore(js, encode_archive(consumers | {"C99": invalid}, subjects))
        assert (await js.api("STREAM.NAMES"))["total"] == 0

        restored = await restore(js, encode_archive(consumers, [*subjects, "S.unneeded"]))
        assert restored.get("state", restored).get("messages") == 50 * (4 + 3 + 2 + 1), restored
        listed = (await js.api("CONSUMER.LIST.S"))["consumers"]
        assert {each["name"]: (each["num_pending"], each["config"]["deliver_policy"]) for each in listed} == {
            f"C{number}": (4 - number % 4, "all" if number % 3 else "by_start_sequence") for number in range(200)
        }
