"""A cluster of control planes and everything that happens to it, from one seed.

Clients make, scale, move and delete streams while nodes are killed, started, cut off from each other and taken out. Then
all is well again, and soon the nodes have to agree: on the list of streams, on who has each, on nothing forgotten.
"""

from __future__ import annotations

import heapq
import itertools
import json
import random
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import trio
import trio.testing

from services.jetstream_node import api_loop, leaders_loop
from services.jetstream_node.meta import list_loop
from services.jetstream_node.nodes import nodes_loop
from services.shared.engine.events import Delivery
from services.shared.subjects.tokens import overlap
from tests.property.meta.groups import META, BrokenPromiseError, Groups
from tests.property.meta.node import Node

STEP_S = 0.02
TROUBLE_S = 30.0
SETTLE_S = 60.0
ANSWER_S = 6.0
EPOCH_NS = 1_800_000_000_000_000_000
GLOBAL, SYSTEM = 0, 1
EVENTS_FROM = 1 << 32
"""Tags from here on are for the control plane."""
UNSURE = frozenset({10008, 10049})
"""Refusals after which it may be done all the same."""
NOT_FOUND = 10059


@dataclass
class Expected:
    """What a client was told of its stream. `sure`: no request was left without an answer."""

    exists: bool = False
    replicas: int = 0
    sure: bool = True


@dataclass
class Outcome:
    """What a run came to."""

    entries: int = 0
    acknowledged: int = 0
    refused: int = 0
    silent: int = 0
    kills: int = 0
    cuts: int = 0
    removals: int = 0
    settled_s: float = 0.0

    def add(self, other: Outcome) -> None:
        """Together with another."""
        for name in self.__dataclass_fields__:
            both = getattr(self, name), getattr(other, name)
            setattr(self, name, max(both) if name == "settled_s" else sum(both))


@dataclass(order=True)
class Letter:
    """A message on its way."""

    at: float
    number: int
    to: int = field(compare=False)
    thread: Any = field(compare=False)
    tag: int = field(compare=False)
    event: Delivery = field(compare=False)


