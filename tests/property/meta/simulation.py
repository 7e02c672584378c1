"""Deterministic simulation of a cluster of JetStream control planes.

Clients create, update, scale, move and delete streams while nodes are killed, restarted, partitioned and removed. After the
faults heal, all nodes must converge on the same streams and placements, with no acknowledged change lost, and
every stream must have the configuration that it reports.
"""

from __future__ import annotations

import heapq
import itertools
import json
import random
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import trio
import trio.testing
from msgspec.structs import astuple

from services.jetstream_node.api.meta_leader import duties as meta_leader
from services.jetstream_node.api.serving import server
from services.jetstream_node.cluster import leaders, membership
from services.jetstream_node.storage import meta_store
from services.shared.engine.events import Delivery
from services.shared.subjects.tokens import overlap
from tests.kit.eventually import eventually, pace
from tests.property.meta.node import Node
from tests.property.meta.raft_model import META, InvariantError, RaftModel

STEP_S = 0.02
FAULT_PHASE_S = 30.0
SETTLE_S = 60.0
REQUEST_TIMEOUT_S = 6.0
EPOCH_NS = 1_800_000_000_000_000_000
GLOBAL, SYSTEM = 0, 1
CONTROL_TAG_BASE = 1 << 32
"""First subscription tag that belongs to the control plane."""
INDETERMINATE_ERRORS = frozenset({10008, 10049})
"""Error codes after which the operation may still have been applied."""
NOT_FOUND = 10059


@dataclass
class Expected:
    """A stream's state as acknowledged to its client. `certain` is false after a request with an unknown outcome."""

    exists: bool = False
    replicas: int = 0
    description: str = ""
    certain: bool = True


@dataclass
class RunStats:
    """Statistics of one or more runs."""

    entries: int = 0
    acknowledged: int = 0
    rejected: int = 0
    timeouts: int = 0
    kills: int = 0
    partitions: int = 0
    removals: int = 0
    settled_s: float = 0.0

    def add(self, other: RunStats) -> None:
        """Merge in the statistics of another run."""
        for name in self.__dataclass_fields__:
            both = getattr(self, name), getattr(other, name)
            setattr(self, name, max(both) if name == "settled_s" else sum(both))


@dataclass(order=True)
class InFlightMessage:
    """A message scheduled for delivery."""

    at: float
    number: int
    to: int = field(compare=False)
    worker: Any = field(compare=False)
    event: Delivery = field(compare=False)


