"""The server under measurement, which listens for routes, gateways and leafnodes and has no JetStream."""

from __future__ import annotations

from collections.abc import Callable, Collection

import msgspec

from bench.comparison.topologies import HOST
from bench.kit.long_steps import LongSteps, configure_stall_detector
from bench.kit.servers import LaunchSpec, Server, fetch_page
from bench.router_shapes.shapes import MAIN_USER, Settings, Shape, format_accounts
from bench.shapes.answers import WrongAnswerError
from bench.shapes.connection import Connection
from tests.kit.ports import free_ports

CLUSTER = "near"


class Page(msgspec.Struct, frozen=True):
    """The fields of the monitoring pages that the events check. Some are a count on one page and a list on another."""

    server_id: str = ""
    status: str = ""
    config_load_time: str = ""
    total: int = 0
    num_subscriptions: int = 0
    subscriptions: int = 0
    subscriptions_list: list[msgspec.Raw] = []
    connections: int | list[Link] = 0
    routes: int | list[Link] = 0
    leafnodes: int = 0
    leafs: list[Link] | None = None
    inbound_gateways: dict[str, msgspec.Raw] = {}
    outbound_gateways: dict[str, msgspec.Raw] = {}
    accounts: list[str] = []
    account_statz: list[msgspec.Raw] = []


class Link(msgspec.Struct, frozen=True):
    """A client, a route or a leafnode on a monitoring page."""

    subscriptions: int = 0
    subscriptions_list: list[msgspec.Raw] = []


def decode_page(content: bytes) -> Page:
    """Decode a monitoring page. Raise WrongAnswerError if it is malformed."""
    try:
        return msgspec.json.decode(content, type=Page)
    except msgspec.DecodeError as error:
        raise WrongAnswerError(f"cannot decode {content[:200]!r}: {error}") from None


class Node:
    """One server, which starts with the smallest shape's configuration. Use as a context manager."""

    def __init__(self, launch: LaunchSpec, *, timeout_s: float) -> None:
        self.timeout_s = timeout_s
        self.route_port, self.gateway_port, self.leafnode_port, self._http_port = free_ports(4)
        self._long_steps = LongSteps()
        # The raw connections answer no PING between events, and log in many at a time.
        patience = f"authorization {{ timeout: {timeout_s:g} }}"
        self._base_config = f"""{configure_stall_detector(launch)}
            http: "{HOST}:{self._http_port}"
            ping_interval: "1h", ping_max: 1000, write_deadline: "{timeout_s:g}s", {patience}
            cluster {{ name: {CLUSTER}, listen: "{HOST}:{self.route_port}" }}
            gateway {{ name: {CLUSTER}, listen: "{HOST}:{self.gateway_port}" }}
            leafnodes {{ listen: "{HOST}:{self.leafnode_port}", {patience} }}
        """
        self.server = Server(launch, "tcp", config=self._base_config + format_accounts(Shape(), Settings()))

    def __enter__(self) -> Node:
        return self

    def __exit__(self, *_: object) -> None:
        self.server.kill()

    def configure(self, shape: Shape, settings: Settings) -> None:
        """Write the configuration for the next start or reload."""
        self.server.config_file.write_text(self._base_config + format_accounts(shape, settings))

    def connect(self, user: str = MAIN_USER) -> Connection:
        """Connect a client."""
        return Connection(self.server.load_port, user=user, timeout_s=self.timeout_s)

    def fetch(self, path: str) -> bytes:
        """Return a monitoring page."""
        return fetch_page(self._http_port, path, self.timeout_s)

    def read(self, path: str) -> Page:
        """Return a decoded monitoring page."""
        return decode_page(self.fetch(path))

    def processes(self) -> tuple[int, ...]:
        """Return the PIDs of the server's processes."""
        return self.server.processes()

    def is_whole(self) -> bool:
        """Return whether the server is running."""
        return self.server.alive()

    def watch_elections(self) -> Callable[[], Collection[str]]:
        """Return a function that reports no election, because there is no Raft group."""
        return lambda: ()

    def take_long_steps(self) -> tuple[str, ...]:
        """Return what natsfleet's stall detector has logged since the previous call."""
        return self._long_steps.take([self.server])
