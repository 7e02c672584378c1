"""Corner cases that nats-server 2.15.1 gets wrong and later releases have fixed, so they run only against natsfleet."""

from __future__ import annotations

import json

import pytest

from tests.conformance.jetstream.test_snapshots import restore, take_snapshot
from tests.kit.eventually import eventually
from tests.kit.jetstream import JETSTREAM, JetStreamClient, header_block, jetstream_client
from tests.kit.mqtt import unique
from tests.kit.servers import ServerKind, running_server, start_server

SECOND_NS = 1_000_000_000
HOUR_NS = 3600 * SECOND_NS
LIMIT_BYTES = 10_000
CONFIG = f"""{JETSTREAM}
no_auth_user: app
accounts {{
  APP {{ jetstream: enabled, users: [{{ user: app, password: app }}] }}
  BATCH {{ jetstream: {{ max_file: {LIMIT_BYTES} }}, users: [{{ user: batch, password: batch }}] }}
  FAST {{ jetstream: {{ max_file: {LIMIT_BYTES} }}, users: [{{ user: fast, password: fast }}] }}
  COUNTER {{ jetstream: {{ max_file: {LIMIT_BYTES} }}, users: [{{ user: counter, password: counter }}] }}
}}
"""


@pytest.fixture(scope="module")
def server():
    instance = start_server(ServerKind.NATSFLEET, config=CONFIG)
    yield instance
    instance.stop()


@pytest.fixture
async def js(server, login):
    return await JetStreamClient(await login(server, headers=True, no_responders=True)).open()


async def create_filled(js, tokens, **config):
    """Create a stream with one message for each token, and return its name."""
    name = unique("S")
    await js.create_stream(name, **config)
    for token in tokens:
        await js.publish(f"{name}.{token}")
    return name


async def fetch(js, stream, count):
    await js.pull(stream, "C", count)
    return [await js.next_delivery() for _ in range(count)]


def list_seqs(deliveries):
    return [int(delivery.reply.split(".")[-4]) for delivery in deliveries]


async def test_wildcard_characters_inside_a_token_are_literal(js):
    stream = await create_filled(js, ["*a", "b", ">c", "a*"], retention="workqueue")
    for number, token in enumerate(["*a", "b", ">c", "a*"]):
        info = await js.create_consumer(stream, f"C{number}", filter_subject=f"{stream}.{token}")
        assert info["num_pending"] == 1
        state = (await js.api(f"STREAM.INFO.{stream}", subjects_filter=f"{stream}.{token}"))["state"]
        assert state["subjects"] == {f"{stream}.{token}": 1}
    assert (await js.api(f"STREAM.PURGE.{stream}", filter=f"{stream}.*a"))["purged"] == 1
    await js.create_stream(unique("T"), subjects=[f"x{stream}.*a", f"x{stream}.>b", f"x{stream}.c"])
    await js.create_consumer(await create_filled(js, []), "C", filter_subjects=["*a.b", "c.b", ">d.b"])


async def test_work_queue_consumer_cannot_drop_its_filter_beside_another(js):
    stream = await create_filled(js, [], retention="workqueue")
    await js.create_consumer(stream, "A", filter_subject=f"{stream}.a")
    await js.create_consumer(stream, "A")
    config = {"durable_name": "B", "ack_policy": "explicit", "filter_subject": f"{stream}.b"}
    await js.expect_api_error(f"CONSUMER.CREATE.{stream}.B", 10100, stream_name=stream, config=config)
    await js.create_consumer(stream, "A", filter_subject=f"{stream}.a")
    await js.create_consumer(stream, "B", filter_subject=f"{stream}.b")
    config = {"durable_name": "A", "ack_policy": "explicit"}
    response = await js.api_unchecked(f"CONSUMER.CREATE.{stream}.A", stream_name=stream, config=config)
    assert response["error"]["err_code"] in (10099, 10100)


async def test_update_refuses_an_invalid_source_filter(js):
    stream = await create_filled(js, [])
    sources = [{"name": "O", "filter_subject": "a..b"}]
    response = await js.api_unchecked(f"STREAM.UPDATE.{stream}", name=stream, sources=sources)
    assert "invalid subject" in response["error"]["description"]


async def test_purge_keeps_the_redeliveries_of_other_subjects(js):
    stream = await create_filled(js, "abab")
    await js.create_consumer(stream, "C", ack_wait=HOUR_NS)
    for delivery in await fetch(js, stream, 4):
        await js.ack(delivery, b"-NAK")
    await js.api(f"STREAM.PURGE.{stream}", filter=f"{stream}.a")
    assert list_seqs(await fetch(js, stream, 2)) == [2, 4]


