"""Randomized workload for a cluster: client churn, traffic and server faults."""

from __future__ import annotations

import random
import signal
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

import trio

from tests.cluster.soak.client import Ledger, SoakClient, connect_client
from tests.cluster.soak.members import ACCOUNTS, Member
from tests.kit.eventually import pace
from tests.kit.ports import free_ports
from tests.kit.servers import ServerKind

SUBJECTS = (*(f"s.{number}" for number in range(6)), *(f"w.{first}.{last}" for first in range(3) for last in "xy"))
"""Subjects for random traffic. Loss detection uses separate subjects."""
PATTERNS = (*SUBJECTS, *SUBJECTS, "s.*", "w.>", "w.*.x", "w.1.*", "w.*.*", ">")
QUEUES = ("", "", "q1", "q2")
FENCE = "audit.fence"
STEADY = "steady"
CLIENTS_MAX = 40
LOG_CHARACTERS = 30_000
LARGE = b" " + b"x" * 70_000


@dataclass(frozen=True)
class Origin:
    """The server, publisher and padding size of a loss-detection message."""

    member: Member
    client: str
    extra_bytes: int = 0


class SoakCluster:
    """The servers of a soak run, their clients and the published messages."""

    def __init__(self, members: Sequence[Member], *, rng: random.Random, nursery: trio.Nursery) -> None:
        self.members = list(members)
        self.rng = rng
        self.ledger = Ledger()
        self.traffic_lock = trio.Lock()
        self.published = 0
        self.steady_from: dict[str, Origin] = {}
        self.history: list[str] = []
        self._nursery = nursery
        self._client_count = 0

    @property
    def up(self) -> list[Member]:
        """The members that are currently serving clients."""
        return [member for member in self.members if member.is_up]

    def log_event(self, event: str) -> None:
        """Record an event for the failure report."""
        self.history.append(f"{trio.current_time():.3f} {event}")

    def next_message_id(self, account: str) -> str:
        self.published += 1
        return f"{account}.{self.published}"

    async def connect(self, member: Member, account: str, *subjects: str) -> SoakClient:
        """Connect a client to `member` and subscribe it to `FENCE` and `subjects`."""
        self._client_count += 1
        client = await connect_client(
            member.client_port,
            name=f"{account}{self._client_count}@{member.name}",
            account=account,
            ledger=self.ledger,
            nursery=self._nursery,
        )
        for subject in (FENCE, *subjects):
            await client.subscribe(subject)
        return client

    async def connect_audit_clients(self, member: Member) -> None:
        """Ensure that `member` has a probe client and a permanent subscriber in each account."""
        for account in ACCOUNTS:
            if account not in member.probers:
                prober = await self.connect(member, account)
                await prober.subscribe(f"_INBOX.{prober.name}.>")
                member.probers[account] = prober
            if account not in member.steady:
                member.steady[account] = await self.connect(member, account, f"{STEADY}.*")

    # Clients

    async def churn(self) -> None:
        """Perform one random connect, disconnect, subscribe or unsubscribe."""
        member = self.rng.choice(self.up or self.members)
        action = self.rng.random()
        total = sum(len(node.clients) for node in self.members)
        try:
            if action < 0.25 and total < CLIENTS_MAX:
                client = await self.connect(member, self.rng.choice(ACCOUNTS))
                for _ in range(self.rng.randint(1, 4)):
                    await self._subscribe(client)
                member.clients.append(client)
            elif action < 0.4 and member.clients:
                client = member.clients.pop(self.rng.randrange(len(member.clients)))
                client.clear_subscriptions()
                await client.close()
            elif member.clients:
                client = self.rng.choice(member.clients)
                sids = [sid for sid, subscription in client.subscriptions.items() if subscription.subject != FENCE]
                if sids and self.rng.random() < 0.5:
                    await client.unsubscribe(self.rng.choice(sids))
                else:
                    await self._subscribe(client)
        except (OSError, trio.BrokenResourceError):
            pass  # The server went down.

    async def _subscribe(self, client: SoakClient) -> None:
        await client.subscribe(self.rng.choice(PATTERNS), queue=self.rng.choice(QUEUES))

    # Traffic

    def start_traffic(self) -> None:
        """Publish continuously on every server, pausing while another task holds `traffic_lock`."""
        self._nursery.start_soon(self._publish_forever)

    async def _publish_forever(self) -> None:
        while True:
            async with self.traffic_lock:
                for member in self.up:
                    for account, prober in list(member.probers.items()):
                        await self._publish(member, account, prober)
            await pace(0.003, why="the rate of the load")

    async def _publish(self, member: Member, account: str, prober: SoakClient) -> None:
        message = self.next_message_id(account)
        large = LARGE if self.rng.random() < 0.01 else b""
        if self.rng.random() < 0.3:
            self.steady_from[message] = Origin(member, prober.name, len(large))
            await prober.publish(f"{STEADY}.{self.rng.randrange(3)}", message.encode() + large)
        else:
            await prober.publish(self.rng.choice(SUBJECTS), message.encode() + large)

    # Servers

    async def inject_fault(self) -> None:
        """Kill, stop or pause one or two random servers, or kill their routers."""
        victims = self.rng.sample(self.up, k=min(len(self.up), self.rng.choice((1, 1, 1, 2))))
        for victim in victims:
            action = self.rng.choice(("kill", "kill", "stop", "hold", "role"))
            self.log_event(f"{action} {victim.name}")
            if action == "hold":
                await victim.pause(self.rng.uniform(0.2, 1.5))
            elif action == "stop":
                await victim.terminate(signal.SIGTERM)
            elif action == "kill" or not victim.kill_router():
                await victim.terminate(signal.SIGKILL)
            await pace(self.rng.choice((0, 0, 0.05, 0.3)), why="varies the time between faults")

    async def heal(self) -> None:
        """Bring all servers up and connect their audit clients."""
        for member in self.rng.sample(self.members, k=len(self.members)):
            if not member.is_up:
                if member.server is None:
                    await member.start()
                else:
                    await member.wait_for_server_id()
                self.log_event(f"up {member.name}")
            await pace(self.rng.choice((0, 0, 0.1)), why="varies the time between starts")
        for member in self.members:
            await self.connect_audit_clients(member)


