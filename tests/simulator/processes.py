"""Simulated processes. All share one trio run, and each task belongs to the process that has started it."""

from __future__ import annotations

import math
import os
import socket
import time
import weakref
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from typing import Any

import trio

from natsfleet.shared.process.wall_clock import WALL_CLOCK, WallClock
from tests.simulator.machines import MACHINES

STEP_NS = 2_000
"""The virtual time that one step of a task takes. Code that polls the clock thus sees it advance."""
DISK_LATENCY_NS = 200_000


class Machine:
    """A node's clock and disk."""

    def __init__(self, directory: str, *, on_power_loss: Callable[[], None] | None = None) -> None:
        self.number: int = MACHINES.add_machine(directory, DISK_LATENCY_NS)
        self.clock_offset_ns = 0
        self.on_power_loss = on_power_loss

    def set_clock_offset(self, offset_ns: int) -> None:
        self.clock_offset_ns = offset_ns
        MACHINES.set_clock_offset(self.number, offset_ns)


class Process:
    """A paused process runs no task. A killed one stays paused forever, so it runs no `finally` block either."""

    def __init__(self, machine: Machine, scheduler: Scheduler) -> None:
        self.machine = machine
        self.number: int = MACHINES.add_process(machine.number)
        self.wall_clock = WallClock(wall_ns=time.time_ns, uptime_ns=scheduler.read_uptime_ns)
        self.is_paused = False
        self.is_killed = False
        self.held: list[trio.lowlevel.Task] = []
        self.tasks: dict[trio.lowlevel.Task, None] = {}
        self.sockets: list[weakref.ref[socket.socket]] = []
        self._inodes: dict[int, int] = {}

    def note_descriptor(self, fd: int) -> None:
        """Note a socket that has no object. Its inode tells it from a later descriptor with the same number."""
        self._inodes[fd] = os.fstat(fd).st_ino

    def pause(self) -> None:
        self.is_paused = True
        MACHINES.set_paused(self.number, True)

    def resume(self) -> None:
        if not self.is_killed:
            self.is_paused = False
            MACHINES.set_paused(self.number, False)
            while self.held:
                trio.lowlevel.reschedule(self.held.pop())

    def kill(self) -> None:
        self.is_paused = self.is_killed = True
        MACHINES.kill(self.number)
        for opened in filter(None, (reference() for reference in self.sockets)):
            _disconnect(opened)
        for fd, inode in self._inodes.items():
            with suppress(OSError):  # It is closed.
                if os.fstat(fd).st_ino == inode:
                    with socket.socket(fileno=os.dup(fd)) as opened:
                        _disconnect(opened)


def _disconnect(opened: socket.socket) -> None:
    with suppress(OSError):  # It is closed or not connected.
        if opened.type == socket.SOCK_STREAM and opened.getpeername() is not None:
            opened.shutdown(socket.SHUT_RDWR)


class Scheduler(trio.abc.Instrument, trio.abc.Clock):
    """Knows the virtual time, and the process whose code is running. Clients run in `outside`."""

    def __init__(self) -> None:
        self.now_ns = 0
        self._skipped_ns = 0
        self.current = self.outside = None
        self._machines: dict[int, Machine] = {}

    def start(self) -> None:
        """Take over the tasks that start from now on."""
        self.current = self.outside = Process(Machine(""), self)
        trio.lowlevel.add_instrument(self)

    def spawn(self, nursery: trio.Nursery, process: Process, main: Callable[[], Awaitable[None]]) -> None:
        """Start the first task of a process."""
        self._machines[process.machine.number] = process.machine
        parent, self.current = self.current, process
        nursery.start_soon(main)
        self.current = parent

    def enter(self, process: Process) -> None:
        self.current = process
        self.now_ns += STEP_NS
        WALL_CLOCK.__dict__ = process.wall_clock.__dict__
        MACHINES.enter(process.number, self.now_ns)

    def run_engines(self, timeout_s: float) -> None:
        """Run the threads of all processes, and the network, until a task has input or the time is up."""
        self.now_ns, without_power = MACHINES.run(self.now_ns + math.ceil(timeout_s * 1e9))
        if without_power is not None:
            self._machines[without_power].on_power_loss()

    # The clock

    def skip(self, duration_ns: int) -> None:
        """Advance every wall clock and uptime, but no timer, as the suspension of a machine does."""
        self._skipped_ns += duration_ns
        MACHINES.skip_time(duration_ns)

    def read_uptime_ns(self) -> int:
        return self.now_ns + self._skipped_ns

    def start_clock(self) -> None:
        """The virtual time starts at zero."""

    def current_time(self) -> float:
        return self.now_ns / 1e9

    def deadline_to_sleep_time(self, deadline: float) -> float:
        return deadline - self.now_ns / 1e9

    # The instrument

    def task_spawned(self, task: trio.lowlevel.Task) -> None:
        self.current.tasks[task] = None
        task.coro = _ProcessCoroutine(task, self.current, self)

    def task_exited(self, task: trio.lowlevel.Task) -> None:
        self.current.tasks.pop(task, None)


class _ProcessCoroutine:
    """Wraps a task's coroutine, so that it runs in its process and only while that is not paused."""

    __slots__ = ("_coroutine", "_held", "_process", "_scheduler", "_task")

    def __init__(self, task: trio.lowlevel.Task, process: Process, scheduler: Scheduler) -> None:
        self._task, self._process, self._scheduler = task, process, scheduler
        self._coroutine: Coroutine[Any, Any, Any] = task.coro
        self._held: list[object] = []
        """What trio sent to the task during a pause."""

    def send(self, value: object) -> object:
        if self._held:
            value = self._held.pop()
        if self._process.is_paused:
            self._held.append(value)
            self._process.held.append(self._task)
            return trio.lowlevel.wait_task_rescheduled(lambda _: trio.lowlevel.Abort.FAILED).send(None)
        self._scheduler.enter(self._process)
        return self._coroutine.send(value)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._coroutine, name)
