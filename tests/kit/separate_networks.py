"""Nodes with a network of their own each, so that two of them can be parted while clients still reach both.

Packets between parted nodes are lost without a word, as with a broken switch; no connection ends. Needs root and iproute2.
"""

from __future__ import annotations

import ctypes
import itertools
import os
import random
import subprocess
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress

NOBODY = "02:00:00:00:00:01"
"""A hardware address that no node has."""
FIRST_HOST = 10
CLONE_NEWNET = 0x40000000
_numbers = itertools.count()


class SeparateNetworks:
    """The networks of these nodes, by name. Clients of this process reach every node at its address."""

    def __init__(self, nodes: Iterable[str]) -> None:
        self._mark = f"nf{os.getpid():x}{next(_numbers) % 10}"
        subnet = f"10.{random.randrange(1, 255)}.{random.randrange(1, 255)}"
        self._gateway = f"{subnet}.1/24"
        self._nodes = {name: f"{subnet}.{at}" for at, name in enumerate(nodes, FIRST_HOST)}
        self._parted: set[tuple[str, str]] = set()

    def address(self, node: str) -> str:
        """Where a node listens."""
        return self._nodes[node]

    def namespace(self, node: str) -> str:
        """The name of its network namespace."""
        return f"{self._mark}{node}"

    def make(self) -> None:
        """Sets everything up."""
        _ip(
            f"link add {self._mark} type bridge",
            f"addr add {self._gateway} dev {self._mark}",
            f"link set {self._mark} up",
        )
        for node, address in self._nodes.items():
            own = self.namespace(node)
            _ip(f"netns add {own}", f"link add {own} type veth peer name eth0 netns {own}")
            _ip(f"link set {own} master {self._mark} up")
            _ip(f"addr add {address}/24 dev eth0", "link set eth0 up", "link set lo up", inside=own)

    def remove(self) -> None:
        """Leaves nothing behind."""
        for node in self._nodes:
            with suppress(subprocess.CalledProcessError):
                _ip(f"netns del {self.namespace(node)}")
        with suppress(subprocess.CalledProcessError):
            _ip(f"link del {self._mark}")

    def allow_only(self, ports: Iterable[int]) -> None:
        """A firewall on every node: only TCP packets from or to these ports are routed."""
        allowed = [
            f"rule add pref 100 ipproto tcp {end} {port} lookup main" for port in ports for end in ("sport", "dport")
        ]
        for node in self._nodes:
            _ip(*allowed, "rule add pref 200 ipproto tcp blackhole", inside=self.namespace(node))

    def part(self, one: str, others: Iterable[str]) -> None:
        """A node and others do not hear each other from now on."""
        for other in others:
            for speaker, listener in ((one, other), (other, one)):
                if speaker != listener and (speaker, listener) not in self._parted:
                    self._parted.add((speaker, listener))
                    to = self.address(listener)
                    _ip(f"neigh replace {to} lladdr {NOBODY} dev eth0 nud permanent", inside=self.namespace(speaker))

    def isolate(self, node: str) -> None:
        """A node hears no other one."""
        self.part(node, self._nodes)

    def mend(self) -> None:
        """All hear each other again."""
        for speaker, listener in sorted(self._parted):
            _ip(f"neigh del {self.address(listener)} dev eth0", inside=self.namespace(speaker))
        self._parted.clear()


def _ip(*orders: str, inside: str = "") -> None:
    where = ["-n", inside] if inside else []
    subprocess.run(["ip", *where, "-batch", "-"], input="\n".join(orders), text=True, check=True, capture_output=True)


@contextmanager
def separate_networks(nodes: Iterable[str]) -> Iterator[SeparateNetworks]:
    """Networks for these nodes, gone afterwards."""
    networks = SeparateNetworks(nodes)
    try:
        networks.make()
        yield networks
    finally:
        networks.remove()


@contextmanager
def private_network() -> Iterator[None]:
    """Gives this thread, and what it starts, a loopback of its own, so that fixed ports are free.

    Not for trio, whose cached worker threads would stay in the wrong namespace.
    """
    libc = ctypes.CDLL(None, use_errno=True)
    with open("/proc/thread-self/ns/net") as original:
        assert libc.unshare(CLONE_NEWNET) == 0, "network namespaces need root"
        try:
            _ip("link set lo up")
            yield
        finally:
            assert libc.setns(original.fileno(), CLONE_NEWNET) == 0
