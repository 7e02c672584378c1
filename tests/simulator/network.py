"""TCP between simulated machines. A connection is a pair of Unix sockets, which deliver within the call that sends.

A route passes through two tasks that delay it, and that hold its bytes during a partition, as TCP does. A client is
connected to its node directly.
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
from tests.simulator.processes import Machine, Process, Scheduler

LATENCY_S = 500e-6
DELAYED_SHARE = 0.2
"""The other bytes arrive at once, because a timer costs more than the servers' work on a message."""
CHUNK_BYTES = 256 << 10
FIRST_DIALER_PORT = 30_000


@dataclass(eq=False)
class Host:
    """A machine on the network. `listeners` has the Unix socket behind each of its TCP ports."""

    ip: str
    listeners: dict[int, socket.socket] = field(default_factory=dict)
    added_latency_s: float = 0.0
    ends: list[_End] = field(default_factory=list)


@dataclass(eq=False)
class _End:
    """The network's side of a socket of `host`."""

    host: Host
    socket: socket.socket
    has_lost_output: bool = False


class Network:
    def __init__(self, scheduler: Scheduler, nursery: trio.Nursery, seed: int) -> None:
        self._scheduler, self._nursery, self._rng = scheduler, nursery, random.Random(f"network {seed}")
        self._hosts: dict[Machine, Host] = {}
        self._cuts: list[tuple[Host, Host]] = []
        self._healed = trio.Event()
        self._dialers: dict[bytes, tuple[str, int]] = {}
        self._numbers = itertools.count(FIRST_DIALER_PORT)

    def add_host(self, machine: Machine) -> Host:
        return self._hosts.setdefault(machine, Host(f"127.0.1.{len(self._hosts) + 1}"))

    # Listeners

    def bind(self, host: Host, port: int) -> socket.socket:
        """Return a socket that refuses connections until it listens."""
        host.listeners[port] = self._open_socket(host.ip)
        return host.listeners[port]

    def close_listeners(self, host: Host) -> None:
        """Close them as the kernel does for a process that has ended, whose descriptors the simulator leaves open."""
        for listener in host.listeners.values():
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
        process: Process = self._scheduler.current
        source = self._hosts.get(process.machine)
        [target] = (host for host in self._hosts.values() if host.ip == ip)
        await pace(LATENCY_S, why="the TCP handshake")
        while (source, target) in self._cuts or (target, source) in self._cuts:
            await self._healed.wait()
        if port not in target.listeners:
            raise ConnectionRefusedError(errno.ECONNREFUSED, os.strerror(errno.ECONNREFUSED))
        dialed = self._open_socket(source.ip if source else "127.0.0.1")
        dialed.connect(target.listeners[port].getsockname())
        if source is not None:
            far, (dialed, near) = dialed, socket.socketpair()
            near.setblocking(False)
            ends = _End(source, near), _End(target, far)
            for end in ends:
                end.host.ends.append(end)
            self._scheduler.spawn(self._nursery, self._scheduler.outside, lambda: self._relay(*ends))
        return trio.SocketStream(trio.socket.from_stdlib_socket(dialed))

    async def _relay(self, one: _End, other: _End) -> None:
        with one.socket, other.socket:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._carry, one, other)
                nursery.start_soon(self._carry, other, one)
        for end in (one, other):
            end.host.ends.remove(end)

    async def _carry(self, sender: _End, receiver: _End) -> None:
        """Pass on the sender's bytes, and then its close."""
        while True:
            await trio.lowlevel.wait_readable(sender.socket)
            latency_s = sender.host.added_latency_s + receiver.host.added_latency_s
            if latency_s or self._rng.random() < DELAYED_SHARE:
                await pace((LATENCY_S + latency_s) * self._rng.uniform(0.5, 1.5), why="the bytes are on their way")
            while (sender.host, receiver.host) in self._cuts:
                await self._healed.wait()
            try:
                data = b"" if sender.has_lost_output else sender.socket.recv(CHUNK_BYTES)
                if not data:
                    break
                await _send_all(receiver.socket, data)
            except ConnectionError:
                break
        receiver.socket.shutdown(socket.SHUT_WR)
        sender.socket.shutdown(socket.SHUT_RD)

    # Faults

    def close_connections(self, host: Host, *, loses_output: bool) -> None:
        """Close the routes of a router that has ended."""
        for end in host.ends:
            end.has_lost_output |= loses_output
            end.socket.shutdown(socket.SHUT_RDWR)

    @contextmanager
    def cut(self, *directions: tuple[Host, Host]) -> Iterator[None]:
        """Hold all bytes from the first host of each pair to the second."""
        self._cuts += directions
        yield
        for direction in directions:
            self._cuts.remove(direction)
        self._healed.set()
        self._healed = trio.Event()

    def list_directions(self, host: Host) -> list[tuple[Host, Host]]:
        """Return what must be cut to isolate a host."""
        return [pair for pair in itertools.permutations(self._hosts.values(), 2) if host in pair]


async def _send_all(receiver: socket.socket, data: bytes) -> None:
    while data:
        try:
            data = data[receiver.send(data) :]
        except BlockingIOError:
            await trio.lowlevel.wait_writable(receiver)
