"""The fuzzer's logged-in connections, and what it learns through them: the roles' subscriptions and their traffic."""

from __future__ import annotations

import json
import re
import socket
from collections import defaultdict
from collections.abc import Callable, Iterable
from contextlib import ExitStack, suppress
from typing import Final, Literal, TypeAlias

from natsfleet.jetstream_node.api.serving import endpoint_table as calls
from natsfleet.router.mqtt.records import State, SubscriptionList
from natsfleet.shared.process.role_plan import JETSTREAM_ROLE
from natsfleet.shared.role_link.info import FIRST_LINK_CID
from natsfleet.shared.wire import internal_subjects
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from tests.fuzz.live import mqtt_packets, samples
from tests.fuzz.live.connection import TIMEOUT_S, ClosedError, Connection, Message, dial
from tests.fuzz.live.exclusions import Exclusions
from tests.fuzz.live.samples import Sample
from tests.fuzz.live.setups import HOST, NODE, PEER, Json, Port, Setup
from tests.kit.eventually import eventually_blocking

AccountName: TypeAlias = Literal["APP", "SYS"]
Sender: TypeAlias = Literal["APP", "SYS", "AUTH", "EXPORTER", "LIMITED", "APP route", "SYS route", "role"]

RETRY_S: Final = 5.0
SAMPLES_PER_TOPIC_MAX: Final = 4

_LISTENS_TO: Final[dict[Sender, tuple[bytes, ...]]] = {
    # A server builds an event, a trace or a measurement only if it has a subscriber.
    "APP": (b"deliver.>", b"trace", b"$JS.EVENT.>"),
    "SYS": (b"$SYS.ACCOUNT.>", b"$SYS.SERVER.>"),
    "EXPORTER": (b"help.>", b"latency"),
}
_FIXED_TOKEN: Final = re.compile(rb"\$?[A-Z_]+|state|subs")


def topic(subject: bytes) -> tuple[bytes, ...]:
    """Return the tokens that say what kind of message a subject carries, without IDs and most names."""
    return tuple(token for token in subject.split(b".") if _FIXED_TOKEN.fullmatch(token) and token != b"PING")


