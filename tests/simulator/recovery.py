"""Checks that the cluster works again once the faults have ended, and reads every stream for the history checker."""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

import trio

from natsfleet.shared.wire.edge import RECORDS_STREAM
from tests.faults.history.clients import CONNECTION_ERRORS, Client
from tests.faults.history.records import CreateStream, Publish, Stream, Update
from tests.faults.history.streams import STREAMS, list_subjects
from tests.kit.eventually import eventually
from tests.simulator import leftovers
from tests.simulator.backups import Backups
from tests.simulator.buckets import Buckets
from tests.simulator.changes import Changes
from tests.simulator.cluster import TENANT_ACCOUNT, TENANT_USER, TIMEOUT_S, Cluster
from tests.simulator.devices import STREAMS_OF_MQTT, Devices
from tests.simulator.edge import Site
from tests.simulator.events import Events, name_copy
from tests.simulator.ledger import Ledger
from tests.simulator.marks import Failure
from tests.simulator.readers import Readers
from tests.simulator.streams import BACKUP, BUCKETS, COPIES, LEDGER, MIRROR, SETTINGS, SUITABLE, Setting
from tests.simulator.tenant import Tenant
from tests.simulator.tier_checks import TierChecks

RECOVERY_S = 60.0
"""The virtual time within which each condition must hold."""
POLL_S = 0.25
OLD_MESSAGES = 16
OLD_MESSAGE_BYTES = 100
"""A tiered stream begins with these, which fill objects of several chunks."""


