//! Messages that wait to be sent to the client.

use crate::mqtt::codec::encode::publish_flags;
use crate::mqtt::codec::{Reader, DUPLICATE};
use crate::mqtt::session::retained::Retained;
use crate::mqtt::session::subscriptions::Delivery;

/// Where a stored message comes from, and where a later connection finds it again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    Consumer(Delivery),
    Retained(Retained),
    /// The in-flight record names a consumer that no longer exists.
    Lost,
}

impl Source {
    pub fn delivery(self) -> Option<Delivery> {
        match self {
            Self::Consumer(delivery) => Some(delivery),
            _ => None,
        }
    }

    /// The number of its subscription.
    pub fn number(self) -> u32 {
        match self {
            Self::Consumer(Delivery { number, .. }) | Self::Retained(Retained { number, .. }) => number,
            Self::Lost => 0,
        }
    }
}

/// An encoded PUBLISH that has not been sent.
pub(super) struct Prepared {
    pub source: Source,
    pub qos: u8,
    pub packet: Vec<u8>,
    pub id_at: usize,
    pub payload_bytes: usize,
    /// On the engine's clock.
    pub expires_ns: Option<u64>,
}

impl Prepared {
    /// Sets the identifier. A message that is sent again keeps its first QoS.
    pub fn set_id(&mut self, id: u16, resent_qos: Option<u8>) {
        if let Some(field) = self.packet.get_mut(self.id_at..self.id_at + 2) {
            field.copy_from_slice(&id.to_be_bytes());
        }
        if let Some((first, qos)) = self.packet.first_mut().zip(resent_qos) {
            *first = *first & !0x06 | DUPLICATE | publish_flags(qos, false);
            self.qos = qos;
        }
    }

    /// 0 with QoS 0.
    pub fn id(&self) -> u16 {
        Reader(self.packet.get(self.id_at..).filter(|_| self.qos > 0).unwrap_or(&[])).u16().unwrap_or(0)
    }

    pub fn is_duplicate(&self) -> bool {
        self.packet.first().is_some_and(|first| first & DUPLICATE != 0)
    }

    /// Whether this is a retained message for a new subscription, which other messages must not overtake.
    pub fn is_newly_retained(&self) -> bool {
        matches!(self.source, Source::Retained(Retained { resent_id: None, .. }))
    }
}