class Session:
    """`refresh` fills the public attributes."""

    def __init__(self, setup: Setup, exclusions: Exclusions) -> None:
        self.setup = setup
        self.exclusions = exclusions
        self._connections: dict[Sender, Connection] = {}
        self.server_id = b""
        self.subscriptions: dict[AccountName, list[bytes]] = {}
        """The subjects to which the roles subscribe."""
        self.samples: dict[AccountName, list[Sample]] = {}
        """Valid messages, whether written in `samples` or overheard."""
        self.responses: dict[tuple[bytes, ...], list[Message]] = {}
        """Overheard responses by the topic of their request."""
        self.deliveries: list[bytes] = []
        """Recent ack and flow control subjects."""

    def connection(self, sender: Sender) -> Connection:
        """Return a connection, opening it if necessary."""
        if sender not in self._connections:
            connection = self._connections[sender] = self.connect(sender)
            for subject in _LISTENS_TO.get(sender, ()):
                connection.subscribe(subject)
        return self._connections[sender]

    def connect(self, sender: Sender) -> Connection:
        if sender == "role":
            return Connection.role()
        if sender.endswith(" route"):
            return Connection.route(self.setup.account(sender.removesuffix(" route")))
        return Connection.client(self.setup.login(sender))

    def close(self) -> None:
        while self._connections:
            self._connections.popitem()[1].close()

    def publish(self, sender: Sender, messages: Iterable[Message]) -> list[Message]:
        """Send the messages that are not excluded, and return them."""
        sent = [message for message in messages if not self.exclusions.is_harmful(message)]
        self.connection(sender).publish(sent)
        self.connection(sender).flush()
        return sent

    def settle(self) -> int:
        """Wait until each control plane has answered a request. Return how many responses other requests have got."""
        system, server = self.connection("SYS"), b"$SYS.REQ.SERVER.%b." % self.server_id
        subjects = [server + b"IDZ", server + b"IPQUEUESZ"]
        if self.setup.has_operator:
            subjects.append(b"$SYS.REQ.ACCOUNT.%b.CLAIMS.LOOKUP" % self.setup.account("APP").encode())
        self.call("SYS", server + b"JSZ")
        for reply in [system.start_request(subject) for subject in subjects]:
            if system.take(reply, within_s=TIMEOUT_S) is None:
                raise TimeoutError(f"a role has stopped answering one of {subjects}")
        responses = 0
        for sender, connection in self._connections.items():
            for message in connection.take_all():
                responses += message.subject.startswith(connection.inbox) and b" 503" not in message.headers[:12]
                if sender == "APP" and message.reply.startswith(b"$JS."):
                    self.deliveries = [*self.deliveries[-30:], message.reply]
                elif sender == "EXPORTER" and message.reply:
                    connection.publish([Message(message.reply, message.payload, message.headers)])
            connection.interest.clear()
        return responses

    def call(self, sender: Sender, subject: bytes, body: Json | None = None) -> Json:
        """Send a valid request, and repeat it until it is answered."""
        for _ in range(int(TIMEOUT_S / RETRY_S)):
            payload = b"" if body is None else json.dumps(body).encode()
            if response := self.connection(sender).request(subject, payload, within_s=RETRY_S):
                return json.loads(response.payload or b'{"error":{"description":"no responders"}}')
        raise TimeoutError(f"no response to {subject!r}")

    def refresh(self) -> None:
        """Undo what the inputs have done to the account's streams, and overhear the valid traffic that this causes."""
        self.close()
        self.connection("EXPORTER")
        with suppress(ClosedError):  # forged connection counts may have used up the limit
            self.connection("LIMITED")
        self.server_id = self._ask_node(b"STATSZ", {})["server"]["id"].encode()
        for name in self._insist(b"$JS.API.STREAM.NAMES")["streams"] or ():
            self.call("APP", b"$JS.API.STREAM.DELETE." + name.encode())
        with ExitStack() as stack:
            taps = {name: stack.enter_context(self.connect(name)) for name in ("APP", "SYS")}
            taps["APP"].subscribe(b">")
            taps["SYS"].subscribe(b">")
            if self.setup.is_clustered:
                taps["cluster"] = stack.enter_context(
                    self.connect("role" if self.setup.has_separate_roles else "SYS route")
                )
                taps["cluster"].subscribe(b"$NF.>")
            for tap in taps.values():
                tap.flush()
            self._create_streams()
            self._use_streams()
            self._use_mqtt(stack.enter_context(dial(Port.MQTT)))
            self._use_monitoring()
            self._discover()
            self._learn(taps)

    def _ask_node(self, endpoint: bytes, options: Json) -> Json:
        body = {"server_name": NODE, "exact_match": True} | options
        return self._insist(b"$SYS.REQ.SERVER.PING." + endpoint, body, sender="SYS")

    def _insist(self, subject: bytes, body: Json | None = None, *, sender: Sender = "APP") -> Json:
        """Repeat a request until it succeeds, as it may not during an election."""
        responses: list[Json] = []

        def has_succeeded() -> bool:
            responses.append(self.call(sender, subject, body))
            if responses[-1].get("error", {}).get("err_code") == ErrorCode.STREAM_NAME_IN_USE:
                # An input that was still queued has created a stream of this name.
                self.call(sender, subject.replace(b".CREATE.", b".DELETE."))
            return "error" not in responses[-1]

        try:
            eventually_blocking(has_succeeded, within_s=TIMEOUT_S)
        except AssertionError:
            raise TimeoutError(f"the valid request {subject!r} keeps failing: {responses[-1]}") from None
        return responses[-1]

    def _create_streams(self) -> None:
        for name, config in samples.STREAMS.items():
            # These two put Raft packets, RPCs and dead letters on the routes.
            places = (
                {"WQ": {"num_replicas": 2}, "DEAD": {"placement": {"tags": [PEER]}}} if self.setup.is_clustered else {}
            )
            place = places.get(name, {"placement": {"tags": [NODE]}})
            self._insist(b"$JS.API.STREAM.CREATE." + name.encode(), {"name": name, **config, **place})
        for name, config in samples.CONSUMERS.items():
            body = {"stream_name": "S", "config": {"durable_name": name, **config}}
            self._insist(b"$JS.API.CONSUMER.CREATE.S." + name.encode(), body)

    def _use_streams(self) -> None:
        app = self.connection("APP")
        self.publish("APP", [Message(subject, b"x", reply=b"deliver.ack") for subject in (b"s.a", b"s.b", b"wq.a")])
        if delivery := app.take(b"s.a", within_s=RETRY_S):
            self.deliveries.append(delivery.reply)
        app.start_request(b"$JS.API.CONSUMER.MSG.NEXT.S.C", b"1")
        if delivery := app.take(b"s.a", within_s=RETRY_S):
            app.request(delivery.reply, b"+TERM", within_s=RETRY_S)
        self.call("APP", b"$JS.API.STREAM.LIST")

    def _use_mqtt(self, sock: socket.socket) -> None:
        connect = mqtt_packets.connect(self.setup.login("APP"), version=5, client_id="valid")
        sock.sendall(connect + b"".join(mqtt_packets.operations(5)[:5]) + mqtt_packets.PING)
        # The session is stored once the server has sent CONNACK and a SUBACK.
        _read_until(sock, lambda received: b"\x90\x05\0\1" in received)

    def _use_monitoring(self) -> None:
        for path in (b"/metrics", b"/ui/data", b"/varz", b"/jsz?consumers=1", b"/connz?subs=1", b"/healthz"):
            with dial(Port.MONITOR) as sock:
                sock.sendall(b"GET %b HTTP/1.1\r\nHost: %b\r\n\r\n" % (path, HOST.encode()))
                if path != b"/metrics" and path != b"/ui/data":  # these wait for servers that were made up
                    _read_until(sock, bool)

    def _discover(self) -> None:
        """Ask the router for its own subscriptions, and a route or a leafnode for those of the JetStream role."""
        listed = self._ask_node(b"SUBSZ", {"subscriptions": True, "limit": 100_000})["data"]["subscriptions_list"]
        for name in ("APP", "SYS"):
            account = self.setup.account(name)
            found = {
                entry["subject"].encode()
                for entry in listed
                if entry["account"] == account and not 0 < entry["cid"] < FIRST_LINK_CID
            }
            found |= {b"$JS.API." + endpoint.pattern.encode() for endpoint in calls.ENDPOINTS}
            if name == "SYS" and self.setup.has_separate_roles:
                found.add(internal_subjects.account_updates(JETSTREAM_ROLE).encode())
            found |= self._advertised(name)
            own = {b">", b"$NF.>", *_LISTENS_TO[name]}
            self.subscriptions[name] = sorted(each for each in found - own if not each.startswith(b"_INBOX.fuzz"))

    def _advertised(self, name: AccountName) -> set[bytes]:
        is_routed, account = self.setup.is_clustered, self.setup.account(name).encode()
        with Connection.route(account.decode()) if is_routed else Connection.leafnode(self.setup.login(name)) as peer:
            peer.wait(lambda: bool(peer.interest), TIMEOUT_S)
            peer.flush()
            if is_routed:
                return {words[1] for words in peer.interest if words[0] == account}
            return {words[0] for words in peer.interest if not words[0].startswith(b"$LDS.")}

    def _learn(self, taps: dict[str, Connection]) -> None:
        self.samples = {
            "APP": [*samples.api_requests(), *samples.stream_messages()],
            "SYS": list(samples.system_messages(self.setup)),
        }
        if cluster := taps.get("cluster"):
            self.samples["SYS"] += self._cluster_samples(cluster)
        self.responses = defaultdict(list, {(b"$NF", b"RPC"): list(samples.rpc_responses())})
        for name, tap in taps.items():
            tap.flush()
            messages = [message for message in tap.take_all() if not self.exclusions.names_bystander(message)]
            requests = {message.reply: message for message in messages if message.reply}
            by_topic: dict[tuple[bytes, ...], list[Message]] = defaultdict(list)
            for message in messages:
                if request := requests.get(message.subject):
                    self.responses[topic(request.subject)].append(message)
                if len(similar := by_topic[topic(message.subject)]) < SAMPLES_PER_TOPIC_MAX:
                    similar.append(message)
                    overheard = Message(message.subject, message.payload, message.headers)
                    self.samples["APP" if name == "APP" else "SYS"].append(Sample(overheard, _schema_of(message)))

    def _cluster_samples(self, tap: Connection) -> list[Sample]:
        def overheard(suffix: bytes) -> list[Json]:
            return [json.loads(each.payload) for each in tap.received if each.subject.endswith(suffix)]

        def groups() -> set[int]:
            return {int(group) for report in overheard(b".USAGE") for group in report.get("sizes", ())}

        def nodes() -> list[Json]:
            return [announcement for announcement in overheard(b".HELLO") if announcement["name"] == NODE]

        if not tap.wait(lambda: bool(nodes() and groups()), TIMEOUT_S):
            raise TimeoutError("the node sends no announcement or no usage report")
        self.exclusions.node_ids |= {int(number) for number in nodes()[-1]["members"]}
        return list(samples.cluster_messages(self.setup, nodes()[-1], min(groups() - {1}, default=2)))


def _schema_of(message: Message) -> type | None:
    if not message.subject.startswith(b"$MQTT.sessions.") or not message.payload.startswith(b'{"format"'):
        return None
    return SubscriptionList if b'"last_number"' in message.payload else State


def _read_until(sock: socket.socket, is_complete: Callable[[bytes], bool]) -> None:
    received = b""
    while not is_complete(received):
        if not (data := sock.recv(1 << 16)):
            raise ClosedError(f"a valid exchange on port {sock.getpeername()[1]} ended after {received[:200]!r}")
        received += data
