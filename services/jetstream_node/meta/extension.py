"""Decides whether a leafnode runs a JetStream of its own, uses its hub's, or must wait to learn which.

A first stream cannot be undone, because two meta groups with streams are never merged.
"""

from __future__ import annotations

from enum import Enum, auto

from msgspec import Struct

from natsfleet.shared.accounts.registry import GLOBAL_ACCOUNT, system_account
from natsfleet.shared.config.options.leafnodes import RemoteOptions
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.role_link.info import HubRefusal


class Intent(Enum):
    """What the configuration says before any hub has been reached."""

    OWN = auto()
    """The node does not wait, but follows a hub's offer."""
    UNKNOWN = auto()
    """A cluster without a hint. It runs its own JetStream unless the hub makes an offer."""
    SAME_DOMAIN = auto()
    """A cluster with `will_extend`. It runs its own JetStream only if the hub has another domain."""
    HUB = auto()
    """A single server with `will_extend`."""
    FORWARD = auto()
    """`will_extend` with an empty `default_js_domain`, whose requests reach the hub without an offer."""

    def is_ended_by(self, refusal: HubRefusal) -> bool:
        """Return whether the node stops waiting after this answer of a hub."""
        return (self is Intent.UNKNOWN and bool(refusal)) or (self is Intent.SAME_DOMAIN and refusal == "other_domain")


class Stance(Enum):
    """Who answers the API requests of this node's clients."""

    OWN = auto()
    WAITING = auto()
    """Nobody, until a hub has been reached."""
    DEFERRING = auto()
    SPLIT = auto()
    """This node, because it has streams, although another server runs JetStream for the same domain."""


class Facts(Struct, frozen=True, kw_only=True):
    """What a node has learned since its start."""

    is_shared: bool
    """A hub, or a nats-server in the cluster, runs JetStream for this domain."""
    is_separate: bool
    """A hub has declined, now or before a restart, or another node of this meta group runs its own JetStream."""
    has_streams: bool


def read_intent(options: Options, *, standalone: bool) -> Intent:
    """A hub shares its domain only over a connection in the system account."""
    system, hint = system_account(options), options.js_domain.extension_hint
    remotes = options.leafnodes.remotes if options.leafnodes is not None else ()
    shared = [remote for remote in remotes if (remote.account or GLOBAL_ACCOUNT) == system]
    has_open_accounts = not all(options.default_js_domain.values())
    if shared and hint == "will_extend":
        return Intent.FORWARD if has_open_accounts else Intent.HUB if standalone else Intent.SAME_DOMAIN
    if standalone or hint == "no_extend" or has_open_accounts:
        return Intent.OWN
    return Intent.UNKNOWN if any(map(_may_extend, shared)) else Intent.OWN


def _may_extend(remote: RemoteOptions) -> bool:
    """Denying Raft's subjects is another way to tell nats-server that a leafnode does not extend its hub."""
    return not remote.hub and not any(subject.startswith("$NRG.") for subject in remote.deny_imports)


def decide(intent: Intent, facts: Facts) -> Stance:
    """Return the node's stance. One with streams always serves them."""
    if facts.is_shared or intent is Intent.FORWARD:
        return Stance.SPLIT if facts.has_streams else Stance.DEFERRING
    is_released = facts.is_separate and intent is not Intent.HUB
    return Stance.OWN if intent is Intent.OWN or facts.has_streams or is_released else Stance.WAITING
