"""The subscriptions of streams and consumers."""

from __future__ import annotations

from natsfleet.jetstream_node.meta.state_machine import StreamAssignment
from natsfleet.jetstream_node.schema.config import ConsumerConfig, StreamConfig
from natsfleet.jetstream_node.streams.registry import Account, Consumer, Stream
from natsfleet.jetstream_node.streams.subjects import iter_consumer_subscriptions, iter_stream_subscriptions
from natsfleet.shared.engine.messages import Subscription
from natsfleet.shared.wire.go_json.decoding import from_json

ACCOUNT = Account("$G", 3, is_system=False, limits=None)
CONFIG = StreamConfig(name="S", subjects=["a", "b.>"], allow_direct=True)
STREAM = Stream(StreamAssignment(account="A", group=2, config=CONFIG, created="t"))


def test_stream_subscriptions() -> None:
    assert list(iter_stream_subscriptions(ACCOUNT, STREAM)) == [
        Subscription(3, "a", 32),
        Subscription(3, "b.>", 32),
    ]


def test_consumer_subscriptions() -> None:
    consumer = Consumer("C", from_json({"ack_policy": "explicit", "flow_control": True}, ConsumerConfig), "t")
    assert [
        (each.subject, each.tag) for each in iter_consumer_subscriptions(ACCOUNT, STREAM, consumer, domain="hub")
    ] == [
        ("$JS.API.CONSUMER.MSG.NEXT.S.C", 34),
        ("$JS.hub.API.CONSUMER.MSG.NEXT.S.C", 34),
        ("$JS.ACK.S.C.>", 33),
        ("$JS.ACK.hub.szMpdrwD.S.C.>", 33),
        ("$JS.FC.S.C.>", 35),
        ("$JS.FC.hub.szMpdrwD.S.C.*", 35),
    ]
    no_ack = Consumer("N", from_json({}, ConsumerConfig), "t")
    assert [each.subject for each in iter_consumer_subscriptions(ACCOUNT, STREAM, no_ack, domain="")] == [
        "$JS.API.CONSUMER.MSG.NEXT.S.N",
        "$JS.ACK.S.N.HOLD",
        "$JS.ACK._.szMpdrwD.S.N.HOLD",
    ]


def test_restricting_reads_only_adds_subscriptions() -> None:
    no_ack = Consumer("N", from_json({}, ConsumerConfig), "t")
    plain = set(iter_consumer_subscriptions(ACCOUNT, STREAM, no_ack, domain=""))
    assert plain < set(iter_consumer_subscriptions(ACCOUNT, STREAM, no_ack, domain="", restricts_reads=True))
