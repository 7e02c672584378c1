//! What a session needs from the engine.

use crate::mqtt::codec::{encode, AckKind};
use crate::mqtt::endpoint::{Format, Receiver, Sid};
use crate::mqtt::session::store::Token;
use crate::mqtt::{MqttEvent, MqttSettings, StoreSettings};

/// A NATS message.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Parts<'a> {
    pub subject: &'a [u8],
    pub headers: &'a [u8],
    pub payload: &'a [u8],
}

/// The connection and account of a session. Once the connection is closed, only requests and publishes have an effect.
pub(crate) trait Host {
    fn now_ns(&self) -> u64;
    fn wall_ms(&self) -> u64;
    fn settings(&self) -> &MqttSettings;
    fn store(&self) -> &StoreSettings;
    fn format(&self) -> Format;
    /// Advances the session again at this time, or earlier.
    fn wake_at(&mut self, due_ns: u64);
    fn emit(&mut self, event: MqttEvent);
    /// Logs that a message was dropped.
    fn report_drop(&mut self, what: &str);
    fn count_store_failure(&mut self);

    /// Sends a packet to the client.
    fn send(&mut self, packet: &[u8]);
    /// Sends a PUBLISH packet to the client.
    fn send_message(&mut self, packet: &[u8], payload_bytes: usize);
    /// The most output that may wait for the client, in the session and in the connection each.
    fn backlog_bytes_max(&self) -> usize;
    fn is_congested(&self) -> bool;
    /// Starts or stops holding back live messages.
    fn hold_live(&mut self, hold: bool);

    /// Sends a message to JetStream. Its response arrives with `token`. Returns false if it had no receiver.
    fn request(&mut self, message: Parts<'_>, token: Option<Token>) -> bool;
    /// Publishes a message of the client, whose subject is already mapped and permitted.
    fn publish(&mut self, message: Parts<'_>, reply: &[u8]);
    fn subscribe(&mut self, sid: Sid, subject: &[u8], queue: Option<&[u8]>);
    fn unsubscribe(&mut self, sid: Sid);
    fn set_receiver(&mut self, number: u32, receiver: Option<Receiver>);

    fn may_subscribe(&self, subject: &[u8], queue: Option<&[u8]>) -> bool;
    /// Logs a denied subscription.
    fn report_violation(&mut self, subject: &[u8], queue: Option<&[u8]>);
    /// Lets a user with `allow_responses` publish to a response topic that it has received.
    fn grant_response(&mut self, topic: &[u8]);

    fn send_ack(&mut self, kind: AckKind, id: u16, code: u8) {
        encode::ack(self.format().version, kind, id, code, |packet| self.send(packet));
    }
}