class Simulation:
    """One simulation run. `on_log` receives the nodes' log lines."""

    def __init__(self, seed: int, directory: Path, on_log: Callable[[str], None]) -> None:
        self.rng = random.Random(seed)
        self.groups = RaftModel(self.rng, self.reaches)
        self.stats = RunStats()
        self._on_log = on_log
        count = self.rng.choice((3, 3, 4, 5))
        self.nodes = {
            node.number: node
            for node in (
                Node(
                    f"n{at}", directory / f"n{at}", self.groups, self.rng, count=count, send=self.send, on_log=self.log
                )
                for at in range(1, count + 1)
            )
        }
        self._partitions: set[frozenset[int]] = set()
        self._links: set[tuple[int, int]] = set()
        self._in_flight: list[InFlightMessage] = []
        self._numbers = itertools.count()
        self._latest: dict[tuple[int, int], float] = {}
        self._inboxes: dict[bytes, trio.MemorySendChannel[bytes]] = {}
        self._states: dict[int, str] = {}
        self._streams: dict[int, str] = {}
        self._seen: dict[str, int] = {}
        self._versions: dict[str, int] = {}
        """The first meta index at which each description was seen. Each update has another one."""
        self.expected: dict[str, Expected] = {}

    def log(self, text: str) -> None:
        """Log a line with the simulated time."""
        self._on_log(f"{trio.current_time():8.2f} {text}")

    # The network.

    def reaches(self, one: int, other: int) -> bool:
        """Return whether two nodes are running and connected."""
        return (one, other) in self._links

    def _update_links(self) -> None:
        running = [number for number, node in self.nodes.items() if node.worker is not None]
        links = itertools.product(running, repeat=2)
        self._links = {link for link in links if frozenset(link) not in self._partitions}

    def send(self, sender: int, account: int, subject: bytes, reply: bytes, body: bytes) -> None:
        """Publish a message to all reachable subscribers."""
        if subject in self._inboxes:
            self._inboxes[subject].send_nowait(body)
            return
        text = subject.decode()
        for number, node in self.nodes.items():
            if node.worker is None or not self.reaches(sender, number):
                continue
            for sub_account, pattern, tag, _ in sorted(map(astuple, node.worker.subscriptions)):
                if tag >= CONTROL_TAG_BASE and sub_account == account and overlap(pattern, text):
                    link = sender, number
                    at = max(trio.current_time() + self.rng.uniform(0.0005, 0.02), self._latest.get(link, 0.0))
                    self._latest[link] = at
                    event = Delivery(tag, account, 0, subject, reply, b"", body)
                    message = InFlightMessage(at, next(self._numbers), number, node.worker, event)
                    heapq.heappush(self._in_flight, message)
                    break

    async def _run_ticks(self) -> None:
        """Deliver due messages and advance the Raft groups on every tick."""
        while True:
            now = trio.current_time()
            self._update_links()
            while self._in_flight and self._in_flight[0].at <= now:
                message = heapq.heappop(self._in_flight)
                if self.nodes[message.to].worker is message.worker:
                    self.nodes[message.to].deliver(message.event)
            for number, group in sorted(self.groups.by_number.items()):
                completed_change = self.groups.tick(group, now)
                if number != META and group.leader and self.rng.random() < 0.1:
                    self.groups.commit(group, b"a message")
                for node in self.nodes.values():
                    if node.worker is not None:
                        node.worker.poll(group, now, completed_change)
            self._check_invariants()
            await pace(STEP_S, why="a tick of the simulated clock")

    def _check_invariants(self) -> None:
        """Check that equal applied indexes imply equal meta state, and that no group ID is reused for another stream."""
        for node in self.nodes.values():
            if node.worker is None:
                continue
            machine = node.core.meta.machine
            if self._seen.get(node.server_id) == machine.applied:
                continue
            self._seen[node.server_id] = machine.applied
            state = machine.snapshot()
            known = self._states.setdefault(machine.applied, state)
            if json.loads(known) != json.loads(state):
                raise InvariantError(f"{node.name} has divergent meta state at index {machine.applied}")
            for group, assignment in machine.by_group.items():
                description = assignment.config.description
                self._versions[description] = min(
                    assignment.version, self._versions.get(description, assignment.version)
                )
                name = f"{assignment.config.name} of {assignment.created}"
                if self._streams.setdefault(group, name) != name:
                    raise InvariantError(f"group {group} was reassigned from {self._streams[group]} to {name}")

    def _list_descriptions(self, group: int) -> list[str]:
        """Return the descriptions that a stream's log has set. Raise InvariantError if one replaced a newer one."""
        descriptions = [
            json.loads(config).get("description", "") for config in self.groups.by_number[group].configs.values()
        ]
        versions = [self._versions[each] for each in descriptions if each in self._versions]
        if versions != sorted(versions):
            raise InvariantError(f"group {group} went back to an older configuration: {descriptions}")
        return descriptions

    # Clients.

    async def request(self, call: str, account: int = GLOBAL, **fields: Any) -> dict[str, Any] | None:
        """Send an API request through a random node. Return the response, or None on timeout."""
        running = [number for number, node in self.nodes.items() if node.worker is not None]
        if not running:
            await pace(0.5, why="a client backs off while no node runs")
            return None
        inbox = b"_INBOX.%d" % next(self._numbers)
        sender, receiver = trio.open_memory_channel[bytes](100)
        self._inboxes[inbox] = sender
        body = json.dumps(fields).encode() if fields else b""
        self.send(self.rng.choice(running), account, f"$JS.API.{call}".encode(), inbox, body)
        response: dict[str, Any] | None = None
        with trio.move_on_after(REQUEST_TIMEOUT_S):
            response = json.loads(await receiver.receive())
        self.log(f"{call} {fields}: {response and response.get('error', 'done')}")
        # Leave the inbox registered to absorb late responses.
        if response is None:
            self.stats.timeouts += 1
        elif "error" in response:
            self.stats.rejected += 1
        else:
            self.stats.acknowledged += 1
        return response

    async def _run_client(self, name: str) -> None:
        """Run random operations on one stream and track its expected state."""
        expected = self.expected[name] = Expected()
        while True:
            description = str(next(self._numbers))
            config = {"name": name, "subjects": [f"{name}.>"], "description": description}
            await pace(self.rng.uniform(0.1, 6.0), why="the rate of the load")
            replicas = self.rng.choice((1, 3, 3))
            operation = self.rng.choice(
                ("UPDATE", "UPDATE", "PEER.REMOVE", "CANCEL_MOVE", "LEADER.STEPDOWN", "INFO", "DELETE")
            )
            if expected.certain and not expected.exists:
                operation = "CREATE"
            fields, target = {
                "CREATE": ({**config, "num_replicas": replicas}, Expected(True, replicas, description)),
                "UPDATE": ({**config, "num_replicas": replicas}, Expected(True, replicas, description)),
                "PEER.REMOVE": ({"peer": self.rng.choice(list(self.nodes.values())).name}, None),
                "CANCEL_MOVE": ({}, Expected(exists=True, description=expected.description)),
                "DELETE": ({}, Expected()),
            }.get(operation, ({}, None))
            certain, expected.certain = expected.certain, expected.certain and target is None
            response = await self.request(f"STREAM.{operation}.{name}", **fields)
            error = response["error"]["err_code"] if response is not None and "error" in response else 0
            if response is None or error in INDETERMINATE_ERRORS:
                continue
            expected.certain = certain
            if error == NOT_FOUND and operation == "DELETE":
                error = 0  # a previous leader applied the delete before failing
            if error == NOT_FOUND and expected.exists and certain:
                raise InvariantError(f"stream {name} was lost: {response}")
            if not error and target is not None:
                expected.exists, expected.replicas = target.exists, target.replicas
                expected.description = target.description

    # Fault injection.

    async def _inject_faults(self, nursery: trio.Nursery) -> None:
        pause_s = self.rng.choice((0.5, 2.0, 8.0))
        while True:
            await pace(self.rng.uniform(0, pause_s), why="the rate of the faults")
            number = self.rng.choice(sorted(self.nodes))
            node = self.nodes[number]
            match self.rng.choice(
                ("kill", "kill", "start", "start", "start", "cut", "isolate", "heal", "heal", "server")
            ):
                case "kill" if node.worker is not None:
                    self._kill(node)
                case "start" if node.worker is None:
                    self._start(node, nursery)
                case "cut":
                    self.stats.partitions += 1
                    self._partitions.add(frozenset((number, self.rng.choice(sorted(self.nodes.keys() - {number})))))
                case "isolate":
                    self.stats.partitions += 1
                    self._partitions |= {frozenset((number, other)) for other in self.nodes if other != number}
                case "heal":
                    self._partitions.clear()
                case "server" if self.rng.random() < 0.3:
                    call = self.rng.choice(("SERVER.REMOVE", "SERVER.EVACUATE", "META.LEADER.STEPDOWN"))
                    fields = {} if call.startswith("META") else {"peer": node.name}
                    self.stats.removals += call == "SERVER.REMOVE"
                    nursery.start_soon(lambda call=call, fields=fields: self.request(call, SYSTEM, **fields))

    def _kill(self, node: Node) -> None:
        self.log(f"{node.name} is killed")
        self.stats.kills += 1
        node.kill()
        self._update_links()
        for other in self.nodes.values():
            if other.worker is not None:
                other.core.nodes.mark_offline(node.number)

    def _start(self, node: Node, nursery: trio.Nursery) -> None:
        self.log(f"{node.name} starts")
        nursery.start_soon(node.run)

    async def run(self) -> None:
        """Run the workload and faults, then wait for convergence. Raise InvariantError on a violation."""
        async with trio.open_nursery() as nursery:
            for node in self.nodes.values():
                self._start(node, nursery)
            await trio.testing.wait_all_tasks_blocked()
            nursery.start_soon(self._run_ticks)
            async with trio.open_nursery() as workload:
                for number in range(self.rng.randint(2, 5)):
                    workload.start_soon(self._run_client, f"S{number}")
                await pace(self.rng.uniform(0, 10), why="the clients start before the faults")
                workload.start_soon(self._inject_faults, nursery)
                await pace(FAULT_PHASE_S, why="the length of the faults")
                workload.cancel_scope.cancel()
            self.log("all faults healed")
            self._partitions.clear()
            # A removed node only rejoins after a restart.
            for node in self.nodes.values():
                if node.worker is not None and self.stats.removals:
                    self._kill(node)
            for node in self.nodes.values():
                if node.worker is None:
                    self._start(node, nursery)
            healed = trio.current_time()
            # Creating a stream proves that the meta group has recovered.
            last = self.expected["LAST"] = Expected(exists=True, replicas=3)
            config = {"name": "LAST", "subjects": ["LAST.>"], "num_replicas": last.replicas}
            response = problem = None

            async def create() -> bool:
                nonlocal response
                response = await self.request("STREAM.CREATE.LAST", **config)
                return response is not None and "error" not in response

            async def has_converged() -> bool:
                nonlocal problem
                if problem := self.convergence_error():
                    await self._cancel_evacuations()
                return not problem

            await eventually(
                create,
                within_s=SETTLE_S,
                poll_s=0.25,
                error=lambda: InvariantError(f"could not create a stream within {SETTLE_S:.0f} s: {response}"),
            )
            await eventually(
                has_converged,
                within_s=healed + SETTLE_S - trio.current_time(),
                poll_s=0.25,
                error=lambda: InvariantError(f"not converged after {SETTLE_S:.0f} s: {problem}"),
            )
            self.stats.settled_s = trio.current_time() - healed
            self.stats.entries = len(self.groups.by_number[META].log)
            nursery.cancel_scope.cancel()
        for node in self.nodes.values():
            node.kill()

    async def _cancel_evacuations(self) -> None:
        """Cancel the moves that wait for a further node, because none will join."""
        machine = next(iter(self.nodes.values())).core.meta.machine
        for assignment in list(machine.by_group.values()):
            is_full = {*assignment.peers, *assignment.leaving_peers} >= self.nodes.keys()
            if assignment.awaits_replacement(machine.removed) and is_full:
                await self.request(f"STREAM.CANCEL_MOVE.{assignment.config.name}")
                self.expected[assignment.config.name].replicas = 0

    def convergence_error(self) -> str:
        """Describe why the cluster has not converged, or return an empty string if it has."""
        machines = [node.core.meta.machine for node in self.nodes.values() if node.worker is not None]
        if len(machines) < len(self.nodes):
            return "not all nodes are running"
        machine = machines[0]
        if len({state.applied for state in machines}) > 1 or len(machine.nodes) < len(self.nodes):
            return f"nodes have applied {[state.applied for state in machines]} entries, {len(machine.nodes)} are meta peers"
        for name, expected in self.expected.items():
            assignment = machine.assignments.get(("$G", name))
            if expected.certain and expected.exists != (assignment is not None):
                return f"stream {name} should {'' if expected.exists else 'not '}exist"
            if (
                assignment is not None
                and expected.certain
                and expected.replicas not in (0, assignment.config.num_replicas)
            ):
                return f"stream {name} has {assignment.config.num_replicas} replicas, not {expected.replicas}"
            if assignment is not None and expected.certain and expected.description != assignment.config.description:
                return f"stream {name} has the description {assignment.config.description}, not {expected.description}"
        for number, group in self.groups.by_number.items():
            assignment = machine.by_group.get(number)
            hosts = {node for node, _ in group.members}
            holders = set(group.replicas)
            if number == META:
                continue
            if assignment is None and holders:
                return f"group {number} is deleted but still has replicas on {holders}"
            if assignment is None:
                continue
            if assignment.move_index or assignment.previous_hosts or hosts != set(assignment.peers) or holders != hosts:
                return f"group {number} has voters {hosts} and replicas on {holders}: {assignment}"
            if (descriptions := self._list_descriptions(number))[-1] != assignment.config.description:
                return (
                    f"group {number} has the descriptions {descriptions}, and reports {assignment.config.description}"
                )
            if assignment.lacks_peers:
                return f"group {number} is on {assignment.peers} only"
            serving = [
                node.number for node in self.nodes.values() if node.worker is not None and node.worker.serves(number)
            ]
            if serving != [group.leader]:
                return f"group {number} is served by {serving} but led by {group.leader}"
        missing = machine.by_group.keys() - self.groups.by_number.keys()
        return f"groups {missing} were never created" if missing else ""


