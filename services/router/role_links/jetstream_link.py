"""Keeps the jetstream_node informed of what only the router can see: routes, the hub, lame duck mode."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from typing import TYPE_CHECKING

import msgspec
from msgspec.structs import replace

from services.shared.engine.forwarding import Forwarding
from services.shared.member.link_info import JetStreamInfo, RouterInfo, info_line

if TYPE_CHECKING:
    from services.shared.member.routes.mesh import Mesh


def expected_nodes(configured: Collection[str], reached: Mapping[str, str], *, jetstream: Mapping[str, bool]) -> int:
    """How many JetStream nodes there may be. Bootstrapping the meta group takes a majority of them.

    `reached` has the server id behind each route URL, empty for this server; `jetstream` is by server id. A URL counts
    until it is known to lead to this server, to one that is counted already, or to one without JetStream. The result is
    at least 2, so that no node bootstraps alone.
    """
    others = ({reached.get(url, url) for url in configured} - {""}) | jetstream.keys()
    return max(sum(jetstream.get(server, True) for server in others) + 1, 2)


class JetStreamLink:
    """A `LinkHandler`. `on_deferral` is told whether the jetstream_node leaves API requests to the hub."""

    def __init__(self, engine: Forwarding, *, routes: Collection[str], on_deferral: Callable[[bool], None]) -> None:
        self._engine = engine
        self._on_deferral = on_deferral
        self._cid: int | None = None
        self._info = RouterInfo(expected_nodes=expected_nodes(routes, {}, jetstream={}))

    def follow_routes(self, mesh: Mesh, *, configured: Collection[str], reached: Mapping[str, str]) -> None:
        """A route came or went."""
        jetstream = {peer.info.server_id: peer.info.keeps_streams for peer in mesh.peers}
        expected = expected_nodes(configured, reached, jetstream=jetstream)
        connected = frozenset(filter(mesh.is_complete, mesh.servers))
        self._update(replace(self._info, expected_nodes=expected, connected=connected))

    def extend_hub(self) -> None:
        """The hub offers its streams to this node."""
        self._update(replace(self._info, extends_hub=True))

    def join_nats_server(self) -> None:
        """nats-server runs JetStream in this cluster."""
        self._update(replace(self._info, joins_nats_server=True))

    def enter_lame_duck(self) -> None:
        """The router is moving its clients away."""
        self._update(replace(self._info, lame_duck=True))

    def reloaded(self, at_ns: int) -> None:
        """The router has read the configuration file again."""
        self._update(replace(self._info, reloaded_ns=at_ns))

    def _update(self, info: RouterInfo) -> None:
        if info != self._info and self._cid is not None:
            self._engine.tell_peer(self._cid, info_line(info))
        self._info = info

    def opened(self, cid: int) -> None:
        """See `LinkHandler`."""
        self._cid = cid
        self._engine.tell_peer(cid, info_line(self._info))

    def received(self, cid: int, text: bytes) -> None:
        """See `LinkHandler`."""
        self._on_deferral(msgspec.json.decode(text, type=JetStreamInfo).defers_to_hub)

    def ended(self, cid: int) -> None:
        """See `LinkHandler`."""
        if cid == self._cid:
            self._cid = None
