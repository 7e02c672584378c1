"""Sends batches of every kind of input to one setup, beside reloads, until enough are sent or something is found."""

from __future__ import annotations

import time
from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from random import Random
from ssl import SSLEOFError
from typing import Final, TypeAlias, TypeVar

from tests.fuzz.live import dialogues, subjects
from tests.fuzz.live.bystander import Bystander, Waits
from tests.fuzz.live.callouts import callout_replies
from tests.fuzz.live.connection import TIMEOUT_S, ClosedError, Message
from tests.fuzz.live.exclusions import Exclusions
from tests.fuzz.live.listeners import Listeners, Transmission
from tests.fuzz.live.node import Node, running_node
from tests.fuzz.live.session import Session
from tests.fuzz.live.setups import Setup
from tests.kit.eventually import eventually_blocking

T = TypeVar("T")
Input: TypeAlias = Message | Transmission

BATCHES_PER_RELOAD: Final = 15
ROUNDS_PER_REFRESH: Final = 3
BATCHES_KEPT: Final = 4
"""A fault may reach the log after the batch that caused it."""
RECONNECTS_MAX: Final = 3


@dataclass(frozen=True, slots=True)
class Kind:
    """A kind of input. A round has `weight` batches of it."""

    name: str
    send: Callable[[Random], Sequence[Input]]
    weight: int = 1


@dataclass(frozen=True, kw_only=True)
class Plan:
    """What to send to one setup. Every round is completed, so a run has inputs of every kind."""

    seed: int
    inputs: float
    seconds: float
    first_round: int = 0
    only_kind: str = ""
    is_strict: bool = False
    keeps_going: bool = False


@dataclass(frozen=True, slots=True)
class Batch:
    round: int
    kind: str
    inputs: Sequence[Input]


@dataclass(frozen=True, slots=True)
class Finding:
    """A fault and the batches that preceded it, the latest last."""

    description: str
    batches: Sequence[Batch]


@dataclass(kw_only=True)
class Result:
    """`answered` counts responses and connections that the server served to their end."""

    sent: Counter[str] = field(default_factory=Counter)
    answered: Counter[str] = field(default_factory=Counter)
    seconds: Counter[str] = field(default_factory=Counter)
    findings: list[Finding] = field(default_factory=list)
    subscriptions: int = 0
    reloads: int = 0
    server_cpu_s: float = 0.0
    waits: Waits = field(default_factory=Waits)


def list_kinds(setup: Setup, session: Session, listeners: Listeners) -> Iterator[Kind]:
    scripts = {"client": dialogues.client, "WebSocket": dialogues.websocket, "MQTT": dialogues.mqtt}
    scripts |= {"leafnode": dialogues.leafnode}
    scripts |= {"route": dialogues.route, "gateway": dialogues.gateway} if setup.is_clustered else {}
    scripts |= {"role link": dialogues.role_link} if setup.has_separate_roles else {}
    for stage, after_login in (("before login", False), ("after login", True)):
        for name, script in scripts.items():
            yield Kind(f"{name} {stage}", partial(listeners.connect, script, after_login=after_login))
        yield Kind(f"TLS client {stage}", partial(listeners.connect_with_tls, after_login=after_login))
    yield Kind("TLS handshake", listeners.start_tls)
    yield Kind("monitoring HTTP", partial(listeners.connect, dialogues.monitor, after_login=False))
    yield Kind("dialed hub or gateway", listeners.accept)
    yield Kind("callout replies", partial(callout_replies, session))
    yield Kind("JetStream API", partial(subjects.api_requests, session), 10)
    yield Kind("publishes and pulls", partial(subjects.stream_messages, session), 8)
    yield Kind("acks and flow control", partial(subjects.acks, session), 3)
    yield Kind("MQTT records", partial(subjects.mqtt_records, session), 2)
    yield Kind("restores", partial(subjects.restores, session))
    yield Kind("stream imports", partial(subjects.imports, session))
    yield Kind("account subscriptions", partial(subjects.account_subscriptions, session), 3)
    yield Kind("system subscriptions", partial(subjects.system_subscriptions, session), 3)
    yield Kind("responses to roles", partial(subjects.responses_to_roles, session), 2)
    if setup.is_clustered:
        yield Kind("messages from a route", partial(subjects.routed_messages, session), 3)
        yield Kind("cluster subscriptions", partial(subjects.cluster_subscriptions, session), 4)
    if setup.has_separate_roles:
        yield Kind("node subscriptions", partial(subjects.node_subscriptions, session))
    if setup.has_operator:
        yield Kind("account claims", partial(subjects.account_claims, session), 2)
        yield Kind("account server HTTP", partial(listeners.connect, dialogues.account_server, after_login=False))


