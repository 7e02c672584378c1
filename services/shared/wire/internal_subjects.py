"""Internal subjects used between roles, all in the system account.

The engine reserves both prefixes: clients cannot publish or receive on them, they never cross leafnode connections
or gateways to nats-server, and cluster permissions do not apply to them.
"""

from __future__ import annotations

import hashlib
from typing import Final

from natsfleet.shared.wire.lines import escape_argument

CLUSTER_PREFIX: Final = "$NF."
NODE_PREFIX: Final = "$NF.NODE."
"""Subjects with this prefix do not cross routes either."""

CLUSTER_PROTOCOL: Final = 2
"""The format version of the traffic between jetstream_nodes."""

HELLO: Final = f"{CLUSTER_PREFIX}HELLO"
"""Heartbeats of jetstream_nodes. The subject has no version, so that nodes can report a mismatch."""

META_GROUP: Final = f"{CLUSTER_PREFIX}META"
"""Routers learn each cluster's meta group from the queue names that are subscribed to this subject."""

LOAD_ACCOUNT: Final = f"{CLUSTER_PREFIX}ACCOUNTS.LOAD"
"""Has all jetstream_nodes load the account in the payload. Each meta leader then answers with `loaded_response`."""

RATE_DEMAND: Final = f"{CLUSTER_PREFIX}LIMITS.RATES"
"""Each router's demand for rate limits, in the engine's format. Another format needs another subject."""

USER_CONNECTIONS: Final = f"{CLUSTER_PREFIX}LIMITS.USERS"
"""Each router's connections of users that have a connection limit."""

LIMIT_SUBSCRIPTIONS: Final = f"{CLUSTER_PREFIX}LIMITS.SUBSCRIPTIONS"
"""A router that is low on memory asks the others to refuse new subscriptions."""

LIST_USER_CONNECTIONS: Final = f"{USER_CONNECTIONS}.LIST"
"""Asks routers to send all of those connections again."""

LEAFNODE_SITES: Final = f"{CLUSTER_PREFIX}LEAFNODES.SITES"
"""Each node's sites, among which the others look for the names of their own."""

LEAFNODE_HOLDERS: Final = f"{CLUSTER_PREFIX}LEAFNODES.HOLDERS"
"""Asks each node whether another server is connected to it under the name of one that is logging in."""

LEAFNODE_CLONES: Final = f"{CLUSTER_PREFIX}LEAFNODES.CLONES"
"""The ID of a server that has tried to log in while another one with its name was running."""

CLOCKS: Final = f"{CLUSTER_PREFIX}CLOCKS"
"""Each node's system time, for the nodes without JetStream."""

SITES_CHANGED: Final = f"{CLUSTER_PREFIX}LEAFNODES.CHANGED"
"""The record of enrolled sites has changed."""

SITES_CONNECTED: Final = f"{CLUSTER_PREFIX}LEAFNODES.CONNECTED"
"""Asks each node for the enrolled sites that are connected to it."""

SITES_SETTINGS_CHANGED: Final = f"{CLUSTER_PREFIX}LEAFNODES.SETTINGS"
"""The rollout of settings for the enrolled sites has changed."""

SITES_SURVEY: Final = f"{CLUSTER_PREFIX}LEAFNODES.SURVEY"
"""Asks each node for the settings or the logs of the enrolled sites that are connected to it."""

API_CLAIM: Final = f"{CLUSTER_PREFIX}LEADS"
"""The subject of the meta leader's claim. A stream's leader adds the stream's name, and claims in its account."""

JETSTREAM_STATS: Final = f"{NODE_PREFIX}JETSTREAM.STATS"
"""JetStream statistics for `varz` and `STATSZ`."""

INTERNAL_ERRORS: Final = f"{NODE_PREFIX}INTERNAL.ERRORS"
"""A role publishes its name here for each of its internal errors, which the first router counts."""

CLUSTER_TIME: Final = f"{NODE_PREFIX}INTERNAL.TIME"
"""The first router tells the other roles the time with which the cluster overrules the node's clock, and then 0."""

ROLE_USAGE: Final = f"{NODE_PREFIX}INTERNAL.USAGE"
"""A role that runs separately publishes its memory and CPU usage here, which the first router adds to its own."""

LONG_STEPS: Final = f"{NODE_PREFIX}INTERNAL.STEPS"
"""A role publishes the long steps of its threads here, which the first router counts."""

