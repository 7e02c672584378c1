"""Build the LEAFZ response."""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec import Struct
from msgspec.structs import asdict

from natsfleet.router.monitoring.pages.connz import RateLimitInfo, describe_rate_limit
from natsfleet.shared.engine.views import ConnectionView
from natsfleet.shared.system.requests import RequestOptions
from natsfleet.shared.wire.times import format_go_duration

if TYPE_CHECKING:
    from natsfleet.router.leafnodes.registry import LeafPeer


class LeafzOptions(RequestOptions, frozen=True, kw_only=True):
    go_type = "LeafzEventOptions"

    subscriptions: bool = False
    account: str = ""
    auth: bool = False


class LeafInfo(Struct, frozen=True, kw_only=True, omit_defaults=True):
    id: int
    name: str
    is_spoke: bool
    is_isolated: bool = False
    account: str
    ip: str
    port: int
    rtt: str = ""
    in_msgs: int
    out_msgs: int
    in_bytes: int
    out_bytes: int
    subscriptions: int
    subscriptions_list: list[str] | None = None
    compression: str
    rate_limit: RateLimitInfo | None = None
    authorized_user: str = ""


class Leafz(Struct, frozen=True, kw_only=True, omit_defaults=True):
    server_id: str
    now: str
    leafnodes: int
    leafs: list[LeafInfo]


def describe_leaf(
    peer: LeafPeer,
    view: ConnectionView,
    *,
    mode: str | None,
    subjects: list[str] | None,
    engine_ns: int,
    with_user: bool,
) -> LeafInfo:
    """Render a connection. `mode` is its compression in the engine, and `subjects` are its subscriptions, if requested."""
    return LeafInfo(
        id=peer.cid,
        name=peer.remote_name,
        is_spoke=peer.spoke,
        is_isolated=peer.isolated,
        account=peer.account,
        ip=peer.ip,
        port=peer.port,
        rtt=format_go_duration(view.rtt_ns) if view.rtt_ns else "",
        **asdict(view.traffic),
        subscriptions=view.subscriptions,
        subscriptions_list=subjects,
        compression=mode or peer.compression,
        rate_limit=describe_rate_limit(view.rate, engine_ns=engine_ns),
        authorized_user=peer.user if with_user else "",
    )
