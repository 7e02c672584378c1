"""A restore of a consumer whose position is too large for one log entry."""

import json

from services.shared.backup.archive import CONSUMERS, END, MAGIC, STATE, encode_entry
from services.shared.engine.native import S2Session
from tests.kit.jetstream_clusters import jetstream_cluster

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
    bounds = json.dumps({"first_seq": 1, "last_seq": MESSAGES}).encode()
    messages = [encode_entry("S.a", b"", seq=seq, time_ns=10**18) for seq in range(1, MESSAGES + 1)]
    entries = [MAGIC, encode_entry(STATE, bounds), encode_entry(f"{CONSUMERS}C", consumer), *messages, END]
    return S2Session("s2_fast").compress(b"".join(entries))


async def test_consumer_with_many_unacknowledged_messages_is_restored(tmp_path):
    archive = build_archive()
    async with jetstream_cluster(tmp_path) as cluster, cluster.client("n1") as js:
        await cluster.wait_for_all_peers()
        config = {"name": "S", "subjects": ["S.>"], "num_replicas": 3, "retention": "interest"}
        upload = (await js.api("STREAM.RESTORE.S", config=config, state={}))["deliver_subject"]
        for start in range(0, len(archive), CHUNK_BYTES):
            assert (await js.request(upload, archive[start : start + CHUNK_BYTES])).payload == b""
        await js.send(upload)
        restored = (await js.client.expect_message(within_s=90)).json()
        assert restored.get("state", restored).get("messages") == 180_000, restored
        info = await js.api("CONSUMER.INFO.S.C")
        assert (info["num_ack_pending"], info["num_redelivered"], info["num_pending"]) == (180_000, 200, 0)
        await js.pull("S", "C")
        assert (await js.next_delivery()).reply.startswith("$JS.ACK.S.C.3.1.")
