"""System requests, monitoring queries, MQTT records, and the NATS parsers of the resolver and the monitor."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import ExitStack
from datetime import UTC, datetime
from functools import partial
from typing import Any, Final
from unittest.mock import Mock

import msgspec
from msgspec.structs import replace
from starlette.datastructures import QueryParams

from natsfleet.monitor.metrics.times import parse_rtt_s, parse_timestamp_s, parse_uptime_s
from natsfleet.monitor.system.client import ServerQueryClient, ServerReply
from natsfleet.monitor.system.link import Link
from natsfleet.monitor.system.raw_json import indent_json
from natsfleet.monitor.web.endpoints import ENDPOINTS
from natsfleet.monitor.web.query import QueryError
from natsfleet.resolver.parser import MessageParser
from natsfleet.router.jetstream.client import StoreError
from natsfleet.router.monitoring.pages import accstatz, connz, subsz
from natsfleet.router.monitoring.routers.merge import MergedRequest
from natsfleet.router.mqtt.records import State, SubscriptionList, decode_record
from natsfleet.router.system.trace_event import parse_headers
from natsfleet.shared.client.redrive.letters import StoredMessage, parse_letter
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.engine.limits import engine_limits
from natsfleet.shared.engine.mqtt import SessionStart, WillProgress
from natsfleet.shared.engine.native import ForwardingEngine, MqttEngine
from natsfleet.shared.system.known_servers import parse_sender
from natsfleet.shared.system.requests import OptionsError, RequestOptions, parse_request_options
from natsfleet.shared.system.server_info import ServerInfo
from natsfleet.shared.wire.client_protocol import Message
from natsfleet.shared.wire.json_text import encode_json
from tests.fuzz.engine import IDENTITY
from tests.fuzz.keys import encode
from tests.fuzz.mutations import mutate_bytes
from tests.fuzz.runner import Parser, split_randomly

SERVER: Final = ServerInfo(name="n", cluster="C", host="h", id="N", tags=("a",), domain="d", metadata={})
OPTIONS: Final = (
    {"server_name": "n", "cluster": "C", "host": "h", "exact_match": True, "tags": ["a"], "domain": "d"},
    {"sort": "rtt", "auth": True, "offset": 1, "limit": 2, "cid": 3, "state": 1, "user": "u", "accounts": ["A"]},
)
QUERIES: Final = (
    b"sort=subs&auth=1&subs=detail&offset=1&limit=-2&cid=3&state=closed&user=u%20v&acc=A&filter_subject=a.%3E",
    b"accounts=true&streams=T&consumers=0&raft=false&js-enabled-only=1&test=a.b&unused=1&all=1&queues=q",
)
DELIVERIES: Final = (
    b"INFO {}\r\nMSG a.b 1 reply 2\r\nhi\r\nPING\r\nHMSG a 2 12 14\r\nNATS/1.0\r\n\r\nhi\r\nPONG\r\nMSG a 1 0\r\n\r\n"
)
REPLIES: Final = (
    {"server": {"id": IDENTITY.server_id, "name": "n"}, "data": {"now": "2026-01-02T03:04:05Z", "servers": [1]}},
    {"server": {"id": IDENTITY.server_id}, "error": {"code": 400, "description": "text"}},
    {"id": IDENTITY.server_id, "name": "n"},
)
MQTT_STATE: Final = {
    "format": 1,
    "client_id": "c",
    "id": 1,
    "expiry_s": 60,
    "owner": "o",
    "closed_ms": 5,
    "will": "AAAA",
    "will_id": 1,
    "will_delay_s": 1,
}
MQTT_SUBSCRIPTION: Final = {
    "filter": "a/#",
    "options": 1,
    "identifier": 2,
    "subjects": ["a", "a.>"],
    "is_shared": False,
    "number": 1,
    "consumer": "c",
}
DEAD_LETTER: Final = b"NATS/1.0\r\n%bNatsfleet-Original-Nats-Msg-Id: 1\r\nA: b\r\n\r\n" % b"".join(
    b"Natsfleet-Dead-Letter-%b: a\r\n" % name for name in (b"Stream", b"Consumer", b"Reason", b"Subject")
)


def parse_options(body: bytes) -> list[RequestOptions]:
    MergedRequest("CONNZ", body)
    return [
        parse_request_options(body, kind)
        for kind in (connz.ConnzOptions, subsz.SubszOptions, accstatz.AccountStatzOptions)
    ]


def use_options(options: list[RequestOptions]) -> None:
    for each in options:
        each.selects(SERVER)
    encode_json(options)


def parse_query(text: bytes) -> list[dict[str, Any]]:
    parameters = QueryParams(text)
    return [endpoint.parse_query(parameters) for endpoint in ENDPOINTS]


def parse_as_resolver(data: bytes) -> list[Message]:
    parser = MessageParser()
    return [message for part in split_randomly(data) for message in parser.feed(part)]


async def parse_as_monitor(data: bytes) -> bool:
    reader = asyncio.StreamReader()
    reader.feed_data(data)
    reader.feed_eof()
    await Link(Mock())._read_loop(reader, Mock(spec=["write", "close"]))
    return True


class CannedLink:
    """Answers every request with the same reply."""

    def __init__(self, reply: bytes) -> None:
        self._reply = reply

    async def request(self, subject: str, body: bytes, *, timeout_s: float) -> bytes:
        return self._reply

    async def gather(self, subject: str, body: bytes, on_reply: Any, *, timeout_s: float) -> None:
        on_reply(self._reply)


async def parse_replies(reply: bytes) -> list[ServerReply]:
    """Pass a reply to a direct request and to a broadcast."""
    client = ServerQueryClient(CannedLink(reply), IDENTITY)
    return await client.query("VARZ") + await client.query("ACCSTATZ")


def render_replies(replies: list[ServerReply]) -> None:
    for reply in replies:
        indent_json(reply.raw_json)
        assert not reply.error or 400 <= reply.code < 600, "the code becomes the HTTP status"


def parse_time(data: bytes) -> float:
    text = data.decode()
    return parse_timestamp_s(text) if "T" in text else parse_uptime_s(text) if "d" in text else parse_rtt_s(text)


def build_parsers(stack: ExitStack) -> Iterator[Parser[Any]]:
    loop = asyncio.new_event_loop()
    stack.callback(loop.close)
    yield Parser(
        name="system_options",
        seeds=list(map(encode, OPTIONS)),
        parse=parse_options,
        errors=(OptionsError,),
        use=use_options,
    )
    replies = list(map(encode, REPLIES))
    subject = f"$SYS.SERVER.{IDENTITY.server_id}.STATSZ".encode()
    yield Parser(name="server_heartbeat", seeds=replies, parse=partial(parse_sender, subject), use=msgspec.json.encode)
    yield Parser(name="monitoring_query", seeds=QUERIES, parse=parse_query, errors=(QueryError,), use=encode)
    yield Parser(
        name="monitoring_reply",
        seeds=replies,
        parse=lambda data: loop.run_until_complete(parse_replies(data)),
        use=render_replies,
    )
    yield Parser(
        name="monitoring_time",
        seeds=[b"2026-01-02T03:04:05.678Z", b"1y2d3h4m5s", b"1.5ms"],
        parse=parse_time,
        errors=(ValueError,),
    )
    protocol = partial(Parser, seeds=[DELIVERIES], mutate=mutate_bytes)
    yield protocol(name="resolver_protocol", parse=parse_as_resolver, errors=(ValueError,))
    yield protocol(
        name="monitor_protocol", parse=lambda data: loop.run_until_complete(parse_as_monitor(data)), gate_cases=200
    )
    yield from _mqtt_parsers(stack)
    yield Parser(name="trace_headers", seeds=[DEAD_LETTER], parse=parse_headers, use=msgspec.json.encode)
    stored = partial(StoredMessage, subject="a", seq=1, time=datetime.fromtimestamp(0, UTC))
    yield Parser(name="dead_letter", seeds=[DEAD_LETTER], parse=lambda data: parse_letter(stored(hdrs=data)), use=str)


def _mqtt_parsers(stack: ExitStack) -> Iterator[Parser[Any]]:
    engine = ForwardingEngine(engine_limits(Options(), memory_bytes=1 << 30), seed=1, io_threads=0)
    stack.callback(engine.stop)
    mqtt = MqttEngine(engine)

    def resume(record: SubscriptionList) -> None:
        start = SessionStart(
            id=record.id,
            is_present=True,
            record_subject="",
            record_headers=b"",
            record=b"",
            subscriptions=record.entries,
        )
        mqtt.start_session(1, start)
        mqtt.apply_change(1, [replace(entry, number=record.last_number + 1) for entry in record.entries])

    def expire(state: State) -> None:
        float(state.due_ms or 0)
        resume(SubscriptionList(format=1, id=state.id))
        progress = WillProgress(is_published=False, is_stored=False, accounts=[], is_at_hub=False)
        mqtt.publish_will(1, account=0, will_id=state.will_id, will=state.will, progress=progress, wait_ns=0)

    record = partial(Parser, errors=(StoreError,))
    yield record(name="mqtt_state", seeds=[encode(MQTT_STATE)], parse=partial(decode_record, kind=State), use=expire)
    yield record(
        name="mqtt_subscriptions",
        seeds=[encode({"format": 1, "id": 1, "last_number": 1, "entries": [MQTT_SUBSCRIPTION]})],
        parse=partial(decode_record, kind=SubscriptionList),
        use=resume,
    )
