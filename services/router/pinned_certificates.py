"""Closes the connections that a reloaded `pinned_certs` no longer allows."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from natsfleet.router.auth.directory import ConnectionType
from natsfleet.router.connections.metadata import decode_metadata
from natsfleet.router.lifecycle.core import RouterCore
from natsfleet.router.system.topology import Topology
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.options.tls import TlsOptions
from natsfleet.shared.net.tls import matches_pins
from natsfleet.shared.wire.close_reasons import CloseReason


def close_unpinned(core: RouterCore, topology: Topology, *, old: Options, new: Options) -> None:
    """Recheck the TLS connections of each block whose pins changed."""
    unpinned: list[int] = []
    for cids, pins in _affected(core, topology, old, new):
        for cid, chain in zip(cids, core.engine.peer_certificates(cids), strict=True):
            if not matches_pins(chain[0] if chain else None, pins):
                unpinned.append(cid)
    if unpinned:
        core.log.info(f"Disconnect {len(unpinned)} clients due to pinned certs reload")
    for cid in unpinned:
        core.engine.close(cid, CloseReason.TLS_HANDSHAKE_FAILURE)


def _affected(
    core: RouterCore, topology: Topology, old: Options, new: Options
) -> Iterator[tuple[Sequence[int], frozenset[str]]]:
    if pins := _new_pins(old.tls, new.tls):
        yield list(_tls_clients(core, ConnectionType.STANDARD)), pins
    if old.mqtt and new.mqtt and (pins := _new_pins(old.mqtt.tls, new.mqtt.tls)):
        yield list(_tls_clients(core, ConnectionType.MQTT)), pins
    if old.cluster and new.cluster and (pins := _new_pins(old.cluster.tls, new.cluster.tls)):
        yield [peer.cid for peer in topology.peers()], pins
    if old.leafnodes and new.leafnodes and (pins := _new_pins(old.leafnodes.tls, new.leafnodes.tls)):
        yield [peer.cid for peer in topology.leafnodes() if not peer.solicited and not peer.websocket], pins
    if old.gateway and new.gateway and old.gateway != new.gateway and (clusters := topology.clusters()) is not None:
        if pins := _new_pins(old.gateway.tls, new.gateway.tls):
            yield [connection.cid for connection in clusters.inbound], pins
        before, after = (
            {remote.name: remote.tls for remote in gateway.gateways} for gateway in (old.gateway, new.gateway)
        )
        for name in clusters.names:
            pins = _new_pins(before.get(name) or old.gateway.tls, after.get(name) or new.gateway.tls)
            if pins and (connection := clusters.outbound(name)) is not None:
                yield [connection.cid], pins


def _new_pins(old: TlsOptions | None, new: TlsOptions | None) -> frozenset[str]:
    """Return the pins if they changed, or else an empty set."""
    before, after = (frozenset(() if tls is None else tls.pinned_certs) for tls in (old, new))
    return frozenset() if before == after else after


def _tls_clients(core: RouterCore, connection_type: ConnectionType) -> Iterator[int]:
    """Yield the TLS connections of one port, including those that have not sent CONNECT."""
    for view in core.engine.connections():
        client = decode_metadata(view.metadata) if view.metadata else core.connect_handler.pending_client(view.cid)
        if client is not None and client.connection_type is connection_type and client.tls_version:
            yield view.cid