async def test_removed_pending_message_acknowledges_no_earlier_one(js):
    stream = await create_filled(js, "abc")
    await js.create_consumer(stream, "C", ack_policy="all", ack_wait=HOUR_NS)
    first, *_ = await fetch(js, stream, 3)
    await js.api(f"STREAM.PURGE.{stream}", filter=f"{stream}.b")
    await js.api(f"STREAM.MSG.DELETE.{stream}", seq=3)
    info = await js.api(f"CONSUMER.INFO.{stream}.C")
    assert (info["num_ack_pending"], info["ack_floor"]["stream_seq"]) == (1, 0)
    await js.ack(first, b"-NAK")
    assert list_seqs(await fetch(js, stream, 1)) == [1]


async def test_ack_all_continues_after_the_ack_of_a_redelivery(js):
    stream = await create_filled(js, "abc")
    await js.create_consumer(stream, "C", ack_policy="all", ack_wait=HOUR_NS)
    first, _, third = await fetch(js, stream, 3)
    await js.ack(first, b"-NAK")
    await js.ack((await fetch(js, stream, 1))[0])
    await js.ack(third)
    info = await js.api(f"CONSUMER.INFO.{stream}.C")
    assert (info["num_ack_pending"], info["ack_floor"]["stream_seq"]) == (0, 3)


async def test_last_per_subject_passes_over_deleted_messages(js):
    stream = await create_filled(js, "abcd")
    await js.create_consumer(stream, "C", deliver_policy="last_per_subject", filter_subject=f"{stream}.>")
    for seq in (1, 2, 4):
        await js.api(f"STREAM.MSG.DELETE.{stream}", seq=seq)
    await js.publish(f"{stream}.e")
    assert list_seqs(await fetch(js, stream, 2)) == [3, 5]


