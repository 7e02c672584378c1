"""Describes a leafnode connection to the engine: its account, permissions and limits, and the INFO that it gets."""

from __future__ import annotations

from msgspec.structs import replace

from natsfleet.router.accounts.permissions import PermissionCache
from natsfleet.router.auth.result import Authorized, effective_limits
from natsfleet.router.auth.stamp import VIA_LEAFNODE, encode_login, encode_site
from natsfleet.router.auth.usage_limits import rate_limits
from natsfleet.router.leafnodes.extensions import LeafExtensions
from natsfleet.router.leafnodes.negotiation import describe_accepted, describe_dialed
from natsfleet.router.leafnodes.payload_limits import PayloadLimits
from natsfleet.router.leafnodes.policy import (
    LeafPolicy,
    build_leaf_permissions,
    list_unwanted,
)
from natsfleet.router.leafnodes.protocol import (
    HubInfo,
    LeafConnect,
    LocalServerInfo,
    encode_connect_info,
)
from natsfleet.router.leafnodes.registry import LeafPeer, PendingLeaf
from natsfleet.router.leafnodes.shared_domain import LeafConnection
from natsfleet.router.leafnodes.site_rights import (
    build_announced_permissions,
)
from natsfleet.shared.accounts.registry import AccountNumbers
from natsfleet.shared.cluster.compression import NOT_SUPPORTED, OFF
from natsfleet.shared.config.options.leafnodes import RemoteOptions
from natsfleet.shared.config.site_servers import replicate_template
from natsfleet.shared.config.site_template import build_site_template
from natsfleet.shared.engine.handover import Admission, RemoteServer
from natsfleet.shared.engine.handover import ConnectOptions as ProtocolOptions
from natsfleet.shared.engine.limits import payload_limit, subscription_limit
from natsfleet.shared.process.wall_clock import WALL_CLOCK
from natsfleet.shared.system.enrolment import SiteRecord
from natsfleet.shared.wire.go_json.fields import JsonObject


def build_template(policy: LeafPolicy, site: SiteRecord) -> JsonObject | None:
    if policy.edge is None:
        return None
    return replicate_template(build_site_template(policy.edge, site.name), servers=len(site.servers))


def bind_account(authorized: Authorized, policy: LeafPolicy) -> Authorized:
    """Give an anonymous leafnode the default account."""
    if authorized.user is not None:
        return authorized
    return replace(authorized, account=policy.directory.accounts[policy.default_account])


def describe_inbound(
    pending: PendingLeaf, connect: LeafConnect, *, account: str, user: str, policy: LeafPolicy
) -> LeafPeer:
    """Describe a leafnode that has authenticated."""
    return LeafPeer(
        cid=pending.cid,
        ip=pending.ip,
        port=pending.port,
        name=connect.name,
        member=connect.member,
        server_id=connect.server_id,
        cluster=connect.cluster,
        account=account,
        remote_account=connect.remote_account,
        spoke=connect.is_hub,
        solicited=False,
        isolated=policy.isolate or connect.isolate,
        started_ns=pending.started_ns,
        user=user,
        websocket=pending.transport.websocket,
        version=connect.version,
        tls=pending.transport.tls,
        compression=OFF if connect.compress_mode == OFF else NOT_SUPPORTED,
    )


def build_initial_handover(cid: int, policy: LeafPolicy, *, websocket: bool) -> Admission:
    """Build a handover that allows only CONNECT, within the auth timeout."""
    return Admission(
        cid=cid,
        account=0,
        permissions=None,
        options=ProtocolOptions(headers=policy.directory.headers_supported),
        payload_max=payload_limit(policy.directory.max_payload_bytes),
        subs_max=0,
        ping_interval_ns=policy.ping_interval_for(websocket=websocket),
        auth_timeout_ns=policy.auth_timeout_ns,
        kind="leaf_spoke",
        timeouts=policy.timeouts,
    )


def describe_accepted_rights(connect: LeafConnect, authorized: Authorized, policy: LeafPolicy) -> LeafConnection:
    """Return what a leafnode that has dialed this server may send and receive."""
    account, granted = authorized.account, authorized.permissions
    permissions = build_leaf_permissions(
        incoming=None if granted is None else granted.publish,
        outgoing=None if granted is None else granted.subscribe,
        incoming_denied=(),
        outgoing_denied=list_unwanted(connect, account.name),
        responses=granted,
    )
    blocked = policy.blocked_subjects(account.name, is_system=account.is_system)
    return LeafConnection(server_id=connect.server_id, permissions=permissions, blocked=blocked)


