"""TCP between simulated machines. A connection is a pair of Unix sockets, which deliver within the call that sends.

A route passes through the engine's side of the simulator, which delays its bytes. A client is connected to its node
directly.
"""

from __future__ import annotations

import errno
import itertools
import os
import random
import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field

import trio

from tests.kit.eventually import pace
from tests.simulator.machines import MACHINES
from tests.simulator.processes import Machine, Process, Scheduler

HANDSHAKE_S = 500e-6
FIRST_DIALER_PORT = 30_000


@dataclass(eq=False)
class Host:
    """A machine on the network. `listeners` has the Unix sockets behind each of its TCP ports, one for each router."""

    ip: str
    machine: int
    listeners: dict[int, list[socket.socket]] = field(default_factory=dict)

    def choose_listener(self, port: int) -> socket.socket:
        """Like the kernel, draw one of the sockets that share a port and listen."""
        bound = self.listeners[port]
        listening = [each for each in bound if each.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN)]
        if len(listening) > 1:
            return random.choice(listening)
        return listening[0] if listening else bound[0]


class Network:
    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._hosts: dict[Machine, Host] = {}
        self._cuts: list[tuple[Host, Host]] = []
        self._healed = trio.Event()
        self._dialers: dict[bytes, tuple[str, int]] = {}
        self._numbers = itertools.count(FIRST_DIALER_PORT)

    def add_host(self, machine: Machine) -> Host:
        return self._hosts.setdefault(machine, Host(f"127.0.1.{len(self._hosts) + 1}", machine.number))

    # Listeners

    def bind(self, host: Host, port: int) -> socket.socket:
        """Return a socket that refuses connections until it listens."""
        bound = self._open_socket(host.ip)
        host.listeners.setdefault(port, []).append(bound)
        return bound

    def close_listeners(self, host: Host) -> None:
        """Close them as the kernel does for a process that has ended, whose descriptors the simulator leaves open."""
        for listener in itertools.chain.from_iterable(host.listeners.values()):
            with listener, suppress(OSError):
                while True:
                    listener.accept()[0].close()
        host.listeners.clear()

    def find_dialer(self, name: bytes) -> tuple[str, int]:
        return self._dialers[name]

    def _open_socket(self, ip: str) -> socket.socket:
        opened, number = socket.socket(socket.AF_UNIX), next(self._numbers)
        opened.bind(f"\0natsfleet-simulator-{os.getpid()}-{number}")
        opened.setblocking(False)
        self._dialers[opened.getsockname()] = ip, number
        return opened

    # Connections

    async def connect(self, ip: str, port: int) -> trio.SocketStream:
        """Take the place of `trio.open_tcp_stream`."""
        return trio.SocketStream(trio.socket.from_stdlib_socket(await self.dial(ip, port)))

    async def dial(self, ip: str, port: int) -> socket.socket:
        process: Process = self._scheduler.current
        source = self._hosts.get(process.machine)
        [target] = (host for host in self._hosts.values() if host.ip == ip)
        await pace(HANDSHAKE_S, why="the TCP handshake")
        while (source, target) in self._cuts or (target, source) in self._cuts:
            await self._healed.wait()
        if port not in target.listeners:
            raise ConnectionRefusedError(errno.ECONNREFUSED, os.strerror(errno.ECONNREFUSED))
        dialed = self._open_socket(source.ip if source else "127.0.0.1")
        dialed.connect(target.choose_listener(port).getsockname())
        if source is not None:
            far, (dialed, near) = dialed, socket.socketpair()
            near.bind(far.getsockname() + b"-near")  # The network finds a machine's socket by the name of its peer.
            with near, far:  # The network gets copies, because a detached socket would end with the process that dials.
                MACHINES.connect((source.machine, os.dup(near.fileno())), (target.machine, os.dup(far.fileno())))
        return dialed

    # Faults

    @contextmanager
    def cut(self, *directions: tuple[Host, Host]) -> Iterator[None]:
        """Hold all bytes from the first host of each pair to the second."""
        self._cuts += directions
        self._apply_cuts()
        yield
        for direction in directions:
            self._cuts.remove(direction)
        self._apply_cuts()
        self._healed.set()
        self._healed = trio.Event()

    def _apply_cuts(self) -> None:
        MACHINES.set_cuts([(sender.machine, receiver.machine) for sender, receiver in self._cuts])

    def list_directions(self, host: Host) -> list[tuple[Host, Host]]:
        """Return what must be cut to isolate a host."""
        return [pair for pair in itertools.permutations(self._hosts.values(), 2) if host in pair]