async def test_message_that_fails_its_only_delivery_is_reported(js):
    stream = await create_filled(js, "a")
    await js.create_consumer(stream, "C", max_deliver=1, ack_wait=SECOND_NS // 20)
    await js.client.subscribe(f"$JS.EVENT.ADVISORY.CONSUMER.MAX_DELIVERIES.{stream}.C", sid="events")
    await fetch(js, stream, 1)
    advisory = (await js.client.expect_message()).json()
    assert (advisory["stream_seq"], advisory["deliveries"]) == (1, 1)


async def test_resumed_consumer_serves_a_waiting_pull(js):
    stream = await create_filled(js, "a")
    await js.create_consumer(stream, "C", pause_until="2200-01-01T00:00:00Z")
    await js.pull(stream, "C", 1)
    await js.send(f"$JS.API.CONSUMER.PAUSE.{stream}.C")
    payloads = [(await js.client.expect_message()).payload for _ in range(2)]
    assert b"x" in payloads


async def test_statuses_follow_the_messages_of_pulls_that_share_an_inbox(js):
    stream = await create_filled(js, "ab")
    await js.create_consumer(stream, "C")
    await js.client.subscribe("shared", sid="shared")
    body = b'{"batch":1,"max_bytes":1000}'
    await js.client.send(
        b"PUB $JS.API.CONSUMER.MSG.NEXT.%b.C shared %d\r\n%b\r\n" % (stream.encode(), len(body), body) * 2
    )
    for _ in range(2):
        await js.next_delivery()
        assert await js.next_status() == "409 Batch Completed"


async def test_rate_limit_passes_a_message_above_its_burst(js):
    stream = await create_filled(js, "ab", max_msg_size=1)
    await js.create_consumer(stream, "C", deliver_subject=f"to.{stream}", rate_limit_bps=80_000)
    await js.client.send(f"SUB to.{stream} push\r\n".encode())
    assert list_seqs([await js.next_delivery(), await js.next_delivery()]) == [1, 2]


async def test_ack_removes_a_message_outside_the_subjects_of_an_interest_stream(js):
    stream = unique("S")
    await js.create_stream(stream, subjects=[f"{stream}.a", f"{stream}.b"], retention="interest")
    await js.create_consumer(stream, "C", filter_subject=f"{stream}.a")
    await js.create_consumer(stream, "D", filter_subject=f"{stream}.b")
    await js.publish(f"{stream}.a")
    await js.api(f"STREAM.UPDATE.{stream}", name=stream, subjects=[f"{stream}.b"], retention="interest")
    await js.ack((await fetch(js, stream, 1))[0])
    await js.wait_for_messages(stream, 0)


async def test_consumer_beyond_the_end_removes_nothing_from_an_interest_stream(js):
    stream = await create_filled(js, [], retention="interest")
    await js.create_consumer(stream, "AHEAD", deliver_policy="by_start_sequence", opt_start_seq=1000)
    for name in ("C", "GONE"):
        await js.create_consumer(stream, name)
    await js.publish(f"{stream}.a")
    await js.api(f"CONSUMER.DELETE.{stream}.GONE")
    assert list_seqs(await fetch(js, stream, 1)) == [1]


async def test_last_messages_of_overlapping_filters_are_complete(js):
    stream = await create_filled(js, "abcb", allow_direct=True)
    body = json.dumps({"multi_last": [f"{stream}.a", f"{stream}.*", f"{stream}.>"]}).encode()
    await js.send(f"$JS.API.DIRECT.GET.{stream}", body)
    for seq in (1, 3, 4):
        assert b"Nats-Sequence: %d\r\n" % seq in (await js.client.expect_message()).header
    assert await js.next_status() == "204 EOB"


async def test_reset_reports_its_own_position_while_deliveries_resume(js):
    stream = await create_filled(js, "abc")
    await js.create_consumer(stream, "C", deliver_subject=f"to.{stream}")
    await js.client.send(f"SUB to.{stream} push\r\n".encode())
    for _ in range(3):
        await js.next_delivery()
    reply = await js.send(f"$JS.API.CONSUMER.RESET.{stream}.C", b'{"seq":2}')
    messages = [await js.client.expect_message() for _ in range(3)]
    (response,) = [message.json() for message in messages if message.subject == reply]
    assert (response["delivered"]["consumer_seq"], response["delivered"]["stream_seq"]) == (0, 1)
    assert list_seqs([message for message in messages if message.subject != reply]) == [2, 3]


def batch_fields(name, seq, *, commits=False):
    return (f"Nats-Batch-Id: {name}", f"Nats-Batch-Sequence: {seq}", *["Nats-Batch-Commit: 1"] * commits)


async def test_batches_store_no_trace_only_message(js):
    stream = await create_filled(js, [], allow_atomic=True, allow_batched=True)
    trace = ("Nats-Trace-Dest: traces", "Nats-Trace-Only: true")
    await js.client.subscribe("traces", sid="traces")
    await js.send(f"{stream}.a", headers=header_block(*batch_fields("b", 1, commits=True), *trace))
    assert (await js.client.expect_message()).subject == "traces"
    headers = header_block(*trace)
    line = f"HPUB {stream}.a inbox.f.10.ok.1.2.$FI {len(headers)} {len(headers)}\r\n"
    await js.client.send(line.encode() + headers + b"\r\n")
    assert (await js.client.expect_message()).subject == "traces"
    assert (await js.publish(f"{stream}.a"))["seq"] == 1


async def test_atomic_batch_cannot_exceed_the_account_limit(server):
    async with jetstream_client(server, "batch") as js:
        stream = await create_filled(js, [], allow_atomic=True)

        async def send_batch(name, count):
            for seq in range(1, count):
                await js.request(f"{stream}.a", b"x" * 3000, headers=header_block(*batch_fields(name, seq)))
            return await js.publish(f"{stream}.a", b"x" * 3000, *batch_fields(name, count, commits=True))

        assert (await send_batch("large", 4))["error"]["err_code"] == 10002
        assert (await js.state(stream))["messages"] == 0
        assert (await send_batch("small", 3))["count"] == 3


async def test_counter_cannot_exceed_the_account_limit(server):
    async with jetstream_client(server, "counter") as js:
        stream = await create_filled(js, [], allow_msg_counter=True)
        too_long = await js.publish(f"{stream}.a", b"", f"Nats-Incr: {'1' * 6000}")
        assert too_long["error"]["err_code"] == 10002
        assert "error" not in await js.publish(f"{stream}.a", b"", f"Nats-Incr: {'1' * 2000}")
        for _ in range(5):
            await js.send(f"{stream}.a", headers=header_block("Nats-Incr: 1"))
        assert (await js.publish(f"{stream}.a", b"", "Nats-Incr: 1"))["error"]["err_code"] == 10002
        assert (await js.state(stream))["bytes"] <= LIMIT_BYTES


async def test_fast_batch_ends_after_a_message_over_the_account_limit(server):
    async with jetstream_client(server, "fast") as js:
        stream = await create_filled(js, [], allow_batched=True)
        await js.client.subscribe("inbox.>", sid="fast")

        async def send(seq, operation, payload):
            line = f"PUB {stream}.a inbox.f.10.ok.{seq}.{operation}.$FI {len(payload)}\r\n"
            await js.client.send(line.encode() + payload + b"\r\n")
            return (await js.client.expect_message()).json()

        await send(1, 0, b"x")
        assert (await send(2, 1, b"x" * LIMIT_BYTES))["error"]["err_code"] == 10002
        response = await send(3, 2, b"x")
        while "type" in response:
            response = (await js.client.expect_message()).json()
        assert (response["batch"], response["seq"]) == ("f", 2)


async def test_flow_control_acks_follow_a_burst_despite_a_long_heartbeat(js):
    origin, copies = await create_filled(js, "ab", retention="workqueue"), unique("C")
    consumer = {"name": "C", "deliver_subject": f"feed.{origin}"}
    info = await js.create_consumer(origin, **consumer, ack_policy="flow_control", idle_heartbeat=60 * SECOND_NS)
    assert info["config"]["idle_heartbeat"] == 60 * SECOND_NS
    await js.create_stream(copies, sources=[{"name": origin, "consumer": consumer}])
    await js.wait_for_messages(copies, 2)
    await js.wait_for_messages(origin, 0)
    assert (await js.api(f"STREAM.INFO.{copies}"))["sources"][0]["idle_heartbeat"] == 60 * SECOND_NS


async def test_overloaded_stream_without_acks_answers_nothing():
    """Such a stream records requests that a service answers."""
    config = "jetstream { store_dir: $FOLDER/js, max_buffered_msgs: 10 }"
    async with running_server(ServerKind.NATSFLEET, config=config) as server, jetstream_client(server) as js:
        await js.client.subscribe("burst", sid="burst")
        await js.create_stream("CREATED", no_ack=True)
        await js.create_stream("UPDATED")
        await js.api("STREAM.UPDATE.UPDATED", name="UPDATED", subjects=["UPDATED.>"], no_ack=True)
        for stream in ("CREATED", "UPDATED"):
            await js.client.send(f"PUB {stream}.a burst 1\r\nx\r\n".encode() * 5000)
            state = (await JetStreamClient.request(js, f"$JS.API.STREAM.INFO.{stream}")).json()["state"]
            assert state["messages"] < 5000
        await js.api("STREAM.UPDATE.UPDATED", name="UPDATED", subjects=["UPDATED.>"])
        await js.client.send(b"PUB UPDATED.a burst 1\r\nx\r\n" * 5000)
        responses = [await js.client.expect_message() for _ in range(5000)]
        assert any(b" 429 " in response.header for response in responses)


async def test_restored_stream_knows_its_message_ids(js):
    stream = await create_filled(js, [])
    await js.publish(f"{stream}.a", b"x", "Nats-Msg-Id: m")
    backup = await take_snapshot(js, stream)
    await js.api(f"STREAM.DELETE.{stream}")
    assert "error" not in await restore(js, backup.archive, backup)
    assert (await js.publish(f"{stream}.a", b"x", "Nats-Msg-Id: m"))["duplicate"]


async def test_reservation_without_tiers_counts_every_replica(shared_cluster):
    async with shared_cluster.client() as js:
        await js.create_stream("S", num_replicas=3, max_bytes=1000)
        assert (await js.api("INFO"))["reserved_storage"] == 3000


async def test_followers_forget_pending_messages_that_a_limit_removes(shared_cluster):
    async with shared_cluster.client() as js:
        await js.create_stream("S", num_replicas=3, max_msgs=2)
        await js.create_consumer("S", "C", ack_wait=HOUR_NS)
        for _ in range(2):
            await js.publish("S.a")
        await fetch(js, "S", 2)
        await js.publish("S.a")
        leader = (await shared_cluster.cluster_info("S", via="n1"))["leader"]
        await shared_cluster.transfer_leadership("S", to="n2" if leader == "n1" else "n1", via="n1")
        info = await eventually(lambda: js.try_api("CONSUMER.INFO.S.C"))
        assert (info["num_ack_pending"], info["ack_floor"]["stream_seq"], info["num_pending"]) == (1, 1, 1)


async def test_rejected_message_of_one_source_holds_up_no_other(js):
    large, small, copies = await create_filled(js, []), await create_filled(js, "abcdefgh"), unique("C")
    await js.publish(f"{large}.a", b"x" * 2000)
    await js.create_stream(copies, max_msg_size=1000, sources=[{"name": large}, {"name": small}])
    await js.wait_for_messages(copies, 8)
