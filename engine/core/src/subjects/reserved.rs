//! Subjects and queue groups that the router treats specially: internal traffic and the JetStream API.

use crate::protocol::claim::is_claim_name;
use crate::protocol::ConnKind;
use crate::protocol::Message;

/// Prefix of internal traffic in the system account. It crosses routes and natsfleet gateways and ignores cluster
/// permissions. The control plane defines the individual subjects.
pub const CLUSTER_PREFIX: &[u8] = b"$NF.";
/// Internal traffic that stays within the node.
pub const NODE_PREFIX: &[u8] = b"$NF.NODE.";
/// Interest with this queue name receives nothing. It asks routers to slow down the publishers of its subject.
pub const THROTTLE_QUEUE: &[u8] = b"$NF.THROTTLE";
/// Ack payload with which a router returns a delivery that its subscriber may not read.
pub const WITHHELD: &[u8] = b"-WITHHELD";
/// Ack payload that has a consumer deliver all its pending messages again, in order. The confirmation has the last
/// consumer sequence before them.
pub const REQUEUE: &[u8] = b"-REQUEUE";

/// Prefix of the copies of MQTT messages with QoS 1 or 2.
pub(crate) const MQTT_MESSAGES_PREFIX: &[u8] = b"$MQTT.msgs.";
/// Prefix of retained MQTT messages.
pub(crate) const MQTT_RETAINED_PREFIX: &[u8] = b"$MQTT.rmsgs.";
/// Ends the reply subject with which an MQTT message is stored if no client is left to repeat it, as with a will.
pub const MQTT_LAST_COPY_SUFFIX: &[u8] = b"-last";
/// Ends the PubAck for an MQTT session whose message no consumer wants.
pub const MQTT_UNWANTED_END: &[u8] = br#","consumers":0}"#;
/// The headers with which an MQTT session only asks whether a consumer wants a subject. No stream can have this name, so
/// one that does not know of probes refuses the message.
pub const MQTT_PROBE_HEADERS: &[u8] = b"NATS/1.0\r\nNats-Expected-Stream:$MQTT.probe\r\n\r\n";

/// The only internal subject between nodes that does not name a domain or meta group. It stays within the cluster.
const CLUSTER_HELLO: &[u8] = b"$NF.HELLO";
pub(crate) const ACK_PREFIX: &[u8] = b"$JS.ACK.";
const FLOW_CONTROL_PREFIX: &[u8] = b"$JS.FC.";
const SNAPSHOT_ACK_PREFIX: &[u8] = b"$JS.SNAPSHOT.ACK.";

/// Restricts the messages that may be published on a subject.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum SubjectScope {
    /// Any message.
    #[default]
    Open,
    /// A JetStream API subject: anything but the output of a stream.
    Api,
    /// Only messages from the roles of this cluster or, through a natsfleet gateway, of another.
    Supercluster,
    /// Only messages from the roles of this cluster.
    Cluster,
    /// Only messages from the roles of this node.
    Node,
}

impl SubjectScope {
    /// Returns the scope of a subject. `system` is true in the system account.
    #[inline]
    pub(crate) fn classify(system: bool, subject: &[u8]) -> Self {
        match subject.first() {
            Some(b'$') if system && subject.starts_with(NODE_PREFIX) => Self::Node,
            Some(b'$') if system && subject == CLUSTER_HELLO => Self::Cluster,
            Some(b'$') if system && subject.starts_with(CLUSTER_PREFIX) => Self::Supercluster,
            Some(b'$') if is_api(subject) => Self::Api,
            _ => Self::Open,
        }
    }

    #[inline]
    pub(crate) fn is_internal(self) -> bool {
        matches!(self, Self::Supercluster | Self::Cluster | Self::Node)
    }

    /// Whether a connection of this kind may send and receive on the subject.
    #[inline]
    pub(crate) fn includes(self, kind: ConnKind) -> bool {
        match self {
            Self::Open | Self::Api => true,
            Self::Supercluster => kind.is_in_node() || kind == ConnKind::Route || kind.is_gateway(),
            Self::Cluster => kind.is_in_node() || kind == ConnKind::Route,
            Self::Node => kind.is_in_node(),
        }
    }

    #[inline]
    pub(crate) fn admits(self, message: &Message<'_>) -> bool {
        match self {
            Self::Open => true,
            Self::Api => !message.is_stream_output && !is_stream_reply(message.reply),
            Self::Supercluster | Self::Cluster | Self::Node => self.includes(message.from_kind),
        }
    }
}

/// `$JS.API.>` or `$JS.<domain>.API.>`. Writes to `$KV` and `$OBJ` below a domain are publishes, not requests.
pub(crate) fn is_api(subject: &[u8]) -> bool {
    let Some(rest) = subject.strip_prefix(b"$JS.") else { return false };
    let mut tokens = rest.splitn(3, |&byte| byte == b'.');
    match (tokens.next(), tokens.next(), tokens.next()) {
        (Some(b"API"), Some(_), _) => true,
        // A stream may be named `API`.
        (Some(b"ACK" | b"FC"), ..) => false,
        (_, Some(b"API"), Some(request)) => !request.starts_with(b"$"),
        _ => false,
    }
}

