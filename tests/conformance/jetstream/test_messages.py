"""Publishing to streams: acks, expectation headers, limits and direct get."""

from __future__ import annotations

import base64

from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient

SECOND_NS = 1_000_000_000


async def test_publish_ack_format(js: JetStreamClient) -> None:
    await js.create_stream("ACKED")
    assert (await js.request("ACKED.a", b"x")).payload == b'{"stream":"ACKED","seq":1}'
    assert (await js.request("NOT.ACKED", b"x")).header.startswith(b"NATS/1.0 503")


async def test_deduplication(js: JetStreamClient) -> None:
    await js.create_stream("TWICE", duplicate_window=SECOND_NS // 5)
    assert (await js.publish("TWICE.a", b"1", "Nats-Msg-Id: one"))["seq"] == 1
    assert await js.publish("TWICE.b", b"2", "Nats-Msg-Id: one") == {"stream": "TWICE", "seq": 1, "duplicate": True}

    async def is_new() -> bool:
        return "duplicate" not in await js.publish("TWICE.b", b"2", "Nats-Msg-Id: one")

    await eventually(is_new, what="the duplicate window to pass")
    assert (await js.state("TWICE"))["messages"] == 2


async def test_failed_expectation_stores_nothing(js: JetStreamClient) -> None:
    await js.create_stream("EXPECTS")
    assert (await js.publish("EXPECTS.a", b"x", "Nats-Expected-Last-Sequence: 0"))["seq"] == 1
    assert (await js.publish("EXPECTS.b", b"x", "Nats-Expected-Last-Subject-Sequence: 0", "Nats-Msg-Id: m"))["seq"] == 2
    missing_seq_error = "missing sequence for expected last sequence per subject"
    errors = {
        "Nats-Expected-Stream: OTHER": (10060, "expected stream does not match"),
        "Nats-Expected-Last-Sequence: 0": (10071, "wrong last sequence: 2"),
        "Nats-Expected-Last-Subject-Sequence: 0": (10071, "wrong last sequence: 1"),
        "Nats-Expected-Last-Subject-Sequence-Subject: EXPECTS.b": (10193, missing_seq_error),
        "Nats-Expected-Last-Msg-Id: zz": (10070, "wrong last msg ID: m"),
    }
    for header, (err_code, description) in errors.items():
        response = await js.publish("EXPECTS.a", b"x", header)
        assert (response["error"]["err_code"], response["error"]["description"]) == (err_code, description)
        assert (response["stream"], response["seq"]) == ("EXPECTS", 0)
    other = ("Nats-Expected-Last-Subject-Sequence: 2", "Nats-Expected-Last-Subject-Sequence-Subject: EXPECTS.b")
    assert (await js.publish("EXPECTS.a", b"x", *other))["seq"] == 3


async def test_rollup(js: JetStreamClient) -> None:
    await js.create_stream("FLAT")
    assert (await js.publish("FLAT.a", b"x", "Nats-Rollup: sub"))["error"]["err_code"] == 10111
    await js.create_stream("ROLLS", allow_rollup_hdrs=True)
    for subject in ("a", "a", "b"):
        await js.publish(f"ROLLS.{subject}")
    await js.publish("ROLLS.a", b"x", "Nats-Rollup: sub")
    state = await js.state("ROLLS")
    assert (state["messages"], state["first_seq"], state["last_seq"]) == (2, 3, 4)
    await js.publish("ROLLS.a", b"x", "Nats-Rollup: all")
    assert (await js.state("ROLLS"))["messages"] == 1


async def test_per_message_ttl(js: JetStreamClient) -> None:
    await js.create_stream("FOREVER")
    assert (await js.publish("FOREVER.a", b"x", "Nats-TTL: 5"))["error"]["err_code"] == 10166
    await js.create_stream("MORTAL", allow_msg_ttl=True, max_age=SECOND_NS)
    assert (await js.publish("MORTAL.a", b"x", "Nats-TTL: 500ms"))["error"]["err_code"] == 10165
    await js.publish("MORTAL.stays", b"x", "Nats-TTL: never")
    await js.publish("MORTAL.goes", b"x", "Nats-TTL: 1")

    async def one_left() -> bool:
        return bool((await js.state("MORTAL"))["messages"] == 1)

    await eventually(one_left, what="a message to expire")


async def test_subject_delete_marker(js: JetStreamClient) -> None:
    await js.create_stream(
        "MARKED", subject_delete_marker_ttl=60 * SECOND_NS, max_msgs_per_subject=1, allow_msg_ttl=True
    )
    await js.publish("MARKED.a", b"x", "Nats-TTL: 1")

    async def marker() -> str:
        message = (await js.api("STREAM.MSG.GET.MARKED", last_by_subj="MARKED.a"))["message"]
        return "" if "data" in message else base64.b64decode(message["hdrs"]).decode()

    fields = (await eventually(marker, what="the delete marker")).split("\r\n")
    assert set(fields[1:-2]) == {"Nats-Marker-Reason: MaxAge", "Nats-TTL: 1m0s", "Nats-Rollup: sub"}

    # If a subject can hold several messages, the TTL is raised to the delete marker TTL.
    await js.create_stream("RAISED", subject_delete_marker_ttl=60 * SECOND_NS)
    await js.publish("RAISED.a", b"x", "Nats-TTL: 1")
    message = (await js.api("STREAM.MSG.GET.RAISED", seq=1))["message"]
    assert base64.b64decode(message["hdrs"]) == b"NATS/1.0\r\nNats-TTL: 60\r\n\r\n"


async def test_max_msg_size(js: JetStreamClient) -> None:
    await js.create_stream("SMALL", max_msg_size=10)
    assert (await js.publish("SMALL.a", b"x" * 11))["error"]["err_code"] == 10054
    assert (await js.publish("SMALL.a", b"x" * 10))["seq"] == 1


async def test_no_ack_stream(js: JetStreamClient) -> None:
    await js.create_stream("SILENT", no_ack=True)
    await js.expect_no_reply("SILENT.a", b"x")
    await js.wait_for_messages("SILENT", 1)  # without a PubAck, nothing tells when the message is committed
    await js.client.ping_pong()


async def test_discard_policies(js: JetStreamClient) -> None:
    await js.create_stream("OLD", max_msgs=3)
    await js.create_stream("NEW", max_msgs=3, discard="new")
    await js.create_stream("BYTES", max_bytes=100, discard="new")
    await js.create_stream("EACH", max_msgs_per_subject=1, discard="new")
    await js.create_stream("EACHNEW", max_msgs_per_subject=1, discard="new", discard_new_per_subject=True)
    for _ in range(3):
        await js.publish("OLD.a")
        await js.publish("NEW.a")
    assert (await js.publish("OLD.a"))["seq"] == 4
    assert (await js.state("OLD"))["first_seq"] == 2
    assert (await js.publish("NEW.a"))["error"]["description"] == "maximum messages exceeded"
    assert (await js.publish("BYTES.a", b"x" * 100))["error"]["description"] == "maximum bytes exceeded"
    for _ in range(2):
        await js.publish("EACH.a")
    assert (await js.state("EACH"))["messages"] == 1
    await js.publish("EACHNEW.a")
    assert (await js.publish("EACHNEW.a"))["error"]["description"] == "maximum messages per subject exceeded"


async def test_max_age(js: JetStreamClient) -> None:
    await js.create_stream("AGES", max_age=SECOND_NS // 5)
    await js.publish("AGES.a")

    async def is_empty() -> bool:
        return bool((await js.state("AGES"))["messages"] == 0)

    await eventually(is_empty, what="the message to expire")
    assert (await js.state("AGES"))["first_seq"] == 2


async def test_purge_options(js: JetStreamClient) -> None:
    await js.create_stream("PURGED")
    for subject in "ababab":
        await js.publish(f"PURGED.{subject}")
    assert (await js.api("STREAM.PURGE.PURGED", filter="PURGED.a", keep=1))["purged"] == 2
    assert (await js.api("STREAM.PURGE.PURGED", seq=5))["purged"] == 2
    state = await js.state("PURGED")
    assert (state["messages"], state["first_seq"]) == (2, 5)
    await js.api("STREAM.PURGE.PURGED", seq=20)
    assert (await js.publish("PURGED.a"))["seq"] == 20


async def test_subject_transform(js: JetStreamClient) -> None:
    await js.create_stream("MAPPED", subject_transform={"src": "MAPPED.*", "dest": "other.$1"})
    await js.publish("MAPPED.a")
    assert (await js.api("STREAM.MSG.GET.MAPPED", seq=1))["message"]["subject"] == "other.a"


async def test_republish(js: JetStreamClient) -> None:
    await js.client.subscribe("again.>", sid="again")
    await js.create_stream("REPEATS", republish={"src": "REPEATS.*", "dest": "again.$1"})
    for last in (0, 1):
        await js.send("REPEATS.a", b"x")
        first, second = await js.client.expect_message(), await js.client.expect_message()
        republished = first if first.subject == "again.a" else second
        fields = republished.header.decode().split("\r\n")
        assert republished.payload == b"x" and not republished.reply
        assert {
            "Nats-Stream: REPEATS",
            "Nats-Subject: REPEATS.a",
            f"Nats-Sequence: {last + 1}",
            f"Nats-Last-Sequence: {last}",
        } <= set(fields)


async def test_direct_get(js: JetStreamClient) -> None:
    await js.create_stream("DIRECT", allow_direct=True)
    await js.publish("DIRECT.a", b"one", "A: b")
    await js.publish("DIRECT.b", b"two")
    first = await js.request("$JS.API.DIRECT.GET.DIRECT", b'{"seq":1}')
    fields = first.header.decode().split("\r\n")
    assert first.payload == b"one"
    assert fields[1:5] == ["A: b", "Nats-Stream: DIRECT", "Nats-Subject: DIRECT.a", "Nats-Sequence: 1"]
    assert fields[5].startswith("Nats-Time-Stamp: ")
    assert (await js.request("$JS.API.DIRECT.GET.DIRECT.DIRECT.b")).payload == b"two"
    # The Go client uses this form to check whether there is anything to list.
    assert (await js.request("$JS.API.DIRECT.GET.DIRECT.DIRECT.>")).payload == b"two"
    statuses = {
        b'{"seq":9}': b"404 Message Not Found",
        b"": b"408 Empty Request",
        b"{": b"408 Malformed Request",
        b'{"seq":1,"last_by_subj":"DIRECT.a"}': b"408 Bad Request",
    }
    for body, status in statuses.items():
        assert (await js.request("$JS.API.DIRECT.GET.DIRECT", body)).header == b"NATS/1.0 " + status + b"\r\n\r\n"
