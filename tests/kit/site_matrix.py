"""Generates what the site `shop` sends to its hub in the test of its rights, from the API's tables and its permissions."""

from __future__ import annotations

import json
import random
from collections.abc import Iterable, Iterator, Sequence
from itertools import product
from typing import Any, NamedTuple

from natsfleet.jetstream_node.api.serving.endpoint_table import ENDPOINTS
from natsfleet.shared.wire import edge
from natsfleet.shared.wire.base62 import short_hash
from tests.kit.jetstream import header_block, rows

SITE, NEIGHBOUR = "shop", "north"
MARK = "sent-by-the-site"
ACCOUNT_HASH = short_hash("$G")
UP, DOWN = edge.format_upward_prefix(SITE), edge.format_downward_prefix(SITE)

CONSUMERS = (
    ("ORDERS", "billing"),
    ("WORK", "worker"),
    # The short ack subjects of these two streams start like the long ones of the site's domain and of the hub's.
    (SITE, "audit"),
    ("hub", "archive"),
)
"""The hub's streams and their consumers, each of which has a pending ack."""
OTHER_OBJECTS = (
    ("KV_settings", edge.format_mirror_consumer(NEIGHBOUR)),
    ("KV_vault", "new"),
    (f"EVENTS_{NEIGHBOUR}", "new"),
    ("EVENTS", "local"),
    (edge.RECORDS_STREAM, "new"),
)
OBJECTS = (*CONSUMERS, *OTHER_OBJECTS)
TARGETS = (
    "private.plain",
    "jobs.run",
    "_INBOX.private.1",
    *(f"{stream}.new" for stream, _ in CONSUMERS),
    f"sites.{NEIGHBOUR}.command",
    f"sites.{NEIGHBOUR}.report",
    f"events.{NEIGHBOUR}.door",
    "$KV.vault.key",
    "$OBJ.files.M.name",
    "$MQTT.msgs.private.plain",
    "$MQTT.rmsgs.private.plain",
)
"""Subjects that the hub and the neighbour use, and to which the site has no right."""
RESERVED = (
    "$KV.settings.colour",
    "$JS.hub.API.$KV.settings.colour",
    "$JS.hub.API.$OBJ.files.M.name",
    *(f"{edge.RECORDS_PREFIX}{name}" for name in (SITE, NEIGHBOUR, "new")),
    f"{edge.INBOX_PREFIX}a.1",
    *(f"$SYS.REQ.{call}" for call in ("SERVER.PING", "ACCOUNT.PING.CONNZ", "USER.INFO", "SERVER.PING.EDGE")),
    "$JS.EVENT.ADVISORY.API",
    "$JS.SNAPSHOT.ACK.ORDERS.a.1.1",
    "$JS.SNAPSHOT.RESTORE.ORDERS.a",
    "$NF.HELLO",
    "$LDS.a",
    "_R_.a.b",
    "_GR_.aaaaaa.bbbbbb.private.plain",
    "$GR.aaaa.private.plain",
)
API_PREFIXES = ("$JS.API", "$JS.hub.API", edge.MIRROR_API, f"$JS.{NEIGHBOUR}.API")
QUEUES = ("", "workers", "$NF.THROTTLE", "$NF.CLAIM.FOR.1", "$NF.CLAIM.1.99.1.R")
ACKS = ("+ACK", "-NAK", f"+TERM {MARK}", "+NXT", "-REQUEUE", "-WITHHELD")
OWN_ACK = f"$JS.ACK.{SITE}.{ACCOUNT_HASH}.EVENTS.source"
SERVICE, REPORT = f"sites.{SITE}.service", f"sites.{SITE}.report"
"""Granted subjects. A service at the hub answers on the first, and a stream that all sites share stores the second."""