/// Returns the subject of an API request without its prefix, such as `STREAM.INFO.S`.
pub(crate) fn api_request(subject: &[u8]) -> Option<&[u8]> {
    if !is_api(subject) {
        return None;
    }
    subject.strip_prefix(b"$JS.API.").or_else(|| subject.splitn(4, |&byte| byte == b'.').nth(3))
}

/// For the subject under which an MQTT message is stored, returns the subject that it was published to.
#[inline]
pub fn mqtt_original(subject: &[u8]) -> Option<&[u8]> {
    subject.strip_prefix(MQTT_MESSAGES_PREFIX).or_else(|| subject.strip_prefix(MQTT_RETAINED_PREFIX))
}

/// Whether an MQTT session gets the responses to this reply subject. A gateway or a hub may have given it a prefix.
pub(crate) fn is_mqtt_reply(reply: &[u8]) -> bool {
    memchr::memmem::find(reply, b"$MQTT.").is_some()
}

/// Whether a message is the request with which an MQTT session stores a message for subscribers, or retains it.
#[inline]
pub fn is_mqtt_store_request(subject: &[u8], reply: &[u8]) -> bool {
    mqtt_original(subject).is_some() && is_mqtt_reply(reply)
}

/// Whether a subject is that of a pull request.
pub(crate) fn is_pull(subject: &[u8]) -> bool {
    is_api(subject) && !is_audited(subject) && memchr::memmem::find(subject, b".CONSUMER.MSG.NEXT.").is_some()
}

/// Whether a subject is that of a direct get.
pub(crate) fn is_direct_get(subject: &[u8]) -> bool {
    is_api(subject) && !is_audited(subject) && !is_pull(subject)
}

/// Whether an API subject is audited. Pulls and direct gets are not.
pub(crate) fn is_audited(api_subject: &[u8]) -> bool {
    let audited = |request: &[u8]| !request.starts_with(b"CONSUMER.MSG.NEXT.") && !request.starts_with(b"DIRECT.GET.");
    api_request(api_subject).is_some_and(audited)
}

/// Returns true for JetStream's own API, ack and flow control subscriptions, as opposed to a client's catch-all
/// wildcard.
pub(crate) fn is_jetstream_subscription(subject: &[u8]) -> bool {
    let names_a_stream = |prefix| subject.strip_prefix(prefix).is_some_and(|rest: &[u8]| rest != b">");
    is_api(subject) || names_a_stream(ACK_PREFIX) || names_a_stream(FLOW_CONTROL_PREFIX)
}

/// Whether routers give this queue name a meaning of their own, so that no subscriber may use it.
pub(crate) fn is_router_queue(name: &[u8]) -> bool {
    name == THROTTLE_QUEUE || is_claim_name(name)
}

/// Returns true if the reply subject marks a consumer delivery. Clients may not use such reply subjects.
#[inline]
pub(crate) fn is_delivery(reply: &[u8]) -> bool {
    reply.starts_with(ACK_PREFIX)
}

/// Whether a subject is that of an ack or a flow control response.
pub(crate) fn is_consumer_feedback(subject: &[u8]) -> bool {
    subject.starts_with(ACK_PREFIX) || subject.starts_with(FLOW_CONTROL_PREFIX)
}

#[inline]
fn is_stream_reply(reply: &[u8]) -> bool {
    is_delivery(reply) || reply.starts_with(FLOW_CONTROL_PREFIX) || reply.starts_with(SNAPSHOT_ACK_PREFIX)
}

/// Whether a message with this reply subject can be stream output: a delivery, a publish ack, a response or a
/// republished message. The requests that mirrors and sources make have an inbox as their reply subject.
#[inline]
pub(crate) fn may_be_stream_output(reply: &[u8]) -> bool {
    reply.is_empty() || is_stream_reply(reply)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pulls_and_direct_gets_are_not_audited() {
        for prefix in ["$JS.API", "$JS.hub.API"] {
            let requests = ["INFO", "STREAM.MSG.GET.S", "CONSUMER.MSG.NEXT.S.C", "DIRECT.GET.S"];
            assert_eq!(
                requests.map(|request| is_audited(format!("{prefix}.{request}").as_bytes())),
                [true, true, false, false]
            );
        }
    }

    #[test]
    fn api_subjects_are_recognized_with_and_without_a_domain() {
        for subject in ["$JS.API.INFO", "$JS.API.STREAM.DELETE.S", "$JS.hub.API.STREAM.PURGE.S"] {
            assert!(is_api(subject.as_bytes()), "{subject}");
        }
        for subject in ["$JS.API", "$JS.EVENT.ADVISORY.API", "$JS.hub.API.$KV.B.k", "$JS.FC.API.c.x", "JS.API.INFO"] {
            assert!(!is_api(subject.as_bytes()), "{subject}");
        }
    }

    #[test]
    fn internal_subjects_are_ordinary_outside_the_system_account() {
        assert_eq!(SubjectScope::classify(false, b"$NF.HELLO"), SubjectScope::Open);
        assert_eq!(SubjectScope::classify(true, b"$NF.HELLO"), SubjectScope::Cluster);
        assert_eq!(SubjectScope::classify(true, b"$NF.NODE.STATS"), SubjectScope::Node);
    }
}