class _InlineExecutor:
    """Runs a job at once. A thread would follow real time, and would go on writing after its node was killed."""

    def submit(self, job: Callable[..., None], *arguments: object) -> Future[None]:
        result = Future[None]()
        result.set_result(job(*arguments))
        return result


@contextmanager
def _simulated_clock(rng: random.Random) -> Iterator[None]:
    """Patch modules to use simulated time, and make meta snapshots more frequent."""
    clock = SimpleNamespace(
        time_ns=lambda: EPOCH_NS + int(trio.current_time() * 1e9), monotonic_ns=lambda: int(trio.current_time() * 1e9)
    )
    with ExitStack() as stack:
        for module in (server, meta_leader, leaders, membership):
            stack.enter_context(patch.object(module, "time", clock))
        stack.enter_context(patch.object(meta_store, "CHECKPOINT_ENTRIES", rng.choice((3, 10, 256))))
        stack.enter_context(patch.object(meta_store, "ThreadPoolExecutor", lambda *_: _InlineExecutor()))
        yield


def simulate(seed: int, directory: Path, *, on_log: Callable[[str], None] = lambda line: None) -> RunStats:
    """Run the simulation for `seed`, deterministically. Raise InvariantError on a violation."""
    trio._core._run._ALLOW_DETERMINISTIC_SCHEDULING = True
    trio._core._run._r.seed(seed)
    random.seed(seed)
    results: list[RunStats] = []

    async def run() -> None:
        simulation = Simulation(seed, directory, on_log)
        await simulation.run()
        results.append(simulation.stats)

    with _simulated_clock(random.Random(seed)):
        trio.run(run, clock=trio.testing.MockClock(autojump_threshold=0))
    return results[0]
