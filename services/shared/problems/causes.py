"""Which problem each cause of harm leads to, and from how much harm on."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

from natsfleet.shared.system.causes import Cause
from natsfleet.shared.system.reports import Harm


class Rule(NamedTuple):
    """`title` follows the name of the object, and the count follows `text`. `must_last` rules out a passing cause."""

    kind: str
    title: str
    text: str
    count_min: int = 1
    must_last: bool = False

    def applies_to(self, harm: Harm) -> bool:
        return harm.recent >= self.count_min and (harm.is_lasting or not self.must_last)


_REFUSES: Final = "refuses publishes"
_REJECTS: Final = "rejects messages"
_REQUESTS: Final = "refuses JetStream requests"
_DROPS: Final = "drops messages"

RULES: Final[Mapping[Cause, Rule]] = {
    "account_storage": Rule(
        "PublishesRefused", _REFUSES, "Publishes were refused because the account is at its storage limit"
    ),
    "server_storage": Rule(
        "PublishesRefused", _REFUSES, "Publishes were refused because the node is at its limit for storage or memory"
    ),
    "stream_full": Rule(
        "PublishesRefused", _REFUSES, "Publishes were refused because the stream is full and discards new messages"
    ),
    "store_failed": Rule("PublishesRefused", _REFUSES, "Publishes were refused because the node could not store them"),
    "overtaken": Rule(
        "ConsumerLostMessages",
        "has lost messages to retention",
        "Unacknowledged messages were removed by their TTL or the stream's max_age, max_msgs or max_bytes",
    ),
    "account_connections": Rule(
        "ConnectionsRefused",
        "refuses connections",
        "Connections were refused at the connection limit of the account or of a user",
    ),
    "server_connections": Rule(
        "ConnectionsRefused",
        "refuses connections",
        "Connections were refused at max_connections or at connection_rate_limit",
    ),
    "given_up": Rule(
        "MessagesGivenUp",
        "has given up messages",
        "Messages reached max_deliver without an ack, and are not delivered again",
    ),
    "dead_lettered": Rule(
        "MessagesGivenUp", "has given up many messages", "Messages reached max_deliver and became dead letters", 100
    ),
    "slow_consumer": Rule(
        "SlowConsumers", "has slow consumers", "Connections or links did not read their messages in time"
    ),
    "slow_subscriber": Rule(
        "SlowConsumers", "has slow consumers", "Messages were dropped because of no_fast_producer_stall"
    ),
    "dropped": Rule("MessagesDropped", _DROPS, "Messages or subscriptions were dropped"),
    "source_gap": Rule(
        "MessagesDropped", "has missed messages of its origin", "Messages were removed there before they were copied"
    ),
    "not_copied": Rule(
        "MessagesDropped",
        "has missed messages of its origin",
        "Messages were too large for a link on their way, or had a subject that their site may not use",
    ),
    "batch_abandoned": Rule("MessagesDropped", _DROPS, "Atomic batches were abandoned before their commit", 5),
    "publish_denied": Rule("MessagesRejected", _REJECTS, "Publishes were denied by permissions", 5),
    "message_too_large": Rule(
        "MessagesRejected", _REJECTS, "Messages were larger than max_payload, max_control_line or max_msg_size", 5
    ),
    "stream_setting": Rule(
        "MessagesRejected", _REJECTS, "Messages asked for what the stream's configuration does not allow", 5
    ),
    "rate_limit": Rule("MessagesRejected", _REJECTS, "Messages were refused by a rate limit", must_last=True),
    "no_responders": Rule(
        "NoResponders", "has requests that nobody answers", "Requests found no subscriber and no stream", 20, True
    ),
    "no_leader": Rule(
        "JetStreamUnavailable", "is not served by JetStream", "Requests or messages found no leader", must_last=True
    ),
    "overload": Rule(
        "JetStreamUnavailable", "overloads JetStream", "Requests or messages found its queues full", must_last=True
    ),
    "stream_limit": Rule("RequestsRefused", _REQUESTS, "Streams were refused at the account's max_streams"),
    "consumer_limit": Rule("RequestsRefused", _REQUESTS, "Requests were refused at max_consumers"),
    "storage_reservation": Rule(
        "RequestsRefused", _REQUESTS, "Streams did not fit the storage limits of the account or of the node"
    ),
    "no_placement": Rule("RequestsRefused", _REQUESTS, "Streams found no suitable nodes", 3),
    "jetstream_disabled": Rule(
        "RequestsRefused", _REQUESTS, "Requests were refused because the account has no JetStream", 5, True
    ),
    "subscribe_denied": Rule(
        "SubscriptionsRefused", "refuses subscriptions", "Subscriptions were denied by permissions", 5
    ),
    "subscription_limit": Rule(
        "SubscriptionsRefused", "refuses subscriptions", "Subscriptions were refused at max_subscriptions"
    ),
    "subscriptions_near_limit": Rule(
        "LimitNear", "has a connection near max_subscriptions", "A connection reached 90 % of that limit"
    ),
    "stale_connection": Rule(
        "ConnectionsClosed", "closes stale connections", "Connections did not answer their pings", 10
    ),
    "credentials_ended": Rule(
        "ConnectionsClosed",
        "closes connections",
        "Connections were closed because their credentials expired or were revoked",
        10,
    ),
    "duplicate_client": Rule(
        "ConnectionsClosed", "has clients that share an ID", "Connections were replaced by another", 10, True
    ),
    "tls_handshake": Rule("ConnectionsClosed", "has failing TLS handshakes", "Handshakes have failed", 10),
    "peer_rejected": Rule("ConnectionsClosed", "rejects another server", "Connections of servers were closed", 3),
    "slow_fsync": Rule("FsyncSlow", "has a slow disk", "Fsyncs took more than 250 ms", 20, True),
    "internal_error": Rule("InternalError", "has had an internal error", "Requests or connections met a bug"),
}