TRACES: Final = f"{NODE_PREFIX}TRACES"
"""A router publishes message traces here, which the monitor exports as spans."""

# Between a separately started resolver and the roles that need accounts.
RESOLVER_UP: Final = f"{NODE_PREFIX}RESOLVER.UP"
ACCOUNTS_SYNC: Final = f"{NODE_PREFIX}RESOLVER.SYNC"
ACCOUNT_LOOKUP: Final = f"{NODE_PREFIX}RESOLVER.LOOKUP"
ACCOUNT_LOOKUP_DONE: Final = f"{NODE_PREFIX}RESOLVER.DONE"
ACCOUNTS_ACK: Final = f"{NODE_PREFIX}RESOLVER.ACK"


def claim_queue(group_key: int, *, term: int, node: int, is_replicated: bool) -> str:
    """Return the queue name of a leader's claims. Such interest receives nothing, and only routers learn of it.

    The last token says that the node sends receipts.
    """
    return f"{CLUSTER_PREFIX}CLAIM.{group_key}.{term}.{node}.{'R' if is_replicated else 'U'}.C"


NO_SUBJECTS: Final = f"{CLUSTER_PREFIX}NO_SUBJECTS"
"""A stream that has no subjects is announced under this one, so that routers know what a source of it takes."""


def stream_subject_queue(
    *, stream: str, account: str, acking_group: int | None, subjects: int, allows_rollups: bool, is_work_queue: bool
) -> str:
    """Return the queue name under which a stream's subjects are announced. Routers treat it like that of a claim.

    `acking_group` is the stream's group, or None if the stream answers no publish. `subjects` is how many it has.
    """
    rollups = "-"
    if allows_rollups:
        rollups = "R" if subjects > 1 else "r"
    acks = "w" if is_work_queue else "-"
    account = escape_argument(account)
    return f"{CLUSTER_PREFIX}CLAIM.STREAM.{stream}.{account}.{rollups}{acks}{acking_group or 0}"


def silent_node(node: int) -> str:
    """Return the subject to which a jetstream_node subscribes to have its router ignore the claims of a silent node."""
    return f"{CLUSTER_PREFIX}SILENT.{node}"


def loaded_response(domain: str) -> bytes:
    """Return the answer to `LOAD_ACCOUNT` from a JetStream domain."""
    return f"+OK {domain}".encode()


def loaded_marker(response: bytes) -> str:
    """Return the subject to which the sender of a `loaded_response` briefly subscribes in the loaded account.

    The response uses the system account's connections, so it can overtake the interest in the account's API.
    The interest in this subject follows that interest on the same connections.
    """
    return f"{CLUSTER_PREFIX}ACCOUNTS.LOADED.{hashlib.sha256(response).hexdigest()[:12]}"


def account_updates(role: str) -> str:
    """Return the subject on which a role receives JWTs from a separately started resolver."""
    return f"{NODE_PREFIX}ACCOUNTS.{role}"


class ClusterSubjects:
    """The subjects of one meta group. Each carries the protocol version and an id made of its home cluster and domain."""

    def __init__(self, *, cluster: str, domain: str) -> None:
        cluster_id = hashlib.sha256(f"{cluster} {domain}".encode()).hexdigest()[:12]
        prefix = f"{CLUSTER_PREFIX}{CLUSTER_PROTOCOL}.{cluster_id}"
        self.group_id = cluster_id
        self.domain_hello = f"{HELLO}.{hashlib.sha256(domain.encode()).hexdigest()[:12]}"
        """Heartbeats for the domain's nodes in other clusters, which `HELLO` does not reach."""
        self.raft_prefix = f"{prefix}.RAFT."
        """Raft packets; the receiver's node number follows."""
        self.rpc = f"{prefix}.RPC"
        """Requests to the leader of a Raft group."""
        self.usage = f"{prefix}.USAGE"
        """The sizes of streams in accounts with storage limits."""
        self.dead_letter_prefix = f"{prefix}.DEAD."
        """Dead letters and their receipts; a hash of the account and the receiving stream's name follow."""
        self._inbox = f"{prefix}.INBOX."

    def raft(self, node: int) -> str:
        """Return the subject on which a node receives Raft packets."""
        return f"{self.raft_prefix}{node}"

    def inbox_prefix(self, node: int) -> str:
        """Return the reply subject prefix for a node's RPCs."""
        return f"{self._inbox}{node}."