@asynccontextmanager
async def open_soak_cluster(*, seed: int, ours: int, real: int, logs: Path | None = None) -> AsyncIterator[SoakCluster]:
    """Yield a stopped cluster; call `heal` to start it. On exit, kill all servers and save the logs of a failed run."""
    rng = random.Random(seed)
    kinds = [ServerKind.NATSFLEET] * ours + [ServerKind.NATS_SERVER] * real
    # Ports do not depend on the seed, so runs with the same seed can overlap.
    ports = free_ports(2 * len(kinds))
    members = [
        Member(kind, number=index, client_port=ports[2 * index], cluster_port=ports[2 * index + 1])
        for index, kind in enumerate(kinds)
    ]
    for member in members:
        # As in most deployments, all servers share one route list that includes their own address.
        member.route_ports = [other.cluster_port for other in members]
    try:
        async with trio.open_nursery() as nursery:
            yield SoakCluster(members, rng=rng, nursery=nursery)
            nursery.cancel_scope.cancel()
    except BaseExceptionGroup as group:
        _save_logs(members, logs)
        # Unwrap a single exception.
        raise group.exceptions[0] if len(group.exceptions) == 1 else group from None
    finally:
        with trio.CancelScope(shield=True):
            for member in members:
                await member.terminate(signal.SIGKILL)


def _save_logs(members: list[Member], directory: Path | None) -> None:
    """Write the log tail of every server instance to `directory`."""
    if directory is None:
        return
    directory.mkdir(parents=True, exist_ok=True)
    for member in members:
        if member.server is not None:
            member.logs.append(member.server.log_text())
        for number, text in enumerate(member.logs):
            (directory / f"{member.name}-{number}.log").write_text(text[-LOG_CHARACTERS:])
