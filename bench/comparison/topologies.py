"""Flags and configuration for multi-server benchmark topologies.

Either the last server dials the first, or all servers form a full mesh. Other settings keep their defaults. This module
does no I/O.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Literal

# Two servers joined by a route, a leafnode connection or a gateway; or a cluster of three.
Topology = Literal["route", "leaf", "gateway", "three"]

HOST = "127.0.0.1"


@dataclass(frozen=True, slots=True, kw_only=True)
class Node:
    """One server of a topology: its index and its additional flags and configuration."""

    number: int
    flags: tuple[str, ...] = ()
    config: str = ""


def build_nodes(topology: Topology, free_port: Callable[[], int]) -> tuple[Node, ...]:
    """Return the servers of a topology, with listener ports taken from `free_port`."""
    return _BUILDERS[topology](free_port)


def _route_pair(free_port: Callable[[], int]) -> tuple[Node, ...]:
    first, last = free_port(), free_port()
    return (_member(0, first), _member(1, last, "--routes", _url(first)))


def build_cluster(free_port: Callable[[], int], size: int = 3) -> tuple[Node, ...]:
    """List every route on every server, because JetStream needs to know the cluster size."""
    ports = [free_port() for _ in range(size)]
    routes = ",".join(map(_url, ports))
    return tuple(_member(number, port, "--routes", routes) for number, port in enumerate(ports))


def _member(number: int, port: int, *extra_flags: str) -> Node:
    flags = ("--cluster_name", "bench", "--cluster", _url(port), "--server_name", f"n{number}", *extra_flags)
    return Node(number=number, flags=flags)


def _leafnode_pair(free_port: Callable[[], int]) -> tuple[Node, ...]:
    hub = free_port()
    return (
        Node(number=0, config=f'server_name: hub\nleafnodes {{ host: "{HOST}", port: {hub} }}\n'),
        Node(number=1, config=f'server_name: leaf\nleafnodes {{ remotes: [ {{ url: "{_url(hub)}" }} ] }}\n'),
    )


def _gateway_pair(free_port: Callable[[], int]) -> tuple[Node, ...]:
    first, last = free_port(), free_port()
    remote = f'{{ name: first, url: "{_url(first)}" }}'
    return (
        Node(number=0, config=f'server_name: g0\ngateway {{ name: first, host: "{HOST}", port: {first} }}\n'),
        Node(
            number=1,
            config=f'server_name: g1\ngateway {{ name: last, host: "{HOST}", port: {last}, gateways: [ {remote} ] }}\n',
        ),
    )


def _url(port: int) -> str:
    return f"nats://{HOST}:{port}"


_BUILDERS: Mapping[Topology, Callable[[Callable[[], int]], tuple[Node, ...]]] = {
    "route": _route_pair,
    "leaf": _leafnode_pair,
    "gateway": _gateway_pair,
    "three": build_cluster,
}
