//! What the engine tells the control plane about MQTT.

/// An authenticated client's request for a session.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SessionRequest {
    /// The client ID, which the server may have assigned.
    pub client_id: String,
    /// Discard any stored session.
    pub clean_start: bool,
    /// Seconds that the session outlives the connection; `u32::MAX` is forever.
    pub expiry_s: u32,
    /// The will as an MQTT 5 PUBLISH packet, or empty.
    pub will: Vec<u8>,
    /// Seconds between the end of the connection and the will.
    pub will_delay_s: u32,
}

/// A valid and permitted filter of a SUBSCRIBE packet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestedSubscription {
    /// The topic filter.
    pub filter: String,
    /// The options byte, with the granted QoS.
    pub options: u8,
    /// The subscription identifier; 0 if there is none.
    pub identifier: u32,
    /// The subjects that it matches.
    pub subjects: Vec<String>,
    /// It is a shared subscription.
    pub is_shared: bool,
}

/// How far the publication of a will has come.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WillProgress {
    /// The subscribers have got it.
    pub is_published: bool,
    /// No stream of the user still has to store it.
    pub is_stored: bool,
    /// The IDs of the accounts whose stream has it.
    pub accounts: Vec<u32>,
    /// The streams of the hub have it.
    pub is_at_hub: bool,
}

/// A step of a session that needs the control plane. A request pauses the input until the control plane responds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MqttEvent {
    /// The client was authenticated. `SessionEnded` always follows.
    SessionRequested {
        /// Account ID.
        account: u32,
        /// The request.
        request: SessionRequest,
    },
    /// The client sent SUBSCRIBE.
    SubscribeReceived {
        /// The valid and permitted filters.
        subscriptions: Vec<RequestedSubscription>,
    },
    /// The client sent UNSUBSCRIBE.
    UnsubscribeReceived {
        /// The topic filters.
        filters: Vec<String>,
    },
    /// Subscriptions that the client has ended have no message in flight any more, so their consumers can be deleted.
    SubscriptionsDrained {
        /// Their numbers.
        numbers: Vec<u32>,
    },
    /// What the client may read of a shared subscription is known, or has changed.
    MemberRightsChanged {
        /// The group's consumer.
        consumer: String,
        /// The subject filters whose messages the client does not get.
        denied: Vec<String>,
    },
    /// No member of a shared subscription has taken a message, so the engine needs to know what they may read.
    MembersRequested {
        /// The group's consumer.
        consumer: String,
        /// The answer counts for the messages up to this stream sequence.
        seq: u64,
    },
    /// The connection is closed, and its last writes to JetStream have ended.
    SessionEnded {
        /// The will is due, after its delay.
        publishes_will: bool,
        /// A new session expiry interval from DISCONNECT.
        expiry_s: Option<u32>,
        /// Why a request to JetStream failed, or empty.
        failure: String,
        /// The outcome, if the session has only published a will.
        will: Option<WillProgress>,
    },
}

/// MQTT counters.
#[derive(Debug, Clone, Copy, Default)]
pub struct MqttTotals {
    // The remaining fields are optional in Python.
    /// Current connections that have a session.
    pub conns: u64,
    /// PUBLISH packets received, by QoS.
    pub received: [u64; 3],
    /// Messages that JetStream rejected, and sessions that ended because it failed.
    pub store_failures: u64,
    /// Connections closed for an invalid packet.
    pub protocol_errors: u64,
}
