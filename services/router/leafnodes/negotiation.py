"""Chooses the extensions of a leafnode connection, and describes the result to the engine."""

from __future__ import annotations

from natsfleet.router.auth.result import effective_limits
from natsfleet.router.leafnodes.extensions import LeafExtensions
from natsfleet.router.leafnodes.policy import LeafPolicy
from natsfleet.router.leafnodes.protocol import HubInfo
from natsfleet.router.leafnodes.registry import LeafPeer
from natsfleet.shared.accounts.registry import GLOBAL_ACCOUNT
from natsfleet.shared.config.options.leafnodes import RemoteOptions
from natsfleet.shared.engine.handover import LeafnodeInfo


def choose_extensions(
    remote: RemoteOptions, hub: HubInfo, *, policy: LeafPolicy, domain: str, takes_settings: bool = False
) -> LeafExtensions:
    """Return what this server, whose JetStream has this `domain`, asks of a hub that it has dialed."""
    is_system = (remote.account or GLOBAL_ACCOUNT) == policy.directory.system_account
    return LeafExtensions(
        extends_jetstream=policy.extends_hub and is_system and not remote.hub and hub.domain == domain,
        sends_status=hub.is_natsfleet and not remote.hub,
        takes_settings=takes_settings,
        announces_streams=hub.announces_streams,
        # A PUBACK needs this hub anyway, and can therefore wait for its streams too.
        waits_for_streams=hub.is_natsfleet and keeps_sessions(remote, hub, policy=policy),
        returns_deliveries=hub.returns_deliveries,
        confirms_interest=hub.confirms_interest,
        payload_limit_bytes=_find_payload_limit(remote, policy) if hub.is_natsfleet else 0,
    )


def keeps_sessions(remote: RemoteOptions, hub: HubInfo, *, policy: LeafPolicy) -> bool:
    """Return whether a hub keeps the MQTT sessions of this server."""
    sessions = policy.mqtt_sessions
    if sessions is None or remote.hub:
        return False
    return sessions.are_at_hub(remote.account or GLOBAL_ACCOUNT, hub_domain=hub.domain)


def _find_payload_limit(remote: RemoteOptions, policy: LeafPolicy) -> int:
    """Return the largest message that this server accepts from a hub."""
    directory = policy.directory
    account = directory.accounts.get(remote.account or GLOBAL_ACCOUNT)
    if account is None:
        return directory.max_payload_bytes
    return effective_limits(account, directory).max_payload_bytes


def describe_dialed(peer: LeafPeer, hub: HubInfo, extensions: LeafExtensions) -> LeafnodeInfo:
    """Describe a server that this one has dialed."""
    return LeafnodeInfo(
        peer.cluster.encode(),
        peer.isolated,
        waits_for_streams=extensions.waits_for_streams,
        announces_streams=extensions.announces_streams,
        peer_payload_max=hub.payload_limit_bytes or hub.max_payload_bytes,
        is_dialed_hub=peer.spoke,
        confirms_interest=extensions.confirms_interest,
    )


def describe_accepted(peer: LeafPeer, extensions: LeafExtensions, *, site: str) -> LeafnodeInfo:
    """Describe a server that has dialed this one. `site` is empty unless it is an enrolled site."""
    return LeafnodeInfo(
        peer.cluster.encode(),
        peer.isolated,
        site.encode(),
        waits_for_streams=extensions.waits_for_streams and not site and not peer.spoke,
        announces_streams=extensions.announces_streams,
        peer_payload_max=extensions.payload_limit_bytes,
        confirms_interest=extensions.confirms_interest,
    )
