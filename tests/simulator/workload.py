"""Plays a script on a cluster, while clients publish and consume."""

from __future__ import annotations

import random
from contextlib import nullcontext

import trio

from tests.faults.history.checker import check
from tests.faults.history.clients import Client, Recorder
from tests.faults.history.records import Publish
from tests.faults.history.report import describe
from tests.faults.history.runs import summarize
from tests.faults.history.streams import list_subjects
from tests.kit.eventually import every, pace
from tests.simulator.actions import ACTIONS, convert_arguments
from tests.simulator.backups import Backups
from tests.simulator.buckets import Buckets
from tests.simulator.changes import Changes
from tests.simulator.cluster import Cluster
from tests.simulator.devices import Devices, MqttPublish
from tests.simulator.events import Events
from tests.simulator.faults import Faults
from tests.simulator.ledger import Ledger
from tests.simulator.marks import LeftOutError
from tests.simulator.object_store import ObjectStore
from tests.simulator.placement import Placement
from tests.simulator.readers import Readers
from tests.simulator.recovery import Recovery
from tests.simulator.scripts import CHECK, Script, Step
from tests.simulator.site_faults import SiteFaults
from tests.simulator.streams import LEDGER, SUITABLE, Setting
from tests.simulator.tenant import Tenant
from tests.simulator.tier_changes import TierChanges
from tests.simulator.tier_checks import TierChecks
from tests.simulator.tier_faults import TierFaults
from tests.simulator.waivers import Waivers

PUBLISH_INTERVAL_S = 0.2
MQTT_SHARE = 0.6
LEFT_OUT = "left out: "


class Workload:
    def __init__(self, cluster: Cluster, script: Script) -> None:
        self._cluster, self._script, self._rng = cluster, script, random.Random(f"workload {script.seed}")
        self._recorder = recorder = Recorder()
        self._clients = clients = {name: Client(cluster, name, recorder) for name in cluster.servers}
        self._waivers = waivers = Waivers(cluster, recorder)
        self._ledger, self._backups = Ledger(cluster, recorder, waivers), Backups(cluster, recorder)
        self._devices = Devices(cluster, recorder)
        changes = Changes(cluster, clients, recorder)
        checked = changes, self._ledger, self._devices, self._backups, Tenant(cluster)
        self._events, faults = Events(cluster, recorder), Faults(cluster, recorder, waivers)
        checked += self._events, Buckets(cluster), Readers(cluster, recorder)
        self._store = ObjectStore(cluster, recorder, script.seed)
        self._tiers = TierChecks(cluster, self._store, recorder, waivers)
        self._recovery = Recovery(cluster, clients, *checked, self._tiers)
        owners = faults, SiteFaults(cluster, faults, self._events), Placement(cluster, waivers), *checked
        owners += TierFaults(self._store, faults), TierChanges(cluster, clients, recorder, changes, self._ledger)
        self._owners = {type(owner): owner for owner in owners}

    async def play(self) -> None:
        """Return after the last check, or after the first that shows a failure."""
        background = self._cluster.nursery
        self._store.install()
        for node in self._cluster.servers.values():
            node.start()
        await self._recovery.create_streams(self._draw_node())
        for client in (*self._clients.values(), *self._devices.by_node.values(), *self._events.clients):
            background.start_soon(client.run)
        if LEDGER in self._script.streams:
            background.start_soon(self._ledger.consume, self._draw_node())
        background.start_soon(self._publish_steadily)
        if self._script.sites:
            background.start_soon(self._record_steadily)
            background.start_soon(self._events.audit_backlogs, self._draw_node())
        steps = iter([Step(0, CHECK), *self._script.steps, Step(0, CHECK)])
        for first in steps:
            async with trio.open_nursery() as running:
                step = first
                while step.action != CHECK:
                    await pace(step.delay_s, why="the step is not due")
                    running.start_soon(self._perform, step)
                    step = next(steps)
            await pace(step.delay_s, why="the step is not due")
            await self._check()
            if self._list_failures():
                return

    async def _check(self) -> None:
        self._cluster.log.write("script", CHECK)
        self._waivers.apply()
        await self._recovery.check(self._draw_node())
        self._waivers.begin_round()
        self._cluster.log.write("script", f"ended: {CHECK}")

    def _list_failures(self) -> list[str]:
        history = self._recorder.history
        findings = [describe(finding, history) for finding in check(history)]
        for owner in (self._ledger, self._backups, self._events, self._tiers):
            findings += owner.list_failures()
        return findings

    def finish(self) -> list[str]:
        self._cluster.log.write("script", summarize(self._recorder.history))
        if Setting.TIERS in self._script.settings:
            self._cluster.log.write("script", self._tiers.summarize())
        return self._list_failures()

    async def _perform(self, step: Step) -> None:
        action, log = ACTIONS[step.action], self._cluster.log
        text = " ".join([step.action, *step.arguments])
        try:
            arguments = convert_arguments(step, self._script, self._cluster.find)
            text = " ".join([step.action, *(getattr(each, "name", str(each)) for each in arguments)])
            log.write("script", text)
            if action.owner is Faults:
                self._waivers.on_fault()
            with self._events.disturb() if action.owner is Faults else nullcontext():
                await action.method(self._owners[action.owner], *arguments)
        except LeftOutError as error:
            log.write("script", f"{LEFT_OUT}{text}, because {error}")
        else:
            log.write("script", f"ended: {text}")

    async def _publish_steadily(self) -> None:
        if not (streams := [stream for stream in self._script.streams if stream in SUITABLE["Published"]]):
            return
        async for _ in every(PUBLISH_INTERVAL_S):
            if self._tiers.wants_silence:
                continue
            stream = self._rng.choice(streams)
            node, subject = self._draw_node(), self._rng.choice(list_subjects(stream))
            if stream == LEDGER and self._devices.by_node and self._rng.random() < MQTT_SHARE:
                await self._devices.by_node[node].send(stream, MqttPublish(subject, qos=self._rng.choice((1, 2))))
            else:
                await self._clients[node].send(stream, Publish(subject))

    async def _record_steadily(self) -> None:
        async for _ in every(PUBLISH_INTERVAL_S):
            if self._tiers.wants_silence:
                continue
            await self._events.record_unless_idle(self._rng.choice(list(self._cluster.hub.sites.values())))

    def _draw_node(self) -> str:
        return self._rng.choice(list(self._clients))
