//! What the control plane tells the engine about MQTT.

/// Options of the `mqtt` block, and the identity of this router.
#[derive(Debug, Clone, Default)]
pub struct MqttSettings {
    /// A subject token that is unique to this process.
    pub router_id: String,
    /// Time after which a 3.1.1 client gets an unacknowledged message again.
    pub ack_wait_ns: u64,
    /// How long a request to JetStream is retried.
    pub timeout_ns: u64,
    /// Maximum number of unacknowledged messages per client.
    pub max_ack_pending: u16,
    /// Close connections that publish with QoS 2.
    pub reject_qos2_publish: bool,
    /// Grant QoS 1 to subscriptions that ask for QoS 2.
    pub downgrade_qos2_subscribe: bool,
}

/// Where an account keeps its MQTT streams.
#[derive(Debug, Clone, Default)]
pub struct StoreSettings {
    /// `$JS.API.` or its equivalent for a domain.
    pub api_prefix: String,
    /// The domain in the PubAcks of these streams. Streams behind leafnodes store the same subjects, and answer too.
    pub domain: String,
}

/// A subscription that the control plane has stored.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Grant {
    /// Identifies the subscription for the lifetime of its session. Never 0.
    pub number: u32,
    /// The consumer that delivers its QoS 1 and 2 messages; empty for QoS 0.
    pub consumer: String,
}

/// A subscription of a resumed session.
#[derive(Debug, Clone, Default)]
pub struct StoredSubscription {
    /// The topic filter.
    pub filter: String,
    /// The options byte of SUBSCRIBE, with the granted QoS.
    pub options: u8,
    /// The subscription identifier; 0 if there is none.
    pub identifier: u32,
    /// Its number and consumer.
    pub grant: Grant,
    /// The client has ended it, and only its messages in flight are delivered.
    pub is_draining: bool,
}

/// A session that the control plane has claimed for a connection.
#[derive(Debug, Clone, Default)]
pub struct SessionStart {
    /// Random; changes when a client ID gets a new session.
    pub id: u64,
    /// The session existed before this connection.
    pub is_present: bool,
    /// The subject of the in-flight record. Empty if the session ends with the connection.
    pub record_subject: String,
    /// Headers that make a write of the record fail once another connection has claimed the session.
    pub record_headers: Vec<u8>,
    /// The stored in-flight record, or empty.
    pub record: Vec<u8>,
    /// The stored subscriptions.
    pub subscriptions: Vec<StoredSubscription>,
}
