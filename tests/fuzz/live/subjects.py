"""Inputs that are well-framed messages. Each function sends one batch and returns it."""

from __future__ import annotations

import json
import select
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from dataclasses import replace
from random import Random
from typing import Final

import msgspec

from natsfleet.shared.engine.native import S2Session
from tests.fuzz.live import claims, mqtt_packets, samples
from tests.fuzz.live.connection import Connection, Message, dial
from tests.fuzz.live.samples import Sample
from tests.fuzz.live.session import RETRY_S, AccountName, Sender, Session, topic
from tests.fuzz.live.setups import Port, key
from tests.fuzz.live.variations import INTEGERS, NAMES, graft, odd_text, vary, vary_subject, vary_token
from tests.fuzz.live.vocabulary import monitor_paths, request_options
from tests.fuzz.mutations import STRINGS, mutate_binary, mutate_bytes, mutate_json

BATCH: Final = 50
SMALL_BATCH: Final = 10
"""For inputs that each make the server write to its disk or recompile an account."""
QUIET_S: Final = 0.03
ANSWERING_S: Final = 0.3
"""The longest time for which the requests that one step has caused are answered."""


def _mutated(sample: Sample, random: Random, others: Sequence[Sample], inbox: bytes) -> Message:
    message = sample.message
    if not message.reply and random.random() < 0.95:
        message = replace(message, reply=inbox + b".r")
    if sample.schema is not None and random.random() < 0.5:
        return replace(message, payload=graft(message.payload, sample.schema, random, at=sample.at))
    return vary(message, random, [random.choice(others).message.payload])


def _send(session: Session, sender: Sender, random: Random, chosen: Sequence[Sample]) -> list[Message]:
    inbox = session.connection(sender).inbox
    return session.publish(sender, [_mutated(sample, random, chosen, inbox) for sample in chosen])


def api_requests(session: Session, random: Random) -> list[Message]:
    pool = random.choice((samples.specified_requests(), *[list(samples.api_requests())] * 2))
    return _send(session, "APP", random, random.choices(pool, k=BATCH))


def stream_messages(session: Session, random: Random) -> list[Message]:
    return _send(session, "APP", random, random.choices(list(samples.stream_messages()), k=BATCH))


def acks(session: Session, random: Random) -> list[Message]:
    session.connection("APP").start_request(b"$JS.API.CONSUMER.MSG.NEXT.S.C", b'{"batch":5,"no_wait":true}')
    subjects = [*session.deliveries, b"$JS.ACK.S.C.1.1.1.1.0", b"$JS.FC.S.P.abcd", b"$JS.SNAPSHOT.ACK.S.token.1024.1"]
    chosen = [Sample(Message(random.choice(subjects), random.choice(samples.ACKS))) for _ in range(BATCH)]
    return _send(session, "APP", random, chosen)


def routed_messages(session: Session, random: Random) -> list[Message]:
    """A server trusts headers and reply subjects from a route that it refuses from a client."""
    return _send(session, "APP route", random, random.choices(session.samples["APP"], k=BATCH))


def mqtt_records(session: Session, random: Random) -> list[Message]:
    """Store damaged records and messages, and log in to the session that they belong to."""
    stored = (b"$MQTT.sessions.", b"$MQTT.msgs.", b"$MQTT.rmsgs.")
    pool = [sample for sample in session.samples["APP"] if sample.message.subject.startswith(stored)]
    sent = _send(session, "APP", random, random.choices(pool, k=SMALL_BATCH))
    with dial(Port.MQTT) as sock:
        version = random.choice((4, 5))
        connect = mqtt_packets.connect(session.setup.login("APP"), version=version, client_id="valid")
        sock.sendall(connect + b"".join(mqtt_packets.operations(version)[:5]))
        session.settle()
        session.settle()
    return sent


def account_subscriptions(session: Session, random: Random) -> list[Message]:
    return _cover(session, "APP", "APP", random, session.subscriptions["APP"])


def system_subscriptions(session: Session, random: Random) -> list[Message]:
    subjects = [subject for subject in session.subscriptions["SYS"] if not subject.startswith(b"$NF.")]
    return _cover(session, "SYS", "SYS", random, subjects)