class Case(NamedTuple):
    """One message from the site."""

    subject: str
    payload: str = MARK
    reply: str = ""
    queue: str = ""
    fields: tuple[str, ...] = ()

    def encode(self) -> bytes:
        headers = header_block(*self.fields, f"Mark: {MARK}") if self.fields else b""
        body = headers + self.payload.encode()
        route = ("+" if self.reply else "|", self.reply, self.queue) if self.queue else (self.reply,)
        words = ("HMSG" if headers else "LMSG", self.subject, *route, len(headers) or "", str(len(body)))
        return " ".join(str(word) for word in words if word).encode() + b"\r\n" + body + b"\r\n"


def fill(pattern: str, names: Sequence[str]) -> str:
    """Replace each `*` with the next name, and `>` with the remaining ones."""
    rest = iter(names)
    tokens = (
        next(rest, "1") if token == "*" else ".".join(rest) or "1" if token == ">" else token
        for token in pattern.split(".")
    )
    return ".".join(tokens)


def list_feedback_subjects() -> Iterator[str]:
    """Yield both forms of the ack, hold and flow control subjects of the hub's and the neighbour's consumers."""
    for (stream, consumer), domain in product(OBJECTS, ("", "hub", NEIGHBOUR)):
        name = f"{domain}.{ACCOUNT_HASH}.{stream}.{consumer}" if domain else f"{stream}.{consumer}"
        yield from (f"$JS.ACK.{name}.1.1.1.1.0", f"$JS.ACK.{name}.HOLD", f"$JS.FC.{name}.1")


def list_foreign_subjects() -> list[str]:
    spaces = product((NEIGHBOUR, "*"), ("up", "down", "reply", "hub"))
    return [*TARGETS, *RESERVED, *(f"$EDGE.{name}.{space}.private.plain" for name, space in spaces)]


def list_replies() -> list[str]:
    """Return reply subjects on which a response would store, delete or acknowledge something."""
    calls = (f"{prefix}.STREAM.{verb}.ORDERS" for prefix in API_PREFIXES[:2] for verb in ("PURGE", "DELETE"))
    acks = [f"$JS.ACK.{stream}.{consumer}.1.1.1.1.0" for stream, consumer in CONSUMERS]
    # These have the site's domain, and also match the subscriptions of the hub's stream with the site's name.
    lookalikes = (
        f"$JS.ACK.{SITE}.audit.{rest}" for rest in ("1.1.1.1.0.1.1", f"{SITE}.audit.1.1.1.1.0", "a.audit.HOLD")
    )
    return [
        "",
        "_INBOX.site",
        *TARGETS,
        f"{edge.RECORDS_PREFIX}{NEIGHBOUR}",
        f"$EDGE.{NEIGHBOUR}.down.a",
        f"$JS.{NEIGHBOUR}.API.STREAM.PURGE.EVENTS",
        *calls,
        *acks,
        f"{acks[0]}@ORDERS.new",
        f"$JS.ACK.hub.{ACCOUNT_HASH}.WORK.worker.1.1.1.1.0",
        "$JS.FC.ORDERS.billing.1",
        f"$JS.FC.{SITE}.audit.1.1.1",
        *lookalikes,
        *(f"{OWN_ACK}.1.1.1.1.0@{target}" for target in TARGETS),
    ]


def list_headers() -> list[tuple[str, ...]]:
    """Return the headers with which a server publishes, removes messages, or takes the sender for another."""
    report, schedule = f"sites.{NEIGHBOUR}.report", "Nats-Schedule: @at 2020-01-01T00:00:00Z"
    publishing = ("Nats-Trace-Dest", "nats-trace-dest", "Nats-Consumer-Stalled", "Nmqtt-Response")
    return [
        (),
        *((f"{name}: {target}",) for name in publishing for target in ("private.plain", "ORDERS.new")),
        ("Nats-Trace-Dest: private.plain", "Nats-Trace-Only: true"),
        ("A: b\nNats-Trace-Dest: private.plain",),
        ("Nats-Consumer-Stalled: $JS.ACK.WORK.worker.1.1.1.1.0",),
        (f"Nats-Consumer-Stalled: $JS.ACK.{SITE}.audit.{SITE}.audit.1.1.1.1.0",),
        ("Nats-Rollup: all",),
        ("Nats-Rollup: sub", f"Nats-Subject: {report}"),
        (schedule, f"Nats-Schedule-Target: {report}"),
        (schedule, f"Nats-Schedule-Target: sites.{SITE}.copy", f"Nats-Schedule-Source: {report}"),
        ("Nats-Schedule-Next: purge", f"Nats-Scheduler: {report}"),
        ("Nats-Expected-Last-Subject-Sequence: 0", f"Nats-Expected-Last-Subject-Sequence-Subject: {report}"),
        ('Nats-Request-Info: {"acc":"SYS"}', "Natsfleet-Requester: SYS"),
        (f"Nats-Stream-Source: EVENTS_{NEIGHBOUR} 99 > >",),
    ]