def run(setup: Setup, plan: Plan) -> Result:
    """Start a node and fuzz it. The caller must have entered a network namespace that has only loopback."""
    with ExitStack() as stack:
        node = stack.enter_context(running_node(setup))
        listeners = stack.enter_context(closing(Listeners(setup, node.configuration.authority.client_context())))
        bystander = Bystander(setup, node, is_strict=plan.is_strict)
        eventually_blocking(bystander.create_stream, within_s=TIMEOUT_S, what="JetStream to start")
        session = stack.enter_context(
            closing(Session(setup, Exclusions(setup=setup, bystander_id=bystander.client_id)))
        )
        node.wait_for_roles()
        kinds = [kind for kind in list_kinds(setup, session, listeners) if plan.only_kind in kind.name]
        campaign = _Campaign(plan, node, session, bystander)
        with bystander:
            campaign.run(kinds)
        return campaign.finish()


class _Campaign:
    def __init__(self, plan: Plan, node: Node, session: Session, bystander: Bystander) -> None:
        self._plan = plan
        self._node = node
        self._session = session
        self._bystander = bystander
        self._result = Result()
        self._recent: deque[Batch] = deque(maxlen=BATCHES_KEPT)
        self._batches = 0

    def run(self, kinds: Sequence[Kind]) -> None:
        plan, result, started = self._plan, self._result, time.monotonic()
        try:
            for number in count(plan.first_round):
                if not kinds or result.sent.total() >= plan.inputs or time.monotonic() - started >= plan.seconds:
                    return
                if (number - plan.first_round) % ROUNDS_PER_REFRESH == 0:
                    self._refresh()
                batches = [(kind, index) for kind in kinds for index in range(kind.weight)]
                Random(f"{plan.seed} {number}").shuffle(batches)
                for kind, index in batches:
                    self._send(
                        kind, number, Random(f"{plan.seed} {self._session.setup.name} {number} {kind.name} {index}")
                    )
                    if result.findings and not plan.keeps_going:
                        return
        except (ClosedError, OSError) as error:
            self._record([*self._node.new_faults(), f"the node has stopped serving valid traffic: {error!r}"])

    def _refresh(self) -> None:
        started = time.monotonic()
        self._bystander.label("valid traffic")
        self._attempt(self._session.refresh)
        self._result.subscriptions = max(
            self._result.subscriptions, sum(map(len, self._session.subscriptions.values()))
        )
        self._result.seconds["refresh"] += time.monotonic() - started

    def _send(self, kind: Kind, number: int, random: Random) -> None:
        result, started = self._result, time.monotonic()
        self._bystander.label(f"round {number}, {kind.name}")
        self._batches += 1
        if self._batches % BATCHES_PER_RELOAD == 0:
            self._node.reload()
        inputs = self._attempt(partial(kind.send, random))
        self._recent.append(Batch(number, kind.name, inputs))
        responses = self._attempt(self._session.settle)
        result.sent[kind.name] += len(inputs)
        result.answered[kind.name] += sum(isinstance(each, Transmission) and each.is_answered for each in inputs)
        result.answered[kind.name] += min(responses, sum(isinstance(each, Message) for each in inputs))
        result.seconds[kind.name] += time.monotonic() - started
        self._record(self._node.new_faults())

    def _attempt(self, action: Callable[[], T]) -> T:
        """An input may kick one of the fuzzer's connections, and on a busy machine a handshake may time out."""
        for _ in range(RECONNECTS_MAX):
            try:
                return action()
            except (ClosedError, ConnectionResetError, BrokenPipeError, SSLEOFError):
                self._session.close()
        return action()

    def _record(self, faults: list[str]) -> None:
        faults += self._bystander.take_faults()
        self._result.findings += [Finding(fault, list(self._recent)) for fault in faults]

    def finish(self) -> Result:
        result, node = self._result, self._node
        self._record(node.new_faults() if result.findings else node.final_faults())
        result.reloads, result.server_cpu_s = node.reloads, sum(each.running_s for each in node.thread_times().values())
        result.waits = self._bystander.waits
        return result
