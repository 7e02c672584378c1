//! Asks `$MQTT_msgs` whether any consumer wants a subject, while the user's streams store the messages on it.
//!
//! If none does, there was a moment between the arrival of those messages and their PUBACKs at which they had no
//! subscriber, so they need no write. A probe stores nothing, and any other outcome leads to the ordinary writes.

use crate::mqtt::session::host::{Host, Parts, Token};
use crate::mqtt::session::store::PubAck;
use crate::subjects::reserved::{MQTT_MESSAGES_PREFIX, MQTT_PROBE_HEADERS};

/// A probe is not repeated. Without a response in this time, the messages are stored.
const RESPONSE_NS_MAX: u64 = 1_000_000_000;

/// What is known about the subscribers of a batch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Probe {
    #[default]
    MayBeWanted,
    /// `number` is that of the batch's first message.
    Awaited {
        number: u64,
        until_ns: u64,
    },
    Unwanted,
}

impl Probe {
    pub fn send(host: &mut impl Host, subject: &[u8], number: u64) -> Self {
        let subject = &[MQTT_MESSAGES_PREFIX, subject].concat();
        if !host.request(Parts { subject, headers: MQTT_PROBE_HEADERS, payload: b"" }, Some(Token::Probe(number))) {
            return Self::MayBeWanted;
        }
        Self::Awaited { number, until_ns: host.now_ns() + RESPONSE_NS_MAX }
    }

    pub fn on_response(&mut self, answered: u64, response: &PubAck) {
        if matches!(*self, Self::Awaited { number, .. } if number == answered) {
            *self = if *response == PubAck::Unwanted { Self::Unwanted } else { Self::MayBeWanted };
        }
    }

    /// Returns whether to wait for the response. If so, the session advances again when the time is up.
    pub fn waits(self, host: &mut impl Host) -> bool {
        match self {
            Self::Awaited { until_ns, .. } if host.now_ns() < until_ns => {
                host.wake_at(until_ns);
                true
            }
            _ => false,
        }
    }
}
