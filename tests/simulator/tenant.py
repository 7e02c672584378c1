"""A second account that uses the rest of the API at random.

No check looks at its responses. Its requests must cause no error in a role and no difference between replicas, and
must not disturb the first account. A check purges the account, which must leave nothing behind.
"""

from __future__ import annotations

import random
from contextlib import suppress
from typing import Any, NamedTuple

import trio

from tests.faults.history.clients import CONNECTION_ERRORS
from tests.kit.eventually import pace
from tests.kit.jetstream import JetStreamClient, header_block
from tests.kit.raw_client import Message
from tests.simulator.cluster import TENANT_USER, Cluster, encode_body
from tests.simulator.marks import action
from tests.simulator.nodes import Node
from tests.simulator.streams import build_tier_metadata

SECOND = 10**9
WAIT_S = 0.05
"""How long the client waits for a response before it sends the next request."""
_PAUSES_S = (0, 0, 0, 0, 0, 0.05, 0.5)
LARGE_BYTES = 900_000
_STREAM_FEATURES: list[dict[str, Any]] = [
    {"retention": "workqueue"},
    {"retention": "interest"},
    *[{"storage": "memory"}] * 4,
    {"compression": "s2"},
    {"max_msgs": 5},
    {"max_bytes": 3 << 20},
    {"max_age": SECOND, "duplicate_window": SECOND},
    {"max_msgs_per_subject": 2},
    {"max_msgs": 20, "discard": "new"},
    {"allow_msg_counter": True},
    {"allow_msg_schedules": True},
    {"subject_delete_marker_ttl": SECOND},
    {"republish": {"src": ">", "dest": "republished.>"}},
    {"metadata": {"natsfleet.sync_interval": "100ms"}},
    {"metadata": {"natsfleet.reads": "local"}},
    {"sources": [{"name": "A"}]},
    {"mirror": {"name": "A"}, "mirror_direct": True, "subjects": None, "allow_atomic": False, "allow_batched": False},
]
_CONSUMER_FEATURES: list[dict[str, Any]] = [
    {"ack_policy": "all"},
    {"deliver_policy": "last"},
    {"deliver_subject": "pushed", "flow_control": True, "idle_heartbeat": SECOND},
    {"deliver_subject": "pushed", "deliver_group": "workers"},
    {"durable_name": None, "inactive_threshold": SECOND},
    {"durable_name": None, "mem_storage": True, "num_replicas": 1, "ack_policy": "none", "deliver_subject": "pushed"},
    {"max_deliver": 2, "backoff": [SECOND // 10]},
    *[{"max_deliver": 1, "metadata": {"natsfleet.dead_letter.stream": "B"}}] * 2,
    {"max_ack_pending": 2},
    {"priority_policy": "pinned_client", "priority_groups": ["g"], "priority_timeout": SECOND},
    {"metadata": {"natsfleet.order.key": "tokens:2"}},
]


class _Request(NamedTuple):
    subject: str
    body: object = b""
    headers: tuple[str, ...] = ()


class Tenant:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.is_used = False

    @action
    async def use_api(self, via: Node, variant: int, count: int) -> None:
        """Create two streams and a consumer, and send so many further requests. `variant` is their seed."""
        self.is_used, rng = True, random.Random(variant)
        creations = [_draw_stream(rng, name) for name in "AB"]
        requests = [*creations, _draw_consumer(rng, "A", "C1")]
        for _ in range(count):
            if rng.random() < 0.06:
                requests.append(_draw_update(rng, rng.choice(creations).body))
            requests += rng.choice((_draw_publishes, _draw_publishes, _draw_call, _draw_consumer_call))(rng)
        with suppress(*CONNECTION_ERRORS):
            async with self._cluster.client(via.name, TENANT_USER) as js:
                await js.client.subscribe("pushed", sid="pushed", queue=rng.choice(("", "workers")))
                for request in requests:
                    await self._send(js, request, rng)
                    await pace(rng.choice(_PAUSES_S), why="the timers of streams and consumers expire")

    def _add_tier(self, request: _Request) -> object:
        """Return the request's body. With the setting `tiers`, each stream that can have a tier gets one."""
        config = request.body
        tier = build_tier_metadata(self._cluster.settings)
        if not tier or not request.subject.startswith(("$JS.API.STREAM.CREATE.", "$JS.API.STREAM.UPDATE.")):
            return config
        if config.get("storage") == "memory" or config.get("allow_msg_counter"):
            return config
        return config | {"metadata": config.get("metadata", {}) | tier}

    async def _send(self, js: JetStreamClient, request: _Request, rng: random.Random) -> None:
        body = encode_body(self._add_tier(request))
        reply = await js.send(request.subject, body, headers=header_block(*request.headers) if request.headers else b"")
        outcome = "no answer"
        with trio.move_on_after(WAIT_S):
            while (message := await js.client.expect_message()).subject != reply:
                await _acknowledge(js, message, rng)
            outcome = _describe(message)
        shown = body.decode() if len(body) < 500 else f"({len(body)} bytes)"
        self._cluster.log.write("tenant", " ".join([request.subject, *request.headers, f"{shown}: {outcome}"]))


async def _acknowledge(js: JetStreamClient, message: Message, rng: random.Random) -> None:
    if message.reply and (ack := rng.choice((b"+ACK", b"+ACK", b"+ACK", b"-NAK", b"+WPI", b"+TERM", b"+NXT", None))):
        await js.send(message.reply, ack)


def _describe(message: Message) -> str:
    if message.payload.startswith(b"{") and "error" in (response := message.json()):
        return response["error"]["description"]
    return message.header.decode().partition("\r")[0].removeprefix("NATS/1.0").strip() or "ok"


def _draw_stream(rng: random.Random, name: str) -> _Request:
    config = {"name": name, "subjects": [f"{name}.*"], "num_replicas": rng.choice((1, 3, 3))}
    config |= dict.fromkeys(
        ("allow_direct", "allow_atomic", "allow_batched", "allow_msg_ttl", "allow_rollup_hdrs"), True
    )
    choices = [each for each in _STREAM_FEATURES if name != "A" or not each.keys() & {"mirror", "sources"}]
    for feature in rng.sample(choices, rng.randrange(3)):
        config |= feature
    return _Request(f"$JS.API.STREAM.CREATE.{name}", config)


def _draw_update(rng: random.Random, config: dict[str, Any]) -> _Request:
    scaled = {"num_replicas": 4 - config["num_replicas"]}
    change = rng.choice((scaled, scaled, scaled, {"max_msgs": 3}, {"compression": "s2"}, {"sealed": True}))
    return _Request(f"$JS.API.STREAM.UPDATE.{config['name']}", config | change)


def _draw_consumer(rng: random.Random, stream: str, name: str) -> _Request:
    config = {"name": name, "durable_name": name, "ack_policy": "explicit", "ack_wait": SECOND // 2}
    for feature in rng.sample(_CONSUMER_FEATURES, rng.choice((0, 1, 1))):
        config |= feature
    return _Request(f"$JS.API.CONSUMER.CREATE.{stream}.{name}", {"stream_name": stream, "config": config})


def _draw_publishes(rng: random.Random) -> list[_Request]:
    subject, batch = f"{rng.choice('AAB')}.{rng.randrange(3)}", f"Nats-Batch-Id: {rng.randrange(10**6)}"
    match rng.randrange(12):
        case 0:
            return [_Request(subject, rng.randbytes(LARGE_BYTES // 2).hex().encode())] * rng.choice((1, 3, 10))
        case 1:
            first = _Request(subject, b"1", (batch, "Nats-Batch-Sequence: 1"))
            return [first, _Request(subject, b"2", (batch, "Nats-Batch-Sequence: 2", "Nats-Batch-Commit: 1"))]
    headers = [
        *[()] * 4,
        (f"Nats-Msg-Id: {rng.randrange(5)}",),
        ("Nats-TTL: 1s",),
        ("Nats-Trace-Dest: pushed",),
        ("Nats-Rollup: sub",),
        ("Nats-Incr: +1",),
        (f"Nats-Expected-Last-Sequence: {rng.randrange(5)}",),
        ("Nats-Schedule: @every 1s", f"Nats-Schedule-Target: {subject[0]}.target"),
    ]
    return [_Request(subject, b"", rng.choice(headers))]


def _draw_call(rng: random.Random) -> list[_Request]:
    stream, seq = rng.choice("AAB"), rng.randint(1, 5)
    calls = [
        ("INFO", b""),
        ("STREAM.NAMES", b""),
        ("STREAM.LIST", b""),
        (f"STREAM.INFO.{stream}", b""),
        (f"STREAM.INFO.{stream}", {"subjects_filter": ">", "deleted_details": True}),
        (f"STREAM.PURGE.{stream}", rng.choice((b"", {"keep": 2}, {"seq": seq}, {"filter": f"{stream}.0"}))),
        (f"STREAM.MSG.GET.{stream}", rng.choice(({"seq": seq}, {"last_by_subj": f"{stream}.0"}))),
        (f"STREAM.MSG.DELETE.{stream}", {"seq": seq, "no_erase": seq % 2 == 0}),
        (f"DIRECT.GET.{stream}", rng.choice(({"seq": seq}, {"seq": 1, "batch": 20}, {"multi_last": [f"{stream}.*"]}))),
        (f"DIRECT.GET.{stream}.{stream}.1", b""),
        (f"STREAM.LEADER.STEPDOWN.{stream}", b""),
        (f"STREAM.SNAPSHOT.{stream}", {"deliver_subject": "pushed", "jsck": True}),
    ]
    requests = [[_Request(f"$JS.API.{call}", body)] for call, body in calls]
    recreation = [_Request(f"$JS.API.STREAM.DELETE.{stream}"), _draw_stream(rng, stream)]
    return rng.choice([*requests, recreation])


def _draw_consumer_call(rng: random.Random) -> list[_Request]:
    stream, name = rng.choice("AAAB"), rng.choice(("C1", "C1", "C2"))
    pull = {"batch": 5} | rng.choice(({"no_wait": True}, {"expires": SECOND}, {"expires": SECOND, "group": "g"}))
    calls = [
        *[(f"MSG.NEXT.{stream}.{name}", pull)] * 5,
        (f"INFO.{stream}.{name}", b""),
        (f"NAMES.{stream}", b""),
        (f"LIST.{stream}", b""),
        (f"DELETE.{stream}.{name}", b""),
        (f"PAUSE.{stream}.{name}", rng.choice((b"", {"pause_until": "2030-01-01T00:00:05Z"}))),
        (f"UNPIN.{stream}.{name}", {"group": "g"}),
        (f"RESET.{stream}.{name}", {"seq": 1}),
        (f"LEADER.STEPDOWN.{stream}.{name}", b""),
    ]
    requests = [_Request(f"$JS.API.CONSUMER.{call}", body) for call, body in calls]
    return [rng.choice([*requests, *[_draw_consumer(rng, stream, name)] * 3])]