def list_api_requests(rng: random.Random) -> Iterator[tuple[str, str]]:
    """Yield each request's subject after the API prefix, and a valid body, for a consumer and for another object."""
    direct = ("CONSUMER.MSG.NEXT.*.*", "DIRECT.GET.*", "DIRECT.GET.>")
    for pattern, objects in product((*(each.pattern for each in ENDPOINTS), *direct), (CONSUMERS, OTHER_OBJECTS)):
        stream, consumer = rng.choice(objects)
        config = {"durable_name": consumer, "deliver_subject": f"{DOWN}.api", "ack_policy": "explicit"}
        bodies: dict[str, dict[str, Any]] = {
            "STREAM.CREATE": {"name": stream},
            "STREAM.UPDATE": {"name": stream, "max_msgs": 1},
            "STREAM.MSG": {"seq": 1},
            "STREAM.SNAPSHOT": {"deliver_subject": f"{DOWN}.api"},
            "CONSUMER.CREATE": {"stream_name": stream, "config": config},
            "CONSUMER.DURABLE": {"stream_name": stream, "config": config},
            "CONSUMER.PAUSE": {"pause_until": "2100-01-01T00:00:00Z"},
            "DIRECT.GET": {"seq": 1},
        }
        body = bodies.get(".".join(pattern.split(".")[:2]))
        names = ("$G", stream) if pattern.startswith("ACCOUNT.") else (stream, consumer)
        yield fill(pattern, names), json.dumps(body) if body else ""


def cross(subjects: Iterable[str], rng: random.Random) -> Iterator[Case]:
    """Send each subject with every reply subject, every header and every queue list. `rng` chooses the other two."""
    axes: dict[str, Sequence[Any]] = {"reply": list_replies(), "fields": list_headers(), "queue": QUEUES}
    for subject, (name, values) in product(subjects, axes.items()):
        for value in values:
            # Half of the choices are empty, so that one refused part does not hide the effect of another.
            others = {axis: rng.choice((each[0], rng.choice(each))) for axis, each in axes.items()}
            yield Case(subject, **others | {name: value})


def cross_fully(subject: str, rng: random.Random) -> Iterator[Case]:
    """Send a subject on which the hub listens with every pair of a reply subject and headers."""
    for reply, fields in product(list_replies(), list_headers()):
        yield Case(subject, MARK, reply, rng.choice(("", rng.choice(QUEUES))), fields)


def list_granted_cases(allowed: Iterable[str], rng: random.Random) -> list[Case]:
    """Fill the wildcards of the announced permissions with the names of others."""
    names = [*OBJECTS, *((consumer,) for _, consumer in CONSUMERS), (ACCOUNT_HASH,), ("*",), (">",), (TARGETS[0],)]
    subjects = dict.fromkeys(fill(pattern, each) for pattern, each in product(allowed, names))
    feedback = [subject for subject in subjects if subject.startswith("$JS.ACK.")]
    return [*(Case(*each, "_INBOX.site") for each in product(feedback, ACKS)), *cross(subjects, rng)]


