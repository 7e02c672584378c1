"""A site of several servers: what `edge add` is told about them, and what each needs to find the others."""

from __future__ import annotations

import argparse
import secrets
from collections.abc import Mapping
from typing import Final, Literal, NamedTuple

import msgspec

from natsfleet.shared.config.site_servers import find_servers_error
from natsfleet.shared.config.urls import join_host_port, split_host_port
from natsfleet.shared.role_link.console import is_loopback
from natsfleet.shared.system.enrolment import SiteRecord, format_server_label
from natsfleet.shared.telemetry.redaction import repr_without
from natsfleet.shared.wire.go_json.fields import JsonObject
from natsfleet.tools.arguments import parse_required_items
from natsfleet.tools.init.addresses import is_address

PASSWORD_BYTES: Final = 24
MIGRATION: Final[JsonObject] = {"jetstream_cluster_migrate": {"leader_migrate_delay": "5s"}}
"""For the remote. A stream reaches the hub over its leader's link, so a server without one hands its streams over."""


class Membership(msgspec.Struct, frozen=True, kw_only=True):
    """The part of a join token for one `server`. `routes` has each server's HOST:PORT. The hub never sees it."""

    server: str
    routes: dict[str, str]
    password: str

    __repr__ = repr_without("password")

    def is_valid(self) -> bool:
        return self.server in self.routes and all(map(is_address, self.routes.values()))


def parse_servers(text: str) -> dict[str, str]:
    """Parse the argument of `--servers`, and return the route addresses by the servers' names."""
    names, addresses = list[str](), list[str]()
    for entry in parse_required_items(text):
        name, _, address = entry.partition("=")
        if not is_address(address):
            raise argparse.ArgumentTypeError(f"{entry!r} is not SERVER=HOST:PORT")
        names.append(name)
        addresses.append(address)
    if error := find_servers_error(names):
        raise argparse.ArgumentTypeError(error)
    if len(set(addresses)) < len(addresses):
        raise argparse.ArgumentTypeError("each server of a site needs an address of its own")
    return dict(zip(names, addresses, strict=True))


def create_memberships(routes: Mapping[str, str]) -> list[Membership]:
    """The password is new, so a device that is replaced cannot join the routes of its successors."""
    password = secrets.token_hex(PASSWORD_BYTES)
    return [Membership(server=name, routes=dict(routes), password=password) for name in routes]


def build_cluster_block(site: str, membership: Membership) -> JsonObject:
    address = split_host_port(membership.routes[membership.server])
    assert address is not None, "decode_token has checked it"
    host, port = address
    if not is_loopback(host):
        # The others may know the server by an address that none of its interfaces has, as in a container.
        host = "::" if ":" in host else "0.0.0.0"
    return {
        "name": site,
        "listen": join_host_port(host, int(port)),
        "authorization": {"user": "route", "password": membership.password},
        "routes": [f"nats://{each}" for each in membership.routes.values()],
    }


class Links(NamedTuple):
    """`nodes` is the hub's node that has the site or, as in `a:n1,b:n3,c:-`, each of its servers."""

    state: Literal["connected", "degraded", "disconnected"]
    nodes: str


def describe_links(record: SiteRecord, connected: Mapping[str, str]) -> Links:
    """`connected` is the hub's list of connections."""
    if record.name not in connected:
        return Links("disconnected", "")
    if not record.servers:
        return Links("connected", connected[record.name])
    nodes = {each.name: connected.get(format_server_label(record.name, each.name)) for each in record.servers}
    text = ",".join(f"{server}:{node or '-'}" for server, node in nodes.items())
    return Links("connected" if all(nodes.values()) else "degraded", text)
