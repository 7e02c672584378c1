"""Simulated processes. All share one trio run, and each task belongs to the process that has started it."""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

import trio
from trio.testing import MockClock

from services.shared.process.wall_clock import WALL_CLOCK, WallClock
from tests.kit.eventually import pace
from tests.simulator.machines import MACHINES

STEP_S = 2e-6
"""The virtual time that one step of a task takes. Code that polls the clock thus sees it advance."""
LEAD_MAX_NS = 1_000_000
"""A short fsync only moves the clock of its process ahead. The thread waits once that lead exceeds this."""
TURN_S = 20e-6
"""The virtual time between two turns of a busy thread."""


class Machine:
    """A node's clock and disk."""

    def __init__(self, directory: str) -> None:
        self.number: int = MACHINES.add_machine(directory)
        self.clock_offset_ns = 0

    def set_clock_offset(self, offset_ns: int) -> None:
        self.clock_offset_ns = offset_ns
        MACHINES.set_clock_offset(self.number, offset_ns)


class Process:
    """A paused process runs no task. A killed one stays paused forever, so it runs no `finally` block either."""

    def __init__(self, machine: Machine) -> None:
        self.machine = machine
        self.number: int = MACHINES.add_process(machine.number)
        self.wall_clock = WallClock(wall_ns=time.time_ns, uptime_ns=time.monotonic_ns)
        self.is_paused = False
        self.is_killed = False
        self.held: list[trio.lowlevel.Task] = []
        self.tasks: dict[trio.lowlevel.Task, None] = {}

    def pause(self) -> None:
        self.is_paused = True

    def resume(self) -> None:
        if not self.is_killed:
            self.is_paused = False
            while self.held:
                trio.lowlevel.reschedule(self.held.pop())

    def kill(self) -> None:
        self.is_paused = self.is_killed = True
        MACHINES.kill(self.number)

    def start_threads(self, nursery: trio.Nursery, *, on_power_loss: Callable[[], None]) -> None:
        """Start a task for each thread that the process's engine has so far."""
        for thread, input_fd in MACHINES.list_threads(self.number):
            nursery.start_soon(_run_thread, thread, input_fd, on_power_loss, name="engine thread")


async def _run_thread(thread: int, input_fd: int, on_power_loss: Callable[[], None]) -> None:
    try:
        while turn := MACHINES.take_turn(thread):
            blocked_ns, timeout_ns = turn
            if blocked_ns > LEAD_MAX_NS or timeout_ns == 0:
                await pace(blocked_ns / 1e9 + TURN_S, why="the thread is busy")
            if timeout_ns is None:
                await trio.lowlevel.wait_readable(input_fd)
            elif timeout_ns:
                with trio.move_on_after(timeout_ns / 1e9):
                    await trio.lowlevel.wait_readable(input_fd)
    except MACHINES.PowerLost:
        on_power_loss()


class Scheduler(trio.abc.Instrument):
    """Knows the virtual time, and the process whose code is running. Clients and the network run in `outside`."""

    def __init__(self) -> None:
        self.clock = MockClock(autojump_threshold=0)
        self.now_ns = 0
        self.current = self.outside = None

    def start(self) -> None:
        """Take over the tasks that start from now on."""
        self.current = self.outside = Process(Machine(""))
        trio.lowlevel.add_instrument(self)

    def spawn(self, nursery: trio.Nursery, process: Process, main: Callable[[], Awaitable[None]]) -> None:
        """Start the first task of a process."""
        parent, self.current = self.current, process
        nursery.start_soon(main)
        self.current = parent

    def enter(self, process: Process) -> None:
        self.clock.jump(STEP_S)
        self.current, self.now_ns = process, int(self.clock.current_time() * 1e9)
        WALL_CLOCK.__dict__ = process.wall_clock.__dict__
        MACHINES.enter(process.number, self.now_ns)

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