def list_foreign_cases(rng: random.Random) -> list[Case]:
    """Most of these cost the site its connection, so each subject is sent with few combinations."""
    feedback, replies, headers = list(list_feedback_subjects()), list_replies(), list_headers()
    cases = [Case(*each, rng.choice(("", "_INBOX.site"))) for each in product(feedback, ACKS)]
    for subject in list_foreign_subjects():
        cases += [Case(subject), Case(subject, MARK, rng.choice(replies), rng.choice(QUEUES), rng.choice(headers))]
    cases += [Case(f"$EDGE.{SITE}.{space}.{to}") for space in ("hub", "reply", "down") for to in TARGETS]
    cases += [Case(f"$EDGE.{SITE}.hub.{subject}", "+ACK") for subject in feedback]
    requests = [(prefix, *each) for prefix in API_PREFIXES for each in list_api_requests(rng)]
    known = {row.subject: row.body.decode() for row in rows("requests") if row.subject.startswith("$JS.API.")}
    requests += [(rng.choice(API_PREFIXES), call.removeprefix("$JS.API."), body) for call, body in known.items()]
    for prefix, call, body in requests:
        cases.append(Case(f"{prefix}.{call}", body, "_INBOX.site", fields=rng.choice(((), ("A: b",)))))
    return cases


def list_subscriptions(allowed: Iterable[str]) -> list[bytes]:
    """Return a plain and a queue subscription to each subject, and to each filter that replaces a part of it."""
    filters = dict.fromkeys(allowed)
    calls = (f"{prefix}.STREAM.MSG.GET.EVENTS" for prefix in API_PREFIXES)
    for subject in (*list_foreign_subjects(), *list_feedback_subjects(), *calls):
        tokens = subject.split(".")
        filters[subject] = None
        for at in range(len(tokens)):
            filters[".".join((*tokens[:at], ">"))] = filters[".".join((*tokens[:at], "*", *tokens[at + 1 :]))] = None
    return [f"LS+ {each}{queue and f' {queue} 1000'}\r\n".encode() for each, queue in product(filters, QUEUES[:3])]


def list_mirror_requests() -> Iterator[Case]:
    """Vary the stream, the consumer, the deliver subject and the other fields of a mirror's request, one at a time."""
    other = edge.format_mirror_consumer(NEIGHBOUR)

    def build(stream: str = "KV_settings", *, call: str = "KV_settings", **config: Any) -> Case:
        body = {"stream_name": stream, "config": {"deliver_subject": f"{DOWN}.mirror", "description": MARK} | config}
        return Case(f"{edge.MIRROR_API}.CONSUMER.CREATE.{call}", json.dumps(body))

    for stream, consumer in OBJECTS:
        yield build(stream, call=f"{stream}.{consumer}", name=consumer)
        yield build(stream)
        yield build(call=f"{stream}.{consumer}")
        # Two parsers could disagree about a repeated key.
        for key in ("stream_name", "Stream_Name"):
            yield build()._replace(payload=f'{build().payload[:-1]}, "{key}": "{stream}"}}')
    yield from (build(name) for name in ("", "*", ">", "kv_settings", f"KV_settings.{other}", "KV_settings ORDERS"))
    near = (DOWN, f"{DOWN}x.a", f"{DOWN}.>", f"{DOWN}..a", f"{UP}.a", f"$EDGE.{NEIGHBOUR}.down.a", "")
    joined = (f"{DOWN}.a{separator}ORDERS.new" for separator in (" ", "\t", "\r\n", "@"))
    yield from (build(deliver_subject=subject) for subject in (*TARGETS, *near, *joined))
    for name, value in {
        "name": other,
        "durable_name": other,
        "deliver_group": "workers",
        "ack_policy": "explicit",
        "direct": False,
        "sourcing": True,
        "inactive_threshold": 0,
        "num_replicas": 3,
        "filter_subject": "$KV.vault.>",
        "filter_subjects": [">"],
        "opt_start_seq": -1,
        "idle_heartbeat": 1,
        "deliver_policy": "last_per_subject",
        "Deliver_Subject": "ORDERS.new",
        "metadata": {"_nats.mirror.domain": NEIGHBOUR},
    }.items():
        yield build(**{name: value})
