"""Replaces what the control plane takes from its machine: clocks, randomness, threads, the disk and TCP.

The product calls these functions as attributes of their modules, and `tests/tidy/test_host_calls.py` keeps it so.
Nothing restores them, because each run has a process of its own.
"""

from __future__ import annotations

import errno
import hashlib
import os
import random
import shutil
import socket
import threading
import time
import weakref
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from types import SimpleNamespace
from typing import Any, NoReturn

import anyio
import trio
from anyio.abc import SocketStream

from natsfleet.jetstream_node import resources
from natsfleet.shared.process.memory_watch import MemoryWatch
from natsfleet.shared.process.stall_detector import StallDetector
from natsfleet.tools import command
from natsfleet.tools.backup import lock
from natsfleet.tools.edge import join
from tests.simulator.log import Log
from tests.simulator.machines import MACHINES
from tests.simulator.network import Network
from tests.simulator.processes import Scheduler

EPOCH_NS = 1_893_456_000 * 10**9
"""Every run begins on the first of January 2030."""


def replace_clocks(scheduler: Scheduler) -> None:
    def wall_ns() -> int:
        return EPOCH_NS + scheduler.read_uptime_ns() + scheduler.current.machine.clock_offset_ns

    time.time_ns, time.time = wall_ns, lambda: wall_ns() / 1e9
    time.monotonic_ns = time.perf_counter_ns = lambda: scheduler.now_ns
    time.monotonic = lambda: scheduler.now_ns / 1e9
    time.process_time_ns = lambda: 0
    time.sleep = _forbid("time.sleep")


def replace_waiting(scheduler: Scheduler) -> None:
    """Call within trio's run. Whenever trio would sleep, the engines run and the virtual time passes."""
    manager = trio._core._run.GLOBAL_RUN_CONTEXT.runner.io_manager
    get_events = type(manager).get_events

    def run_engines_first(_manager: object, timeout_s: float) -> object:
        scheduler.run_engines(timeout_s)
        return get_events(manager, 0)

    MACHINES.watch_python_input(manager._epoll.fileno())
    type(manager).get_events = run_engines_first


def replace_randomness(seed: int) -> None:
    random.seed(seed)
    os.urandom = random._urandom = random.Random(f"urandom {seed}").randbytes
    # This is how trio lets Hypothesis repeat the order of tasks.
    trio._core._run._ALLOW_DETERMINISTIC_SCHEDULING = True
    trio._core._run._r.seed(seed)


def replace_threads() -> None:
    async def run_sync(function: Callable[..., Any], *arguments: Any, **_options: Any) -> Any:
        await trio.lowlevel.checkpoint()
        return function(*arguments)

    def submit(_pool: ThreadPoolExecutor, function: Callable[..., Any], *arguments: Any) -> Future[Any]:
        future = Future[Any]()
        try:
            future.set_result(function(*arguments))
        except Exception as error:
            future.set_exception(error)
        return future

    trio.to_thread.run_sync, ThreadPoolExecutor.submit = run_sync, submit
    threading.Thread.start = _forbid("threading.Thread.start")
    # The detector measures CPU time, on a thread of its own.
    StallDetector.run = lambda self, long_ns: trio.sleep_forever()
    # All nodes share the memory of this process.
    MemoryWatch.measure = lambda self: trio.sleep_forever()
    # A backup ends long before a thread would have to renew its lock.
    unstarted = SimpleNamespace(start=lambda: None, is_alive=lambda: False)
    lock.threading = SimpleNamespace(Event=threading.Event, Thread=lambda **_options: unstarted)


def replace_disk(scheduler: Scheduler) -> None:
    """The control plane writes and fsyncs a file within one step, so no power cut can tear it."""

    def measure(_path: object = None) -> SimpleNamespace:
        total, free = MACHINES.measure_disk(scheduler.current.machine.number)
        return SimpleNamespace(total=total, used=total - free, free=free)

    def fsync(fd: int) -> None:
        if not measure().free and not os.path.isdir(fd):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    os.fsync, shutil.disk_usage = fsync, measure
    resources.read_mount = lambda fd: None
    # Stretching the key of an encrypted store would take half of a run's time.
    hashlib.scrypt = lambda key, scrypt=hashlib.scrypt, **options: scrypt(key, **options | {"n": 2})


def replace_tcp(network: Network) -> None:
    accept_unix = socket.socket.accept

    def accept(listener: socket.socket) -> tuple[socket.socket, tuple[str, int]]:
        connection, name = accept_unix(listener)
        return connection, network.find_dialer(name)

    async def connect_tool(ip: str, port: int) -> SocketStream:
        return await SocketStream.from_socket(await network.dial(ip, port))

    trio.open_tcp_stream, socket.socket.accept = network.connect, accept
    anyio.connect_tcp = connect_tool
    # `edge join` tries its token with a socket that blocks. Without an answer, the site's server joins when it connects.
    join.try_login = lambda token, seed: "the simulator has no blocking sockets"
    socket.create_connection = _forbid("socket.create_connection")


def replace_terminal(log: Log) -> None:
    """What the operators' commands print goes into the log."""
    command.print_line = lambda text: log.write("operator", text)


def track_sockets(scheduler: Scheduler) -> None:
    """Note the sockets of each process, so that its end can disconnect them.

    A bare descriptor counts too, because it can wait in the engine's command queue, which outlives a simulated process.
    """
    initialize, detach, receive = socket.socket.__init__, socket.socket.detach, socket.recv_fds

    def track(opened: socket.socket, *arguments: Any, **options: Any) -> None:
        initialize(opened, *arguments, **options)
        scheduler.current.sockets.append(weakref.ref(opened))

    def track_detached(opened: socket.socket) -> int:
        if (fd := detach(opened)) >= 0:
            scheduler.current.note_descriptor(fd)
        return fd

    def track_received(*arguments: Any) -> tuple[bytes, list[int], int, Any]:
        received = receive(*arguments)
        for fd in received[1]:
            scheduler.current.note_descriptor(fd)
        return received

    socket.socket.__init__, socket.socket.detach, socket.recv_fds = track, track_detached, track_received


def _forbid(name: str) -> Callable[..., NoReturn]:
    def fail(*_arguments: object) -> NoReturn:
        raise RuntimeError(f"{name} has no place in a simulation")

    return fail
