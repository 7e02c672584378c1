"""Checks that the cluster works again once the faults have ended, and reads every stream for the history checker."""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial

import trio

from services.shared.process.role_plan import JETSTREAM_ROLE
from tests.faults.history.clients import Client
from tests.faults.history.records import CreateStream, Publish, Stream, Update
from tests.faults.history.streams import STREAMS, list_subjects
from tests.kit.eventually import eventually
from tests.simulator.cluster import CONNECTION_ERRORS, TIMEOUT_S, Cluster
from tests.simulator.ledger import LEDGER, MIRROR, Ledger

RECOVERY_S = 60.0
"""The virtual time within which each condition must hold."""


class Recovery:
    def __init__(self, cluster: Cluster, clients: Mapping[str, Client], ledger: Ledger) -> None:
        self._cluster, self._clients, self._ledger = cluster, clients, ledger
        self._first_tasks: Counter[str] | None = None

    async def create_ledger(self, via: str) -> None:
        await self._wait(f"{LEDGER.name} to be created", partial(self._ledger.create, via))

    async def check(self, via: str) -> None:
        """Afterwards each stream has its first configuration, and all its replicas are current."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._check_ledger, via)
            for stream in STREAMS:
                nursery.start_soon(self._check_stream, stream, via)
        for name in self._cluster.servers:
            await self._wait(f"{name} to be healthy", partial(self._find_health_problem, name), is_obstacle=True)
        await self._check_tasks()

    async def _check_tasks(self) -> None:
        """The JetStream roles together must come back to the tasks that they had at the first check."""
        if self._first_tasks is None:
            self._first_tasks = self._count_tasks()
        await self._wait("tasks to end", lambda: dict(self._count_tasks() - self._first_tasks), is_obstacle=True)

    def _count_tasks(self) -> Counter[str]:
        roles = (node.roles[JETSTREAM_ROLE] for node in self._cluster.servers.values())
        return Counter(task.name for role in roles for task in role.process.tasks)

    async def _check_stream(self, stream: Stream, via: str) -> None:
        call = partial(self._clients[via].call, stream, timeout_s=TIMEOUT_S)

        async def restore() -> bool:
            return await call(Update()) or (await call(CreateStream()) and await call(Update()))

        await self._wait(f"{stream.name} to accept an update", restore)
        await self._check_messages(stream, via)

    async def _check_ledger(self, via: str) -> None:
        ledger = self._ledger
        await self._wait(f"{LEDGER.name} to answer", partial(ledger.check_revision, via))
        await self._wait(f"{LEDGER.name} to drop its placement", partial(ledger.update, via, placement=None))
        await self._wait(f"{LEDGER.name} to scale back", partial(ledger.update, via, num_replicas=3))
        await self._check_messages(LEDGER, via)
        messages = ledger.list_acknowledged()

        async def is_mirrored() -> bool:
            return await self._clients[via].read(MIRROR) and ledger.is_mirrored(messages)

        await self._wait(f"the consumer of {LEDGER.name} to get all messages", partial(ledger.has_delivered, messages))
        await self._wait(f"{MIRROR.name} to have all messages", is_mirrored)
        await self._wait_settled(MIRROR, via)

    async def _check_messages(self, stream: Stream, via: str) -> None:
        client, publish = self._clients[via], Publish(list_subjects(stream)[0])
        await self._wait(f"{stream.name} to store a message", partial(client.call, stream, publish))
        await self._wait(f"{stream.name} to be read", partial(client.read, stream))
        await self._wait_settled(stream, via)

    async def _wait_settled(self, stream: Stream, via: str) -> None:
        async def find_obstacle() -> str:
            info = await self._cluster.request(via, f"$JS.API.STREAM.INFO.{stream.name}")
            if "error" in info:
                return info["error"]["description"]
            cluster = info["cluster"]
            current = [peer for peer in cluster.get("replicas", []) if peer["current"]]
            return (
                "" if "desired" not in cluster and len(current) + 1 == info["config"]["num_replicas"] else str(cluster)
            )

        await self._wait(f"the replicas of {stream.name} to be current", find_obstacle, is_obstacle=True)

    async def _find_health_problem(self, name: str) -> str:
        with suppress(*CONNECTION_ERRORS):
            async with self._cluster.client(name, "sys") as js:
                health = (await js.request(f"$SYS.REQ.SERVER.{js.client.info['server_id']}.HEALTHZ")).json()
                return "" if health.get("data", {}).get("status") == "ok" else str(health.get("data") or health)
        return "no answer"

    async def _wait(
        self, what: str, probe: Callable[[], Awaitable[object] | object], *, is_obstacle: bool = False
    ) -> None:
        """Wait until the probe returns true. With `is_obstacle`, wait until it returns an empty description."""
        last: object = None

        async def holds() -> bool:
            nonlocal last
            if isinstance(last := probe(), Awaitable):
                last = await last
            return bool(last) != is_obstacle

        def describe() -> AssertionError:
            return AssertionError(f"waited {RECOVERY_S:g} s for {what}" + (f"\n{last}" if is_obstacle else ""))

        await eventually(holds, within_s=RECOVERY_S, poll_s=0.25, error=describe)
