"""The picture of the servers, with remote clusters and hubs above them and edge sites below."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Final, Literal

from services.monitor.console.pages.charts import card_width
from services.monitor.console.pages.context import Context
from services.monitor.console.pages.layout import Cell, Node, Tone, Topology, link
from services.monitor.system.client import ServerRef
from services.monitor.system.views import Leafz

SERVERS_MAX: Final = 16
ROW_HEIGHT: Final = 76
NODE_WIDTH: Final = 90


def server_tone(context: Context, name: str) -> Tone:
    """Return the severity of a server's worst problem."""
    return next((problem.severity for problem in context.result.problems if problem.server == name), "ok")


class _Picture:
    def __init__(self, width: int) -> None:
        self.width = width
        self.height = 0
        self.nodes: list[Node] = []
        self.positions: dict[tuple[str, str], int] = {}

    def _add(self, label: Cell, kind: Literal["server", "gateway", "leafnode"], x: float, y: float) -> None:
        self.positions[kind, label.text] = len(self.nodes)
        self.nodes.append(Node(label, kind, round(x), round(y)))

    def add_row(self, nodes: Sequence[tuple[Cell, Literal["gateway", "leafnode"]]], more: str) -> None:
        """Add as many nodes as fit side by side, and a link to the page `more` for the others."""
        if len(nodes) > (room := max(self.width // NODE_WIDTH, 2)):
            nodes = [*nodes[: room - 1], (Cell(f"{len(nodes) - room + 1} more", link(more)), nodes[-1][1])]
        for at, (label, kind) in enumerate(nodes):
            self._add(label, kind, self.width * (at + 0.5) / len(nodes), self.height + 22)
        self.height += ROW_HEIGHT if nodes else 0

    def add_ring(self, labels: Sequence[Cell]) -> None:
        count = len(labels)
        across, down = min(self.width / 2 - 50, 50 * count) * (count > 1), min(18 * count, 110) * (count > 2)
        # The offset puts two servers side by side, and leaves no server above or below another in a ring of three.
        angles = [2 * math.pi * at / count - math.pi / 2 + math.pi / 2 * (count == 2) for at in range(count)]
        for label, angle in zip(labels, angles, strict=True):
            self._add(
                label,
                "server",
                self.width / 2 + across * math.cos(angle),
                self.height + 22 + down * (1 + math.sin(angle)),
            )
        self.height = max((round(node.y) for node in self.nodes), default=0) + ROW_HEIGHT - 22


def build_topology(context: Context, leafz: Mapping[ServerRef, Leafz]) -> Topology:
    """Draw the local server's cluster. Other clusters and edge sites are one node each."""
    seen, picture = context.seen, _Picture(card_width(context))
    local = seen.servers.get(seen.local_name)
    routed = {route.name for route in local.statistics.routes} if local else set()
    gone = {problem.leafnode: problem.account for problem in context.result.problems if problem.leafnode}
    names = sorted({seen.local_name, *routed, *seen.missing} - {"", *gone})[:SERVERS_MAX]
    statistics = {name: seen.servers[name].statistics for name in names if name in seen.servers}
    leaves = [(ref.name, leaf) for ref, page in leafz.items() if ref.name in names for leaf in page.leafs or ()]
    accounts = {(leaf.is_spoke, leaf.name): leaf.account for _, leaf in leaves}
    gateways = sorted({gateway.name for each in statistics.values() for gateway in each.gateways})

    def leafnode(name: str, account: str, tone: Tone) -> tuple[Cell, Literal["gateway", "leafnode"]]:
        return Cell(name, link("leafnode", name=name, account=account), tone), "leafnode"

    above = [leafnode(name, account, "ok") for (is_hub, name), account in sorted(accounts.items()) if is_hub]
    picture.add_row(
        [*((Cell(name, link("gateway", name=name), "ok"), "gateway") for name in gateways), *above], "gateways"
    )
    picture.add_ring([Cell(name, link("server", server=name), server_tone(context, name)) for name in names])
    below = [leafnode(name, account, "ok") for (is_hub, name), account in sorted(accounts.items()) if not is_hub]
    picture.add_row([*(leafnode(name, account, "warning") for name, account in gone.items()), *below], "leafnodes")
    links = [(name, "leafnode", leaf.name) for name, leaf in leaves]
    for name, each in statistics.items():
        links += [(name, "server", route.name) for route in each.routes]
        links += [(name, "gateway", gateway.name) for gateway in each.gateways]
    at = picture.positions
    pairs = {(at["server", name], at[kind, other]) for name, kind, other in links if (kind, other) in at}
    return Topology("Topology", picture.width, picture.height, picture.nodes, sorted({(min(p), max(p)) for p in pairs}))