@dataclass
class Recovery:
    """Each `find` method returns what is still wrong, or an empty string."""

    cluster: Cluster
    clients: Mapping[str, Client]
    changes: Changes
    ledger: Ledger
    devices: Devices
    backups: Backups
    tenant: Tenant
    events: Events
    buckets: Buckets
    readers: Readers
    tiers: TierChecks
    first_tasks: Counter[str] | None = None

    async def create_streams(self, via: str) -> None:
        """The first check creates the other streams."""
        await self._wait_healthy()
        for stream, owner in ((LEDGER, self.ledger), (BACKUP, self.backups)):
            if stream.name in self.cluster.streams:
                await eventually(partial(owner.create, via), within_s=RECOVERY_S, what=f"{stream.name} to be created")
        for site in self.cluster.hub.sites.values():
            await self.cluster.hub.enrol(site)
        if self.cluster.hub.sites:
            await eventually(partial(self.buckets.fill, via), within_s=RECOVERY_S, what="the first keys to be written")

    async def check(self, via: str) -> None:
        """Afterwards each stream has its first configuration, and all its replicas are current."""
        async with trio.open_nursery() as nursery:
            for stream in self.cluster.streams.values():
                if stream == LEDGER:
                    nursery.start_soon(self._check_ledger, via)
                elif stream == BACKUP:
                    nursery.start_soon(_wait, f"{stream.name} to be restored", partial(self._find_backup_problem, via))
                elif stream in STREAMS:
                    nursery.start_soon(_wait, f"{stream.name} to work", partial(self._find_problem, stream, via))
            if self.tenant.is_used:
                nursery.start_soon(self._check_tenant, via)
            if self.cluster.hub.sites:
                nursery.start_soon(self._check_sites, via)
        await self._wait_healthy()
        if Setting.TIERS in self.cluster.settings:
            with self.tiers.silence():
                await self._check_tiers(via)
        await self._check_leftovers()

    # Streams

    async def _find_problem(self, stream: Stream, via: str) -> str:
        """This starts over after each failure, because a deletion that has timed out can still run."""
        call = partial(self.clients[via].call, stream, timeout_s=TIMEOUT_S)
        if not (await call(Update()) or (await call(CreateStream()) and await call(Update()))):
            return "it takes no update"
        return await self._find_message_problem(stream, via)

    async def _find_message_problem(self, stream: Stream, via: str) -> str:
        if not await self.clients[via].call(stream, Publish(list_subjects(stream)[0])):
            return "it stores no message"
        return await self._find_read_problem(stream, via)

    async def _find_read_problem(self, stream: Stream, via: str) -> str:
        if problem := await self._find_placement_problem(stream.name, via):
            return problem
        return "" if await self.changes.read_settled(stream, via) else "it cannot be read"

    async def _find_placement_problem(self, name: str, via: str, *, user: str = "app") -> str:
        """An evacuation that has found no replacement waits for a new node, so this cancels it."""
        info = await self.cluster.request(via, f"$JS.API.STREAM.INFO.{name}", user=user)
        if "error" in info:
            return info["error"]["description"]
        cluster = info["cluster"]
        if "waiting for a server that can replace" in str(cluster.get("desired")):
            await self.cluster.change(via, f"STREAM.CANCEL_MOVE.{name}", user=user)
        current = [peer for peer in cluster.get("replicas", []) if peer["current"]]
        is_settled = "desired" not in cluster and len(current) + 1 == info["config"]["num_replicas"]
        return "" if is_settled else f"its replicas are not current: {cluster}"

    async def _find_backup_problem(self, via: str) -> str:
        await self.backups.restore_if_missing(via)
        return await self._find_read_problem(BACKUP, via)

    async def _check_ledger(self, via: str) -> None:
        ledger, name = self.ledger, LEDGER.name

        async def find_problem() -> str:
            if await ledger.reset(via):
                return await self._find_message_problem(LEDGER, via)
            return await self._find_placement_problem(name, via) or "it takes no update"

        async def find_uncopied(copy: Stream) -> object:
            # A mirror that differs from its origin stops, and reports that.
            may_differ = copy == MIRROR and ledger.may_have_lost_tail
            return await self._find_read_problem(copy, via) or ledger.list_uncopied(
                copy, [] if may_differ else messages
            )

        await _wait(f"{name} to enforce its configuration", partial(ledger.check_revision, via))
        await _wait(f"{name} to work", find_problem)
        if self.devices.by_node:
            await self._check_devices(via)
        messages = ledger.list_acknowledged()
        await _wait(f"the consumer of {name} to get these messages", partial(ledger.list_undelivered, messages))
        for copy in COPIES:
            if copy.name in self.cluster.streams:
                await _wait(f"{copy.name} to have these messages", partial(find_uncopied, copy))

    async def _check_devices(self, via: str) -> None:
        for node in self.devices.by_node:
            await _wait(f"the MQTT device of {node} to work", partial(self.devices.find_problem, node))
        for name in STREAMS_OF_MQTT:
            await _wait(f"{name} to work", partial(self._find_placement_problem, name, via))
        await _wait(f"{LEDGER.name} to be read", partial(self._find_read_problem, LEDGER, via))

    async def _check_tenant(self, via: str) -> None:
        async def list_streams() -> list[str]:
            response = await self.cluster.request(via, "$JS.API.STREAM.NAMES", user=TENANT_USER)
            return ["unknown"] if "error" in response else response["streams"] or []

        async def find_problems() -> list[str]:
            problems = [
                await self._find_placement_problem(name, via, user=TENANT_USER) for name in await list_streams()
            ]
            return list(filter(None, problems))

        async def purge() -> list[str]:
            await self.cluster.change(via, f"ACCOUNT.PURGE.{TENANT_ACCOUNT}", user="sys")
            return await list_streams()

        await _wait("the streams of the tenant to work", find_problems)
        await self._wait_healthy()
        await _wait("the streams of the tenant to be deleted", purge)

    # Tiers

    async def _check_tiers(self, via: str) -> None:
        """The first check reads nothing back, so that the caches are empty when the faults begin."""
        is_first = self.first_tasks is None
        if is_first:
            self.tiers.note_groups()
            await self._publish_old_messages(via)
        await _wait("the tiers to settle", self.tiers.find_problem)
        if is_first:
            return
        for stream in self.cluster.streams.values():
            await _wait(f"{stream.name} to be read from its tier", partial(self._find_read_problem, stream, via))
            if stream in SUITABLE["Published"]:
                replay = partial(self.readers.replay, stream, self.cluster.servers[via])
                await eventually(replay, within_s=RECOVERY_S, poll_s=POLL_S, what=f"a replay of {stream.name}")
        for site in self.cluster.hub.sites.values():
            await self._check_copy(site, via)
            await self._check_buckets(site, via)

    async def _publish_old_messages(self, via: str) -> None:
        for stream in self.cluster.streams.values():
            if stream not in SUITABLE["Published"]:
                continue
            subjects = list_subjects(stream)
            for number in range(OLD_MESSAGES - 1):
                await self.clients[via].send(stream, Publish(subjects[number % len(subjects)], OLD_MESSAGE_BYTES))
            await self.clients[via].call(stream, Publish(subjects[-1], OLD_MESSAGE_BYTES))

    # Sites

    async def _check_sites(self, via: str) -> None:
        """The buckets are compared before a further write, which could make a site notice what it has missed."""
        sites = self.cluster.hub.sites.values()
        for name in (RECORDS_STREAM, *(f"KV_{bucket}" for bucket in BUCKETS), *map(name_copy, sites)):
            await _wait(f"{name} to work", partial(self._find_placement_problem, name, via))
        for site in sites:
            await self._check_events(site, via)
            await self._check_buckets(site, via)
        write = partial(self.buckets.write_value, via, SETTINGS, "check")
        await eventually(write, within_s=RECOVERY_S, what="a key to be written")
        for site in sites:
            await self._check_buckets(site, via)

    async def _check_events(self, site: Site, via: str) -> None:
        await _wait(f"{site.name} to work", partial(self.events.find_site_problem, site))
        await self._check_copy(site, via)

    async def _check_copy(self, site: Site, via: str) -> None:
        find_missing = partial(self.events.find_missing, site, via, self.events.list_owed(site))
        await _wait(f"the hub to have each event of {site.name}", find_missing)

    async def _check_buckets(self, site: Site, via: str) -> None:
        await _wait(f"the buckets of {site.name} to equal the hub's", partial(self.buckets.find_difference, site, via))

    # Nodes

    async def _wait_healthy(self) -> None:
        for name in self.cluster.servers:
            await _wait(f"{name} to be healthy", partial(self._find_health_problem, name))

    async def _find_health_problem(self, name: str) -> str:
        if not self.cluster.servers[name].has_started:
            return "it is starting"
        with suppress(*CONNECTION_ERRORS):
            async with self.cluster.client(name, "sys") as js:
                health = (await js.request(f"$SYS.REQ.SERVER.{js.client.info['server_id']}.HEALTHZ")).json()
                return "" if health.get("data", {}).get("status") == "ok" else str(health.get("data") or health)
        return "no answer"

    async def _check_leftovers(self) -> None:
        """The JetStream roles together must come back to the tasks that they had at the first check."""
        cluster = self.cluster
        if self.first_tasks is None:
            self.first_tasks = leftovers.count_tasks(cluster)
        await _wait("tasks to end", lambda: dict(leftovers.count_tasks(cluster) - self.first_tasks))
        await _wait("the routers to hold no message", partial(leftovers.find_held_messages, cluster))
        await _wait("the nodes to have the same meta state", partial(leftovers.find_meta_difference, cluster))
        await _wait("the nodes to remove their old replicas", partial(leftovers.find_stray_replicas, cluster))


async def _wait(what: str, find_problem: Callable[[], Awaitable[object] | object]) -> None:
    problem: object = None

    async def holds() -> bool:
        nonlocal problem
        if isinstance(problem := find_problem(), Awaitable):
            problem = await problem
        return not problem

    def describe() -> Failure:
        return Failure(f"waited {RECOVERY_S:g} s for {what}\n{problem}")

    await eventually(holds, within_s=RECOVERY_S, poll_s=POLL_S, error=describe)