class World:
    """One run. `tell` gets the lines of the nodes' logs."""

    def __init__(self, seed: int, folder: Path, tell: Callable[[str], None]) -> None:
        self.dice = random.Random(seed)
        self.groups = Groups(self.dice, self.reaches)
        self.outcome = Outcome()
        self._tell = tell
        count = self.dice.choice((3, 3, 4, 5))
        self.nodes = {
            node.number: node
            for node in (
                Node(f"n{at}", folder / f"n{at}", self.groups, self.dice, count=count, send=self.send, tell=self.log)
                for at in range(1, count + 1)
            )
        }
        self._cut: set[frozenset[int]] = set()
        self._ways: set[tuple[int, int]] = set()
        self._letters: list[Letter] = []
        self._numbers = itertools.count()
        self._latest: dict[tuple[int, int], float] = {}
        self._inboxes: dict[bytes, trio.MemorySendChannel[bytes]] = {}
        self._states: dict[int, str] = {}
        self._streams: dict[int, str] = {}
        self._seen: dict[str, int] = {}
        self.expected: dict[str, Expected] = {}

    def log(self, text: str) -> None:
        """A line for who looks at one run."""
        self._tell(f"{trio.current_time():8.2f} {text}")

    # The network.

    def reaches(self, one: int, other: int) -> bool:
        """Whether two nodes run and hear each other."""
        return (one, other) in self._ways

    def _find_ways(self) -> None:
        running = [number for number, node in self.nodes.items() if node.thread is not None]
        ways = itertools.product(running, repeat=2)
        self._ways = {way for way in ways if frozenset(way) not in self._cut}

    def send(self, sender: int, account: int, subject: bytes, reply: bytes, body: bytes) -> None:
        """Publishes a message to all who want it."""
        if subject in self._inboxes:
            self._inboxes[subject].send_nowait(body)
            return
        text = subject.decode()
        for number, node in self.nodes.items():
            if node.thread is None or not self.reaches(sender, number):
                continue
            for wanted, pattern, _, tag in sorted(node.thread.subscriptions):
                if tag >= EVENTS_FROM and wanted == account and overlap(pattern, text):
                    way = sender, number
                    at = max(trio.current_time() + self.dice.uniform(0.0005, 0.02), self._latest.get(way, 0.0))
                    self._latest[way] = at
                    event = Delivery(tag, account, 0, subject, reply, 0, body)
                    letter = Letter(at, next(self._numbers), number, node.thread, tag, event)
                    heapq.heappush(self._letters, letter)
                    break

    async def _run_time(self) -> None:
        """Has messages arrive and groups go on."""
        while True:
            now = trio.current_time()
            self._find_ways()
            while self._letters and self._letters[0].at <= now:
                letter = heapq.heappop(self._letters)
                if self.nodes[letter.to].thread is letter.thread:
                    self.nodes[letter.to].hear(letter.tag, letter.event)
            for number, group in sorted(self.groups.by_number.items()):
                through = self.groups.tick(group, now)
                if number != META and group.leader and self.dice.random() < 0.1:
                    self.groups.commit(group, b"a message")
                for node in self.nodes.values():
                    if node.thread is not None:
                        node.thread.follow(group, now, through)
            self._compare()
            await trio.sleep(STEP_S)

    def _compare(self) -> None:
        """Nodes that have followed as many entries have the same list, and no group is ever another stream's."""
        for node in self.nodes.values():
            if node.thread is None:
                continue
            machine = node.parts.streams.machine
            if self._seen.get(node.server_id) == machine.applied:
                continue
            self._seen[node.server_id] = machine.applied
            state = machine.snapshot()
            known = self._states.setdefault(machine.applied, state)
            if json.loads(known) != json.loads(state):
                raise BrokenPromiseError(f"{node.name} has another list after entry {machine.applied}")
            for group, row in machine.by_group.items():
                name = f"{row.config['name']} of {row.created}"
                if self._streams.setdefault(group, name) != name:
                    raise BrokenPromiseError(f"group {group} was {self._streams[group]}, and is {name}")

    # Clients.

    async def ask(self, call: str, account: int = GLOBAL, **members: Any) -> dict[str, Any] | None:
        """The answer to a request, over some node; None when nobody answers."""
        running = [number for number, node in self.nodes.items() if node.thread is not None]
        if not running:
            await trio.sleep(0.5)
            return None
        inbox = b"_INBOX.%d" % next(self._numbers)
        sender, receiver = trio.open_memory_channel[bytes](100)
        self._inboxes[inbox] = sender
        body = json.dumps(members).encode() if members else b""
        self.send(self.dice.choice(running), account, f"$JS.API.{call}".encode(), inbox, body)
        answer: dict[str, Any] | None = None
        with trio.move_on_after(ANSWER_S):
            answer = json.loads(await receiver.receive())
        self.log(f"{call} {members}: {answer and answer.get('error', 'done')}")
        # Answers that come later still have somewhere to go.
        if answer is None:
            self.outcome.silent += 1
        elif "error" in answer:
            self.outcome.refused += 1
        else:
            self.outcome.acknowledged += 1
        return answer

    async def _keep(self, name: str) -> None:
        """A client with a stream of its own."""
        expected = self.expected[name] = Expected()
        config = {"name": name, "subjects": [f"{name}.>"]}
        while True:
            await trio.sleep(self.dice.uniform(0.1, 6.0))
            replicas = self.dice.choice((1, 3, 3))
            wish = self.dice.choice(
                ("UPDATE", "UPDATE", "PEER.REMOVE", "CANCEL_MOVE", "LEADER.STEPDOWN", "INFO", "DELETE")
            )
            if expected.sure and not expected.exists:
                wish = "CREATE"
            members, wanted = {
                "CREATE": ({**config, "num_replicas": replicas}, Expected(exists=True, replicas=replicas)),
                "UPDATE": ({**config, "num_replicas": replicas}, Expected(exists=True, replicas=replicas)),
                "PEER.REMOVE": ({"peer": self.dice.choice(list(self.nodes.values())).name}, None),
                "CANCEL_MOVE": ({}, Expected(exists=True)),
                "DELETE": ({}, Expected()),
            }.get(wish, ({}, None))
            sure, expected.sure = expected.sure, expected.sure and wanted is None
            answer = await self.ask(f"STREAM.{wish}.{name}", **members)
            error = answer["error"]["err_code"] if answer is not None and "error" in answer else 0
            if answer is None or error in UNSURE:
                continue
            expected.sure = sure
            if error == NOT_FOUND and wish == "DELETE":
                error = 0  # a leader did it and failed; the next one found it done
            if error == NOT_FOUND and expected.exists and sure:
                raise BrokenPromiseError(f"stream {name} is forgotten: {answer}")
            if not error and wanted is not None:
                expected.exists, expected.replicas = wanted.exists, wanted.replicas

    # Troubles.

    async def _trouble(self, nursery: trio.Nursery) -> None:
        pause_s = self.dice.choice((0.5, 2.0, 8.0))
        while True:
            await trio.sleep(self.dice.uniform(0, pause_s))
            number = self.dice.choice(sorted(self.nodes))
            node = self.nodes[number]
            match self.dice.choice(
                ("kill", "kill", "start", "start", "start", "cut", "isolate", "mend", "mend", "server")
            ):
                case "kill" if node.thread is not None:
                    self._kill(node)
                case "start" if node.thread is None:
                    self._start(node, nursery)
                case "cut":
                    self.outcome.cuts += 1
                    self._cut.add(frozenset((number, self.dice.choice(sorted(self.nodes.keys() - {number})))))
                case "isolate":
                    self.outcome.cuts += 1
                    self._cut |= {frozenset((number, other)) for other in self.nodes if other != number}
                case "mend":
                    self._cut.clear()
                case "server" if self.dice.random() < 0.3:
                    call = self.dice.choice(("SERVER.REMOVE", "SERVER.EVACUATE", "META.LEADER.STEPDOWN"))
                    about = {} if call.startswith("META") else {"peer": node.name}
                    self.outcome.removals += call == "SERVER.REMOVE"
                    nursery.start_soon(lambda call=call, about=about: self.ask(call, SYSTEM, **about))

    def _kill(self, node: Node) -> None:
        self.log(f"{node.name} is killed")
        self.outcome.kills += 1
        node.kill()
        self._find_ways()
        for other in self.nodes.values():
            if other.thread is not None:
                other.parts.nodes.lost(node.number)

    def _start(self, node: Node, nursery: trio.Nursery) -> None:
        self.log(f"{node.name} starts")
        nursery.start_soon(node.run)

    async def run(self) -> None:
        """The whole run. Raises BrokenPromiseError."""
        async with trio.open_nursery() as nursery:
            for node in self.nodes.values():
                self._start(node, nursery)
            await trio.testing.wait_all_tasks_blocked()
            nursery.start_soon(self._run_time)
            async with trio.open_nursery() as troubles:
                for number in range(self.dice.randint(2, 5)):
                    troubles.start_soon(self._keep, f"S{number}")
                await trio.sleep(self.dice.uniform(0, 10))
                troubles.start_soon(self._trouble, nursery)
                await trio.sleep(TROUBLE_S)
                troubles.cancel_scope.cancel()
            self.log("everything is well again")
            self._cut.clear()
            # Who was taken out comes back with a new start.
            for node in self.nodes.values():
                if node.thread is not None and self.outcome.removals:
                    self._kill(node)
            for node in self.nodes.values():
                if node.thread is None:
                    self._start(node, nursery)
            healed = trio.current_time()
            # Only who agrees again can make a stream.
            last = self.expected["LAST"] = Expected(exists=True, replicas=3)
            config = {"name": "LAST", "subjects": ["LAST.>"], "num_replicas": last.replicas}
            while (answer := await self.ask("STREAM.CREATE.LAST", **config)) is None or "error" in answer:
                if trio.current_time() > healed + SETTLE_S:
                    raise BrokenPromiseError(f"no stream could be made for {SETTLE_S:.0f} s: {answer}")
                await trio.sleep(0.25)
            while wrong := self.unsettled():
                if trio.current_time() > healed + SETTLE_S:
                    raise BrokenPromiseError(f"not settled after {SETTLE_S:.0f} s: {wrong}")
                await trio.sleep(0.25)
            self.outcome.settled_s = trio.current_time() - healed
            self.outcome.entries = len(self.groups.by_number[META].log)
            nursery.cancel_scope.cancel()
        for node in self.nodes.values():
            node.kill()

    def unsettled(self) -> str:
        """What is not as it has to be in the end; nothing when all is."""
        machines = [node.parts.streams.machine for node in self.nodes.values() if node.thread is not None]
        if len(machines) < len(self.nodes):
            return "not all nodes run"
        machine = machines[0]
        if len({each.applied for each in machines}) > 1 or len(machine.nodes) < len(self.nodes):
            return f"nodes have followed {[each.applied for each in machines]} entries, {len(machine.nodes)} belong together"
        for name, expected in self.expected.items():
            row = machine.rows.get(("$G", name))
            if expected.sure and expected.exists != (row is not None):
                return f"stream {name} should {'' if expected.exists else 'not '}be there"
            if row is not None and expected.sure and expected.replicas not in (0, row.config["num_replicas"]):
                return f"stream {name} has {row.config['num_replicas']} replicas, not {expected.replicas}"
        for number, group in self.groups.by_number.items():
            row = machine.by_group.get(number)
            hosts = {node for node, _ in group.members}
            having = set(group.replicas)
            if number == META:
                continue
            if row is None and having:
                return f"group {number} is deleted, and nodes {having} have it"
            if row is None:
                continue
            if row.order or row.former or hosts != set(row.peers) or having != hosts:
                return f"group {number} is to be on {row.hosts}, its members are {hosts}, and {having} have it: {row}"
            if len(row.peers) < row.config["num_replicas"] and not self.outcome.removals:
                return f"group {number} is on {row.peers} only"
            serving = [
                node.number for node in self.nodes.values() if node.thread is not None and node.thread.serves(number)
            ]
            if serving != [group.leader]:
                return f"group {number} is served by {serving}, and led by {group.leader}"
        missing = machine.by_group.keys() - self.groups.by_number.keys()
        return f"groups {missing} were never made" if missing else ""


@contextmanager
def _time_of_the_run(dice: random.Random) -> Iterator[None]:
    """Modules that read a clock read that of the run; lists are written down more often than usual."""
    clock = SimpleNamespace(
        time_ns=lambda: EPOCH_NS + int(trio.current_time() * 1e9), monotonic_ns=lambda: int(trio.current_time() * 1e9)
    )
    with ExitStack() as stack:
        for module in (api_loop, leaders_loop, nodes_loop):
            stack.enter_context(patch.object(module, "time", clock))
        stack.enter_context(patch.object(list_loop, "ENTRIES_MAX", dice.choice((3, 10, 256))))
        yield


def simulate(seed: int, folder: Path, *, tell: Callable[[str], None] = lambda line: None) -> Outcome:
    """One run. Raises BrokenPromiseError; the same seed does the same again."""
    trio._core._run._ALLOW_DETERMINISTIC_SCHEDULING = True
    trio._core._run._r.seed(seed)
    random.seed(seed)
    found: list[Outcome] = []

    async def run() -> None:
        world = World(seed, folder, tell)
        await world.run()
        found.append(world.outcome)

    with _time_of_the_run(random.Random(seed)):
        trio.run(run, clock=trio.testing.MockClock(autojump_threshold=0))
    return found[0]
