//! MQTT 3.1, 3.1.1 and 5 (`docs/design/messages.md#mqtt`).
//!
//! An MQTT connection is a client with another codec. QoS 0 messages are core NATS messages. A [`session`] adds QoS 1
//! and 2 and retained messages, as a client of JetStream.

pub mod codec;
pub(crate) mod endpoint;
mod events;
pub mod headers;
pub(crate) mod session;
mod settings;
pub mod topic;

pub use events::{MqttEvent, MqttTotals, RequestedSubscription, SessionRequest, WillProgress};
pub use settings::{Grant, MqttSettings, SessionStart, StoreSettings, StoredSubscription};
