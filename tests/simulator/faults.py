"""The faults of a script. Each action undoes its fault before it returns."""

from __future__ import annotations

import random
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

import trio

from natsfleet.shared.process.role_plan import JETSTREAM_ROLE, ROUTER_ROLE
from natsfleet.shared.system.removal import Removal
from natsfleet.tools.removal import remove_nodes
from tests.faults.history.clients import Recorder
from tests.faults.history.records import Fault, FaultKind
from tests.kit.eventually import pace
from tests.simulator.cluster import Cluster
from tests.simulator.damage import damage_file
from tests.simulator.machines import MACHINES
from tests.simulator.marks import LeftOutError, action
from tests.simulator.nodes import SECOND_ROUTER_ROLE, Node
from tests.simulator.processes import DISK_LATENCY_NS
from tests.simulator.tools import build_settings, run_tool
from tests.simulator.waivers import Waivers

POWER_CUT_WITHIN_S = 1.0
Offset = int
Server = Node
"""A node of the cluster, or a site."""


class Faults:
    def __init__(self, cluster: Cluster, recorder: Recorder, waivers: Waivers) -> None:
        self._cluster, self._network, self._history = cluster, cluster.network, recorder.history
        self._recorder, self._waivers = recorder, waivers
        self._affected: set[str] = set()

    # Processes

    @action
    async def kill(self, node: Server, seconds: float) -> None:
        with self.affect(f"the processes of {node.name}"):
            self._waivers.on_crash(node.name, has_lost_power=False)
            node.kill()
            await last(seconds)
            node.start()

    @action
    async def kill_router(self, node: Server, seconds: float) -> None:
        await self._kill_role(node, ROUTER_ROLE, seconds)

    @action
    async def kill_second_router(self, node: Server, seconds: float) -> None:
        _require_second_router(node)
        await self._kill_role(node, SECOND_ROUTER_ROLE, seconds)

    @action
    async def kill_jetstream(self, node: Server, seconds: float) -> None:
        await self._kill_role(node, JETSTREAM_ROLE, seconds)

    @action
    async def stop(self, node: Server, seconds: float) -> None:
        with self.affect(f"the processes of {node.name}"):
            await self._stop(node)
            await last(seconds)
            node.start()

    @action
    async def change_key(self, node: Node, seconds: float) -> None:
        """Restart a node with a new encryption key, or with its first one. Its disk must have room for that."""
        with self.affect(f"the processes of {node.name}"), self.affect(f"the disk space of {node.name}"):
            self._cluster.change_key(node)
            await self._stop(node)
            await last(seconds)
            node.start()
            await pace(0.01, why="the role stores its key")

    async def _stop(self, node: Node) -> None:
        if not await node.stop():
            self._waivers.on_crash(node.name, has_lost_power=False)

    @action
    async def pause(self, node: Server, seconds: float) -> None:
        await self._pause(node, tuple(node.specs), FaultKind.PAUSE, seconds)

    @action
    async def pause_router(self, node: Server, seconds: float) -> None:
        await self._pause(node, (ROUTER_ROLE,), FaultKind.PAUSE_ROUTER, seconds)

    @action
    async def pause_second_router(self, node: Server, seconds: float) -> None:
        _require_second_router(node)
        await self._pause(node, (SECOND_ROUTER_ROLE,), FaultKind.PAUSE_ROUTER, seconds)

    @action
    async def pause_jetstream(self, node: Server, seconds: float) -> None:
        await self._pause(node, (JETSTREAM_ROLE,), FaultKind.PAUSE_JETSTREAM, seconds)

    @action
    async def remove_node(self, node: Node, seconds: float) -> None:
        """Remove a node from the cluster. It joins again when it is restarted."""
        with self.affect(f"the processes of {node.name}"):
            self._waivers.on_wipe(node.name)
            via = next(name for name in self._cluster.servers if name != node.name)
            await self._cluster.change(via, "SERVER.REMOVE", {"peer": node.name, "force": True}, user="sys")
            await last(seconds)
            await node.stop()
            node.start()

    @action
    async def admin_remove(self, node: Node, seconds: float) -> None:
        """Remove a running node with `natsfleet admin remove`, and then restart it."""
        with self.affect(f"the processes of {node.name}"), self.affect(f"the disk space of {node.name}"):
            is_removed = await self._run_removal(node)
            await self._stop(node)
            await self._restart_after_removal(node, seconds, is_removed=is_removed)

    @action
    async def admin_remove_dead(self, node: Node, seconds: float) -> None:
        """Kill a node, remove it with `natsfleet admin remove`, and then start it."""
        with self.affect(f"the processes of {node.name}"), self.affect(f"the disk space of {node.name}"):
            if self._waivers.has_damaged:
                raise LeftOutError("a stream could keep only a replica whose damage nobody has noticed")
            self._waivers.on_crash(node.name, has_lost_power=False)
            node.kill()
            is_removed = await self._run_removal(node)
            await self._restart_after_removal(node, seconds, is_removed=is_removed)

    async def _run_removal(self, node: Node) -> bool:
        """The command runs without `--force`, so it excuses no loss."""
        others = [each for each in self._cluster.servers.values() if each is not node]
        command = partial(remove_nodes, build_settings(others, "sys"), Removal(nodes=(node.name,)))
        return await run_tool(f"admin remove {node.name}", command, self._cluster.log)

    async def _restart_after_removal(self, node: Node, seconds: float, *, is_removed: bool) -> None:
        """After an exit code of 0, the operator throws the node's disk away."""
        if is_removed:
            node.cut_power()
            shutil.rmtree(node.directory)
        await last(seconds)
        node.start()
        await pace(0.01, why="the role creates its store")

    async def _kill_role(self, node: Node, role: str, seconds: float) -> None:
        with self.affect(f"the processes of {node.name}"):
            if role == JETSTREAM_ROLE:
                self._waivers.on_crash(node.name, has_lost_power=False)
            node.kill_role(role)
            await last(seconds)
            node.start_role(role)

    async def _pause(self, node: Node, roles: tuple[str, ...], kind: FaultKind, seconds: float) -> None:
        with self.affect(f"the processes of {node.name}"), self._record(kind, node):
            processes = [node.roles[role].process for role in roles]
            for process in processes:
                process.pause()
            await last(seconds)
            for process in processes:
                process.resume()

    # The network

    @action
    async def isolate(self, node: Server, seconds: float) -> None:
        with self._network.cut(*self._network.list_directions(node.interface)), self._record(FaultKind.CUT, node):
            await last(seconds)

    @action
    async def cut(self, sender: Server, receiver: Server, seconds: float) -> None:
        """Hold the bytes in one direction."""
        with self._network.cut((sender.interface, receiver.interface)), self._record(FaultKind.CUT, sender):
            await last(seconds)

    @action
    async def delay(self, node: Server, latency_s: float, seconds: float) -> None:
        with self.affect(f"the latency of {node.name}"):
            MACHINES.set_added_latency(node.machine.number, int(latency_s * 1e9))
            await last(seconds)
            MACHINES.set_added_latency(node.machine.number, 0)

    # Disks and clocks

    @action
    async def cut_power(self, node: Server, file_changes: int, seconds: float) -> None:
        """Cut the power after so many further writes and fsyncs, or after a second."""
        with self.affect(f"the processes of {node.name}"):
            self._waivers.on_crash(node.name, has_lost_power=True)
            MACHINES.plan_power_cut(node.machine.number, file_changes)
            with trio.move_on_after(POWER_CUT_WITHIN_S):
                await node.has_lost_power.wait()
            if not node.has_lost_power.is_set():
                node.cut_power()
            with self._network.cut(*self._network.list_directions(node.interface)):
                await last(seconds)
            node.start()

    @action
    async def wipe(self, node: Node, seconds: float) -> None:
        """Kill a node and start it with an empty disk, which must have room for a new store."""
        with self.affect(f"the processes of {node.name}"), self.affect(f"the disk space of {node.name}"):
            self._waivers.on_wipe(node.name)
            node.cut_power()
            shutil.rmtree(node.directory)
            await last(seconds)
            node.start()
            await pace(0.01, why="the role creates its store")

    @action
    async def damage(self, node: Node, variant: int, seconds: float) -> None:
        """Stop a node, so that it writes its blocks, and damage one of its files. `variant` draws the file and the harm."""
        with self.affect(f"the processes of {node.name}"), self.affect(f"the disk space of {node.name}"):
            self._waivers.on_damage(node.name)
            await node.stop()
            damage_file(node, random.Random(variant), self._cluster.log)
            await last(seconds)
            node.start()

    @action
    async def damage_running(self, node: Node, variant: int) -> None:
        self._waivers.on_damage(node.name)
        damage_file(node, random.Random(variant), self._cluster.log)

    @action
    async def slow_disk(self, node: Server, latency_s: float, seconds: float) -> None:
        with self.affect(f"the disk latency of {node.name}"):
            MACHINES.set_disk_latency(node.machine.number, int(latency_s * 1e9))
            await last(seconds)
            MACHINES.set_disk_latency(node.machine.number, DISK_LATENCY_NS)

    @action
    async def fill_disk(self, node: Server, free_bytes: int, seconds: float) -> None:
        with self.affect(f"the disk space of {node.name}"):
            MACHINES.fill_disk(node.machine.number, free_bytes)
            await last(seconds)
            MACHINES.fill_disk(node.machine.number, None)

    @action
    async def step_clock(self, node: Server, offset_s: Offset, seconds: float) -> None:
        with self.misset_clock(node, offset_s):
            await last(seconds)

    @contextmanager
    def misset_clock(self, node: Node, offset_s: int) -> Iterator[None]:
        """Only one clock is wrong at a time, because the nodes rely on the majority."""
        kind = FaultKind.CLOCK_FORWARD if offset_s > 0 else FaultKind.CLOCK_BACK
        with self.affect("a clock"), self._record(kind, node):
            node.machine.set_clock_offset(offset_s * 10**9)
            yield
            node.machine.set_clock_offset(0)

    @contextmanager
    def affect(self, part: str) -> Iterator[None]:
        """Raise LeftOutError if another fault affects the same part."""
        if part in self._affected:
            raise LeftOutError(f"another fault affects {part}")
        self._affected.add(part)
        try:
            yield
        finally:
            self._affected.remove(part)

    @contextmanager
    def _record(self, kind: FaultKind, node: Node) -> Iterator[None]:
        self._history.faults.append(fault := Fault(kind, node.name, self._recorder.now()))
        yield
        fault.ended_at = self._recorder.now()


def _require_second_router(node: Node) -> None:
    if SECOND_ROUTER_ROLE not in node.specs:
        raise LeftOutError(f"{node.name} has one router")


async def last(seconds: float) -> None:
    await pace(seconds, why="the length of the fault")
