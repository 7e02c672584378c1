"""The handshakes of routes, gateways, leafnodes and role links, and the INFO lines that follow them."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from typing import Any, Final, Protocol

from natsfleet.router.auth.connect_options import parse_connect_options
from natsfleet.router.auth.errors import MalformedConnectError
from natsfleet.router.leafnodes import outbound_handshake as leaf
from natsfleet.router.leafnodes.http_handshake import HttpError, UpgradeResult, upgrade_exchange, validate_upgrade
from natsfleet.router.leafnodes.policy import build_leaf_permissions, check_leafnode, compile_leaf_policy
from natsfleet.router.leafnodes.protocol import LeafConnect, parse_leaf_connect, redact_leaf_connect
from natsfleet.router.websocket.upgrade import accept_value
from natsfleet.shared.cluster.gateways import handshake as gateway
from natsfleet.shared.cluster.gateways.protocol import GatewayInfo, LocalGateway, parse_gateway_info
from natsfleet.shared.cluster.gateways.remote_clusters import Connection, RemoteClusters
from natsfleet.shared.cluster.routes import handshake as route
from natsfleet.shared.cluster.routes.mesh import Mesh
from natsfleet.shared.cluster.routes.peer import Peer
from natsfleet.shared.cluster.routes.pool import PoolConfig
from natsfleet.shared.cluster.routes.protocol import MalformedLineError, RouteInfo, parse_info
from natsfleet.shared.engine.rules import compile_permissions
from natsfleet.shared.role_link import handshake as role_link
from tests.fuzz.engine import IDENTITY, install
from tests.fuzz.keys import encode
from tests.fuzz.runner import Parser, mutate_one_line, split_randomly
from tests.kit.config_files import options as load_options
from tests.unit.shared.cluster.routes.factories import local_server, peer

CREDENTIALS: Final = route.Credentials(user="u", password="p")
SERVER: Final = {
    "server_id": "B",
    "server_name": "b",
    "version": "2.15.1",
    "proto": 3,
    "go": "natsfleet",
    "headers": True,
}
PERMISSIONS: Final = {
    "import": {"allow": ["a.>", "c q"], "deny": ["a.b q"]},
    "export": {"allow": ["b.*"], "deny": ["b.c"]},
}
CONNECT: Final = {"user": "u", "pass": "p", "name": "B", "headers": True, "lang": ""}
ROUTE_INFO: Final = (
    SERVER
    | PERMISSIONS
    | {
        "host": "127.0.0.1",
        "port": 6222,
        "ip": "nats-route://127.0.0.1:6222/",
        "cluster": "C",
        "cluster_dynamic": False,
        "connect_urls": ["127.0.0.1:4222"],
        "ws_connect_urls": ["127.0.0.1:80"],
        "leafnode_urls": ["127.0.0.1:7422"],
        "compression": "off",
        "route_pool_size": 3,
        "route_pool_idx": 0,
        "gossip_mode": 0,
        "ldm": False,
        "lnoc": True,
        "jetstream": True,
    }
)
ROUTE_INFOS: Final = (ROUTE_INFO, ROUTE_INFO | {"compression": "s2_auto"}, ROUTE_INFO | {"route_account": "A"})
GATEWAY_INFO: Final = SERVER | {
    "gateway": "GB",
    "gateway_urls": ["127.0.0.1:7222", "[::1]:1"],
    "gateway_iom": True,
    "meta_scope": "m",
}
GATEWAY: Final = LocalGateway(
    server_id="A",
    server_name="a",
    version="2.15.1",
    go="",
    host="127.0.0.1",
    port=1,
    headers=True,
    max_payload_bytes=1,
    name="GA",
    auth_required=True,
)
HUB_INFO: Final = SERVER | {
    "client_id": 5,
    "nonce": "n",
    "cluster": "hub",
    "domain": "d",
    "max_payload": 1024,
    "info_on_connect": True,
    "tls_required": False,
    "leafnode_urls": ["127.0.0.1:7422"],
}
LEAF_CONNECT: Final = CONNECT | {
    "server_id": "B",
    "version": "2.15.1",
    "cluster": "edge",
    "deny_pub": ["a.>", "b q"],
    "is_hub": False,
    "remote_account": "A",
    "compress_mode": "off",
    "protocol": 3,
}
WEBSOCKET_KEY: Final = "A" * 22 + "=="


class Handshake(Protocol):
    def receive(self, data: bytes, /) -> object:
        """Return the next step, or None if more input is needed."""


def line(verb: str, fields: object) -> bytes:
    return b"%b %b\r\n" % (verb.encode(), encode(fields))


def shake_hands(handshake: Handshake, data: bytes) -> Any:
    """Return the established connection, if there is one. Compressed input is passed on as it is."""
    for part in split_randomly(data):
        step = handshake.receive(part)
        while isinstance(step, route.StartCompression | leaf.StartCompression):
            step = handshake.receive(step.received)
        if step is not None:
            return step if isinstance(step, route.Established | gateway.Established | leaf.LeafEstablished) else None
    return None


def build_mesh() -> Mesh:
    """Return a mesh that has a route to server D."""
    pool = PoolConfig(size=3, pinned=("A",), accounts={"A"})
    mesh = Mesh(local_server("A", dynamic=True, compression="accept"), pool)
    mesh.join(peer("D", cid=1, pool_size=3))
    return mesh


def join_route(established: route.Established) -> None:
    mesh, info = build_mesh(), established.info
    mesh.join(Peer(cid=2, info=info, ip="::1", port=1, solicited=True, explicit=True, key=established.key))
    mesh.missing_routes(info.server_id)
    encode(mesh.advertised_cluster.urls)
    mesh.leave(2)


def update_route(info: RouteInfo) -> None:
    mesh = build_mesh()
    mesh.handle_info(1, info)
    mesh.missing_routes("D")


def build_clusters() -> RemoteClusters:
    return RemoteClusters(GATEWAY, configured={"GB": ("nats://h:1",)}, reject_unknown=False)


def join_gateway(info: GatewayInfo) -> None:
    """Join in both directions, handle the INFO again as an update, and pass on what was learned."""
    clusters = build_clusters()
    for cid, name in enumerate(("GB", info.gateway or "GB", "GC")):
        clusters.join(Connection(cid=cid, name=name, outbound=cid == 0, info=info, ip="::1", port=1))
        clusters.handle_info(cid, info)


def connect_to_hub(data: bytes) -> leaf.LeafEstablished | None:
    handshake = leaf.OutboundHandshake(
        cluster="edge", connect=lambda info, mode: info.nonce.encode(), tls=None, compression="s2_auto", cid=1
    )
    return shake_hands(handshake, data)


def apply_hub_permissions(established: leaf.LeafEstablished) -> None:
    if (granted := established.info.permissions) is not None:
        permissions = build_leaf_permissions(
            incoming=granted.subscribe, outgoing=granted.publish, incoming_denied=(), outgoing_denied=(), responses=None
        )
        compile_permissions(permissions)


def parse_leafnode(data: bytes) -> LeafConnect:
    redact_leaf_connect(data).encode()
    parse_connect_options(data)
    return parse_leaf_connect(data)


def upgrade_to_websocket(data: bytes) -> UpgradeResult | None:
    exchange = upgrade_exchange("hub:80", path="", key=WEBSOCKET_KEY, compress=True, no_masking=True)
    for part in split_randomly(data):
        if (response := exchange.receive(part)) is not None:
            return validate_upgrade(response, key=WEBSOCKET_KEY, compress=True, no_masking=True)
    return None


def run_role_link(data: bytes, *, is_router: bool) -> bool:
    """Play one side against `data`. No input holds a proof for the random nonce, so a refusal is the last step."""
    ours, theirs = socket.socketpair()
    with ours, theirs:
        theirs.sendall(data[:16_384])
        theirs.shutdown(socket.SHUT_WR)
        try:
            if is_router:
                role_link.authenticate_role(ours, token="t", identity=IDENTITY, check_role=lambda role: "")
            else:
                role_link.log_in(ours, role="monitor", token="t")
        except role_link.HandshakeError as error:
            if "role_link.token" not in str(error):
                raise
            return True
    raise AssertionError("the handshake succeeded without the token")


def build_parsers(stack: ExitStack) -> Iterator[Parser[Any]]:
    exchange = partial(Parser, mutate=mutate_one_line, weight=2)
    infos = [line("INFO", info) * (1 if info["compression"] == "off" else 2) for info in ROUTE_INFOS]
    yield exchange(
        name="route_inbound",
        seeds=[
            line("CONNECT", CONNECT | {"cluster": "C", "cluster_dynamic": False}) + b"PING\r\n" + info for info in infos
        ],
        parse=lambda data: shake_hands(route.InboundHandshake(build_mesh(), expected=CREDENTIALS), data),
        use=join_route,
    )
    yield exchange(
        name="route_outbound",
        seeds=[info + answer for info in infos for answer in (b"PONG\r\n", b"-ERR 'no'\r\n")],
        parse=lambda data: shake_hands(
            route.OutboundHandshake(build_mesh(), credentials=CREDENTIALS, gossip_mode=0), data
        ),
        use=join_route,
    )
    updates = (ROUTE_INFO, ROUTE_INFO | {"server_id": "D"}, {"route_account": "A", "route_acc_add_reqid": "1"})
    yield Parser(
        name="route_info",
        seeds=list(map(encode, updates)),
        parse=parse_info,
        errors=(MalformedLineError,),
        use=update_route,
    )
    yield exchange(
        name="gateway_inbound",
        seeds=[line("CONNECT", CONNECT | {"gateway": "GB"}) + b"PING\r\n" + line("INFO", GATEWAY_INFO)],
        parse=lambda data: shake_hands(gateway.InboundHandshake(build_clusters(), expected=CREDENTIALS), data),
        use=lambda established: join_gateway(established.info),
    )
    yield exchange(
        name="gateway_outbound",
        seeds=[line("INFO", GATEWAY_INFO) + b"PONG\r\n"],
        parse=lambda data: shake_hands(
            gateway.OutboundHandshake(build_clusters(), name="GB", credentials=CREDENTIALS), data
        ),
        use=lambda established: join_gateway(established.info),
    )
    commands = (GATEWAY_INFO | {"gateway": "GD", "gateway_cmd": 1}, {"gateway_cmd": 2, "gateway_cmd_payload": "JEc="})
    yield Parser(
        name="gateway_info",
        seeds=list(map(encode, commands)),
        parse=parse_gateway_info,
        errors=(MalformedLineError,),
        use=join_gateway,
        weight=2,
    )
    yield from _leafnode_parsers()
    role = partial(Parser, errors=(OSError,), mutate=mutate_one_line, gate_cases=200)
    login = encode({"version": role_link.VERSION, "role": "monitor", "nonce": "n", "proof": "p"})
    yield role(name="role_link_router", seeds=[login + b"\n"], parse=partial(run_role_link, is_router=True))
    welcome = encode({"error": "", "proof": "p", "server_id": "A", "server_name": "a"})
    yield role(
        name="role_link_role", seeds=[b'{"nonce":"n"}\n%b\n' % welcome], parse=partial(run_role_link, is_router=False)
    )


def _leafnode_parsers() -> Iterator[Parser[Any]]:
    options = load_options("leafnodes { port: 7422, min_version: 2.10.0 }")
    assert options.leafnodes is not None
    policy = compile_leaf_policy(options, options.leafnodes, install(options).directory)

    def admit(connect: LeafConnect) -> None:
        if check_leafnode(connect, policy=policy, cluster="hub") is None:
            denied = connect.deny_publish
            compile_permissions(
                build_leaf_permissions(
                    incoming=None, outgoing=None, incoming_denied=(), outgoing_denied=denied, responses=None
                )
            )

    yield Parser(
        name="leafnode_connect",
        seeds=[encode(LEAF_CONNECT)],
        parse=parse_leafnode,
        errors=(MalformedConnectError, MalformedLineError),
        use=admit,
        weight=2,
    )
    granted = line("INFO", HUB_INFO | PERMISSIONS | {"connect_info": True, "remote_account": "A"})
    yield Parser(
        name="leafnode_outbound",
        seeds=[
            line("INFO", HUB_INFO) + b"PING\r\n" + granted,
            line("INFO", HUB_INFO | {"compression": "s2_fast"}) * 2 + granted,
        ],
        parse=connect_to_hub,
        use=apply_hub_permissions,
        mutate=mutate_one_line,
        weight=2,
    )
    upgraded = (
        b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nNats-No-Masking: true\r\n"
        b"Sec-WebSocket-Extensions: permessage-deflate; server_no_context_takeover; client_no_context_takeover\r\n"
        b"Sec-WebSocket-Accept: %b\r\n\r\nINFO"
    ) % accept_value(WEBSOCKET_KEY).encode()
    responses = [
        upgraded,
        b"HTTP/1.1 100 Continue\r\n\r\n" + upgraded,
        b"HTTP/1.0 407 No\r\nContent-Length: 2\r\n\r\nno",
    ]
    yield Parser(name="leafnode_http", seeds=responses, parse=upgrade_to_websocket, errors=(HttpError,), weight=2)
