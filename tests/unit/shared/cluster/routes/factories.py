"""Factories for route tests."""

from __future__ import annotations

from natsfleet.shared.cluster.routes.local_server import LocalServer
from natsfleet.shared.cluster.routes.mesh import Mesh
from natsfleet.shared.cluster.routes.peer import Peer
from natsfleet.shared.cluster.routes.pool import FIRST_SLOT, PoolConfig, RouteKey
from natsfleet.shared.cluster.routes.protocol import RouteInfo, parse_info


def local_server(
    server_id: str, *, cluster: str = "C", dynamic: bool = False, urls: tuple[str, ...] = (), compression: str = "off"
) -> LocalServer:
    return LocalServer(
        server_id=server_id,
        server_name=server_id.lower(),
        version="2.15.1",
        go="",
        host="127.0.0.1",
        port=6222,
        ip="",
        headers=True,
        max_payload_bytes=1 << 20,
        cluster=cluster,
        cluster_dynamic=dynamic,
        auth_required=False,
        connect_urls=urls or (f"{server_id.lower()}:4222",),
        ws_connect_urls=(),
        advertises=True,
        compression=compression,
    )


def info_of(mesh: Mesh) -> RouteInfo:
    """Return the mesh's INFO as a peer would parse it."""
    return parse_info(mesh.info_line().removeprefix(b"INFO "))


def peer(
    server_id: str,
    *,
    cid: int,
    solicited: bool = False,
    explicit: bool = False,
    pool_size: int = 0,
    key: RouteKey = FIRST_SLOT,
) -> Peer:
    """Build an established route to `server_id`."""
    info = info_of(Mesh(local_server(server_id), PoolConfig(size=pool_size)))
    return Peer(cid=cid, info=info, ip=f"10.0.0.{cid}", port=50_000, solicited=solicited, explicit=explicit, key=key)
