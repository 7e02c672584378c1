//! The `Nats-Msg-Id` with which streams recognize the repetition of an MQTT message with QoS 2.

/// Marks a message whose number a session has found in its stored record, so that a stream may have it already.
pub const RESENT_HEADER: &str = "Nmqtt-Dup";
const SESSION_DIGITS: usize = 16;

/// Identifies one QoS 2 message of a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Qos2Id {
    /// The ID of the session, or of a will.
    pub session: u64,
    /// A session numbers its messages from 1.
    pub number: u64,
}

impl Qos2Id {
    /// Returns the header's value. `is_lasting` says that the message may be repeated after its connection has ended.
    pub(crate) fn format(self, is_lasting: bool) -> String {
        let separator = if is_lasting { '.' } else { '-' };
        format!("{:0SESSION_DIGITS$x}{separator}{:x}", self.session, self.number)
    }

    /// Returns `None` for any value but that of a lasting ID.
    pub fn parse_lasting(value: &[u8]) -> Option<Self> {
        let (session, number) = std::str::from_utf8(value).ok()?.split_once('.')?;
        if session.len() != SESSION_DIGITS {
            return None;
        }
        Some(Self { session: u64::from_str_radix(session, 16).ok()?, number: u64::from_str_radix(number, 16).ok()? })
    }
}