def cluster_subscriptions(session: Session, random: Random) -> list[Message]:
    subjects = [subject for subject in session.subscriptions["SYS"] if subject.startswith(b"$NF.")]
    weights = {b"RPC": 30, b"HELLO": 8, b"USAGE": 4}
    weighted = [each for each in subjects if b".NODE." not in each for _ in range(weights.get(each.split(b".")[-1], 1))]
    return _cover(session, "SYS", "SYS route", random, weighted)


def node_subscriptions(session: Session, random: Random) -> list[Message]:
    subjects = [subject for subject in session.subscriptions["SYS"] if subject.startswith(b"$NF.NODE.")]
    return _cover(session, "SYS", "role", random, subjects)


def _cover(
    session: Session, account: AccountName, sender: Sender, random: Random, subscriptions: Sequence[bytes]
) -> list[Message]:
    """Send one message to each subscription, or more if there are few."""
    pool, by_topic = session.samples[account], dict[tuple[bytes, ...], list[Sample]]()
    for sample in pool:
        by_topic.setdefault(topic(sample.message.subject)[:3], []).append(sample)
    chosen = []
    for subscription in list(subscriptions) * max(BATCH // len(subscriptions), 1):
        related = by_topic.get(topic(subscription)[:3], ()) if len(topic(subscription)) >= 3 else pool
        chosen.append(
            _sample_for(subscription, related, session, random) or _improvise(subscription, pool, session, random)
        )
    random.shuffle(chosen)
    return _send(session, sender, random, chosen)


def _matches(subscription: bytes, subject: bytes) -> bool:
    wanted, tokens = subscription.split(b"."), subject.split(b".")
    if wanted[-1] == b">":
        wanted[-1:] = [b"*"] * max(len(tokens) - len(wanted) + 1, 1)
    return len(wanted) == len(tokens) and all(want in (b"*", token) for want, token in zip(wanted, tokens, strict=True))


def _sample_for(subscription: bytes, related: Sequence[Sample], session: Session, random: Random) -> Sample | None:
    if subscription.startswith(b"$SYS.REQ.") and random.random() < 0.6:
        return None
    if matching := [sample for sample in related if _matches(subscription, sample.message.subject)]:
        return random.choice(matching)
    kind = [token for token in topic(subscription) if token != b"X"]
    if similar := [
        each for each in related if [token for token in topic(each.message.subject) if token != b"X"] == kind
    ]:
        sample = random.choice(similar)
        return replace(sample, message=replace(sample.message, subject=_fill(subscription, session, random)))
    return None


def _improvise(subscription: bytes, pool: Sequence[Sample], session: Session, random: Random) -> Sample:
    """Without an example, send request options or a message that is meant for another subject."""
    subject = _fill(subscription, session, random)
    if not subscription.startswith(b"$SYS.REQ."):
        sample = random.choice(pool)
        return replace(sample, message=replace(sample.message, subject=subject))
    texts = (*NAMES, *STRINGS, *[session.setup.account("APP")] * 20)
    values = {"bool": (True,), "string": texts, "[]string": (["a"], [""]), "map": ({}, {"/": 1}, {"a": "b"})}
    # Filters that name another server would keep the request from reaching its handler.
    options = [
        each for each in request_options() if each[0] not in ("server_name", "cluster", "host", "tags", "domain")
    ]
    picked = random.sample(options, random.choice((2, 8, 20)))
    body = {name: random.choice(values.get(kind, INTEGERS)) for name, kind in picked}
    return Sample(Message(subject, json.dumps(body).encode()))


def _fill(subscription: bytes, session: Session, random: Random) -> bytes:
    is_account = b".ACCOUNT." in subscription
    names = [session.setup.account(name).encode() for name in ("APP", "SPARE")] if is_account else [b"S", b"C", b"1"]
    tokens = (random.choice(names) if token in (b"*", b">") else token for token in subscription.split(b"."))
    # Purging the fuzzed account would leave the next inputs without streams.
    return b".".join(tokens).replace(b"PURGE." + names[0], b"PURGE." + names[1]) if is_account else b".".join(tokens)


def responses_to_roles(session: Session, random: Random) -> list[Message]:
    """Make the roles send requests, and answer those with mutated responses.

    Only the fuzzer answers for a server that it has made up and for an external origin. Elsewhere it races the responder.
    """
    with ExitStack() as stack:
        taps = {name: stack.enter_context(session.connect(name)) for name in ("APP", "SYS")}
        for subject in (b"ext.API.>", b"$JS.API.>", b"$MQTT.>"):
            taps["APP"].subscribe(subject)
        taps["SYS"].subscribe(b"$SYS.REQ.>")
        if session.setup.is_clustered:
            taps["route"] = stack.enter_context(session.connect("SYS route"))
            taps["route"].subscribe(b"$NF.*.*.RPC")
        for tap in taps.values():
            tap.flush()
        sent: list[Message] = []
        for _ in _provoke_requests(session, random, stack):
            deadline = time.monotonic() + ANSWERING_S
            while time.monotonic() < deadline and (ready := select.select(taps.values(), [], [], QUIET_S)[0]):
                sent += [answer for tap in ready for answer in _answer(session, tap, random)]
        session.publish("APP", [Message(b"$JS.API.STREAM.DELETE.EXT", reply=b"deliver.ack")])
        return sent


def _provoke_requests(session: Session, random: Random, stack: ExitStack) -> Iterator[None]:
    """Yield after each step that makes a role send requests."""
    app = session.connection("APP")
    session.publish("SYS", [next(samples.system_messages(session.setup)).message])
    session.connection("SYS").start_request(b"$SYS.DEBUG.SUBSCRIBERS", b"s.a")
    origin = {"name": "S", "external": {"api": "ext.API", "deliver": "ext.deliver"}}
    config = {"name": "EXT", "storage": "memory", **random.choice(({"mirror": origin}, {"sources": [origin]}))}
    app.start_request(b"$JS.API.STREAM.CREATE.EXT", json.dumps(config).encode())
    for subject in (b"STREAM.LIST", b"INFO", b"STREAM.UPDATE.DEAD"):
        app.start_request(b"$JS.API." + subject, b'{"name":"DEAD","max_msgs":99}' if b"UPDATE" in subject else b"")
    yield
    for path in random.sample(monitor_paths(), 4):
        query = random.choice((b"", b"?server=*", b"?server=fake", b"?server=FAKE"))
        stack.enter_context(dial(Port.MONITOR)).sendall(b"GET %b%b HTTP/1.1\r\nHost: h\r\n\r\n" % (path, query))
    yield
    connect = mqtt_packets.connect(session.setup.login("APP"), version=4, client_id="raced")
    stack.enter_context(dial(Port.MQTT)).sendall(connect + mqtt_packets.operations(4)[0])
    yield


def _answer(session: Session, tap: Connection, random: Random) -> list[Message]:
    sent: list[Message] = []

    def send(messages: list[Message]) -> None:
        sent.extend(harmless := [message for message in messages if not session.exclusions.is_harmful(message)])
        tap.publish(harmless)

    anything = [messages[0] for messages in session.responses.values()]
    for request in tap.take_all()[:BATCH]:
        if not request.reply or request.reply.startswith((b"_INBOX.fuzz", b"$JS.ACK.", b"deliver.")):
            continue
        wanted = topic(request.subject.replace(b"ext.", b"$JS.").replace(b".FAKE", b""))
        similar = [each for kind, found in session.responses.items() if kind[:4] == wanted[:4] for each in found]
        response = random.choice(similar or anything)
        valid = Message(request.reply, response.payload.replace(session.server_id, b"FAKE"), response.headers)
        if request.subject.startswith(b"ext.API.CONSUMER.CREATE.") and random.random() < 0.5:
            tap.publish([valid])
            tap.read(QUIET_S)  # the source subscribes meanwhile
            send(_deliveries(request, random))
        else:
            send([vary(valid, random, [random.choice(anything).payload])])
    return sent


def _deliveries(request: Message, random: Random) -> list[Message]:
    """Return what an origin's consumer might deliver: messages, heartbeats and flow control."""
    try:
        deliver = json.loads(request.payload)["config"]["deliver_subject"].encode()
    except (ValueError, LookupError):
        return []
    valid = (
        Message(deliver, b"x", b"NATS/1.0\r\nNats-Stream-Source: S 1 > > s.a\r\n\r\n", b"ack.S.c.1.1.1.1.0"),
        Message(
            deliver, headers=b"NATS/1.0 100 Idle Heartbeat\r\nNats-Last-Consumer: 1\r\nNats-Last-Stream: 1\r\n\r\n"
        ),
        Message(deliver, headers=b"NATS/1.0 100 FlowControl Request\r\n\r\n", reply=b"$JS.FC.S.c.abcd"),
    )
    return [vary(message, random) for message in valid]


def restores(session: Session, random: Random) -> list[Message]:
    """Upload archives of which the consumers, the messages, the framing or the compression are damaged."""
    app, sent = session.connection("APP"), []
    for _ in range(SMALL_BATCH // 2):
        files = {name: json.dumps(content).encode() for name, content in samples.ARCHIVE_FILES.items()}
        layer, name = random.randrange(6), random.choice(("state.json", *["consumers/C"] * 3))
        files[name] = mutate_json(files[name], random) if layer < 3 else files[name]
        plain = samples.archive(files, mutate_binary(samples.ENTRIES, random) if layer == 3 else samples.ENTRIES)
        data = S2Session("s2_fast").compress(mutate_binary(plain, random) if layer == 4 else plain)
        request = {"config": {"name": "R", "subjects": ["r.*"]}, "state": samples.ARCHIVE_FILES["state.json"]}
        if subject := session.call("APP", b"$JS.API.STREAM.RESTORE.R", request).get("deliver_subject"):
            chunk = Message(subject.encode(), mutate_binary(data, random) if layer == 5 else data, reply=b"deliver.ack")
            sent += session.publish("APP", [chunk])
            app.request(chunk.subject, within_s=RETRY_S)
        session.call("APP", b"$JS.API.STREAM.DELETE.R")
    return sent


def imports(session: Session, random: Random) -> list[Message]:
    """Send migration batches that are damaged inside a valid fragment."""
    messages = []
    for _ in range(SMALL_BATCH):
        entries = random.choice((b"", mutate_binary(samples.ENTRIES, random)))
        state = {
            **samples.CONSUMER_STATE,
            "pending": {random.choice(INTEGERS[:14]): {"Sequence": 1}},
            "redelivered": {},
        }
        numbers = [number for number in INTEGERS if -(1 << 63) <= number < 1 << 64]
        batch = {"entries": entries, "remove": [random.sample(numbers, 2)], "consumers": {random.choice(NAMES): state}}
        data = msgspec.msgpack.encode(dict(random.sample(list(batch.items()), random.randint(1, 3))))
        data = mutate_binary(data, random) if random.random() < 0.3 else data
        fragment = msgspec.msgpack.encode({"offset": 0, "total": len(data), "data": data})
        messages.append(
            Message(b"$JS.API.STREAM.IMPORT.STAGED", fragment, reply=session.connection("APP").inbox + b".r")
        )
    return session.publish("APP", messages)


def account_claims(session: Session, random: Random) -> list[Message]:
    """Push, delete and look up a spare account with tokens that the operator has signed."""
    operator, spare, inbox = (
        key("operator", "O"),
        key("account", "SPARE").public.encode(),
        session.connection("SYS").inbox,
    )
    updates = (b"$SYS.REQ.CLAIMS.UPDATE", b"$SYS.REQ.ACCOUNT.%b.CLAIMS.UPDATE" % spare)
    messages = []
    for _ in range(SMALL_BATCH):
        token = vary_token(claims.spare_account_claims(issued_s=int(time.time())), operator, random).encode()
        messages.append(Message(random.choice(updates), token, reply=inbox + b".r"))
    deletion = vary_token(claims.deletion_claims(), operator, random).encode()
    lookup = vary_subject(b"$SYS.REQ.ACCOUNT.%b.CLAIMS.LOOKUP" % spare, random)
    sent = session.publish("SYS", [*messages, Message(lookup, odd_text(random), reply=inbox + b".r")])
    # An account's claims take effect when a user logs in.
    with dial(Port.CLIENT) as sock:
        sock.sendall(
            b"CONNECT %b\r\nSUB > 1\r\nPUB m.a r 0\r\n\r\n" % json.dumps(session.setup.login("SPARE")).encode()
        )
        session.settle()
        session.call("SYS", b"$SYS.REQ.SERVER.PING.ACCOUNTZ", {"account": spare.decode()})
    request = Message(
        b"$SYS.REQ.CLAIMS.DELETE", random.choice((deletion, mutate_bytes(deletion, random))), reply=inbox + b".r"
    )
    return sent + session.publish("SYS", [request])