def describe_dialed_rights(peer: LeafPeer, remote: RemoteOptions, info: HubInfo, policy: LeafPolicy) -> LeafConnection:
    """Return what a hub that this server has dialed may send and receive."""
    account = policy.directory.accounts[peer.account]
    granted = info.permissions
    permissions = build_leaf_permissions(
        incoming=None if granted is None else granted.subscribe,
        outgoing=None if granted is None else granted.publish,
        incoming_denied=remote.deny_imports,
        outgoing_denied=remote.deny_exports,
        responses=granted,
    )
    blocked = policy.blocked_subjects(account.name, is_system=account.is_system)
    return LeafConnection(server_id=peer.server_id, permissions=permissions, blocked=blocked)


class Handovers:
    """Builds the handovers of established connections."""

    def __init__(self, numbers: AccountNumbers, permissions: PermissionCache, payload_limits: PayloadLimits) -> None:
        self._numbers = numbers
        self._permission_cache = permissions
        self._payload_limits = payload_limits

    def for_dialed(
        self, peer: LeafPeer, info: HubInfo, hub: LeafConnection, *, extensions: LeafExtensions, policy: LeafPolicy
    ) -> Admission:
        """Build the handover for a connection to a hub."""
        account = policy.directory.accounts[peer.account]
        limits = effective_limits(account, policy.directory)
        if info.payload_limit_bytes:
            self._payload_limits.add(peer.cid, announced_bytes=limits.max_payload_bytes)
        return replace(
            build_initial_handover(peer.cid, policy, websocket=peer.websocket),
            account=self._numbers.number(account.name),
            permissions=self._permission_cache.get(hub.effective()),
            options=ProtocolOptions(headers=info.headers and policy.directory.headers_supported),
            payload_max=payload_limit(limits.max_payload_bytes),
            subs_max=subscription_limit(limits.max_subscriptions),
            system=account.is_system,
            auth_timeout_ns=None,
            kind="leaf_hub" if peer.spoke else "leaf_spoke",
            leaf=describe_dialed(peer, info, extensions),
            # A server that dials in can claim to be a hub, so only the one that this server has dialed is believed.
            remote=RemoteServer(
                peer.remote_name,
                info.traces,
                metadata=peer.metadata.encode(),
                verifies_stamps=peer.spoke and info.verifies_stamps,
                returns_deliveries=extensions.returns_deliveries,
            ),
            publisher=VIA_LEAFNODE,
        )

    def for_accepted(
        self,
        peer: LeafPeer,
        connect: LeafConnect,
        authorized: Authorized,
        leaf: LeafConnection,
        *,
        site: SiteRecord | None,
        policy: LeafPolicy,
        server: LocalServerInfo,
        cluster: str,
    ) -> Admission:
        """Build the handover for a leafnode that has dialed this server. `site` is its record, if it is enrolled."""
        account, limits, granted = authorized.account, authorized.limits, authorized.permissions
        extensions = connect.extensions
        if site is not None and granted is not None:
            granted = build_announced_permissions(site.name, granted)
        if extensions.payload_limit_bytes:
            self._payload_limits.add(peer.cid, announced_bytes=limits.max_payload_bytes)
        info = encode_connect_info(
            server,
            cluster=cluster,
            client_id=peer.cid,
            account=account.name,
            is_system=account.is_system,
            time_ns=WALL_CLOCK.readings_ns()[0] if extensions.sends_status else 0,
            permissions=granted,
            takes_status=extensions.sends_status,
            payload_limit_bytes=limits.max_payload_bytes if extensions.payload_limit_bytes else 0,
            site_template=None if site is None else build_template(policy, site),
        )
        return replace(
            build_initial_handover(peer.cid, policy, websocket=peer.websocket),
            account=self._numbers.number(account.name),
            permissions=self._permission_cache.get(leaf.effective()),
            options=ProtocolOptions(headers=connect.headers and policy.directory.headers_supported),
            payload_max=payload_limit(limits.max_payload_bytes),
            subs_max=subscription_limit(limits.max_subscriptions),
            rate_limits=rate_limits(authorized),
            publisher=encode_login(authorized) + VIA_LEAFNODE if site is None else encode_site(site.name),
            first_pong_info=info,
            system=account.is_system,
            auth_timeout_ns=None,
            kind="leaf_hub" if peer.spoke else "leaf_spoke",
            leaf=describe_accepted(peer, extensions, site="" if site is None else site.name),
            remote=RemoteServer(
                peer.remote_name,
                connect.traces,
                metadata=peer.metadata.with_authorization(authorized).encode(),
                returns_deliveries=extensions.returns_deliveries,
            ),
        )
