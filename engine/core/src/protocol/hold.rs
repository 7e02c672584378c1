//! The messages with which a router stops a consumer from delivering over a blocked link.
//! See `docs/design/messages.md#holds`.
//!
//! Their subject is a delivery's ack subject with `HOLD` in place of the numbers. It is routed like an ack, and servers
//! that do not know it ignore it.

use crate::collections::hash::siphash;
use crate::protocol::share::Share;

/// How long a hold lasts unless it is renewed.
pub const HOLD_LEASE_NS: u64 = 3_000_000_000;

const SUBJECT_SUFFIX: &[u8] = b".HOLD";
/// The numbers that end an ack subject: deliveries, stream sequence, consumer sequence, time and pending messages.
const ACK_NUMBERS: usize = 5;

/// What an ack subject tells a router about its delivery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HoldTarget {
    /// The subject on which the consumer takes holds.
    pub subject: Box<[u8]>,
    /// The stream sequence.
    pub seq: u64,
    pub consumer_seq: u64,
}

impl HoldTarget {
    pub(crate) fn from_ack_subject(ack: &[u8]) -> Option<Self> {
        let mut tokens = ack.rsplitn(ACK_NUMBERS + 1, |&byte| byte == b'.');
        let parse = |token: &[u8]| std::str::from_utf8(token).ok()?.parse().ok();
        let (consumer_seq, seq) = (parse(tokens.nth(2)?)?, parse(tokens.next()?)?);
        Some(Self { subject: [tokens.nth(1)?, SUBJECT_SUFFIX].concat().into(), seq, consumer_seq })
    }
}

/// Returns the name of the consumer that a hold subject addresses, or `None` for any other subject.
pub fn held_consumer(subject: &[u8]) -> Option<&[u8]> {
    subject.strip_suffix(SUBJECT_SUFFIX)?.rsplit(|&byte| byte == b'.').next()
}

/// Stands for the subject that a delivery was sent to. All nodes compute the same value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct DestinationHash(u64);

impl DestinationHash {
    /// Hashes a deliver subject or the inbox of a pull request.
    pub fn of(subject: &[u8]) -> Self {
        Self(siphash((0, 0), subject))
    }

    /// Returns the ID of the one hold that all returned deliveries to this destination share.
    pub fn hold_id(self) -> u64 {
        self.0
    }
}

/// A message about one hold. The router chooses the `id` at random.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HoldMessage {
    /// The delivery was queued on a blocked link, so its destination must get no more.
    Hold {
        /// Identifies the hold.
        id: u64,
        /// The subject under which the delivery reached the router.
        destination: DestinationHash,
        /// The delivery's stream sequence.
        seq: u64,
    },
    /// The delivery reached nobody, because the client of an imported pull request is away. The consumer takes it
    /// back, and holds the destination for a moment.
    Return {
        /// The subject under which the delivery reached the router.
        destination: DestinationHash,
        /// The delivery's stream sequence.
        seq: u64,
    },
    /// A copy of the delivery has reached nobody. Once the shares of such copies are the whole, that counts as a `Return`.
    Withheld {
        /// The subject under which the delivery reached the router.
        destination: DestinationHash,
        /// The delivery's stream sequence.
        seq: u64,
        /// Distinguishes the deliveries of one message.
        consumer_seq: u64,
        /// The part of the delivery that the copy stands for.
        share: Share,
    },
    /// The link is still blocked. A consumer that does not have the hold ignores this.
    Renew {
        /// Identifies the hold.
        id: u64,
    },
    /// The link has drained or closed, or the destination may no longer need it.
    Release {
        /// Identifies the hold.
        id: u64,
    },
}

impl HoldMessage {
    /// Returns `None` for any other payload.
    pub fn parse(payload: &[u8]) -> Option<Self> {
        let mut tokens = payload.split(|&byte| byte == b' ');
        let verb = tokens.next()?;
        let mut number = || u64::from_str_radix(std::str::from_utf8(tokens.next()?).ok()?, 16).ok();
        match verb {
            b"HOLD" => Some(Self::Hold { id: number()?, destination: DestinationHash(number()?), seq: number()? }),
            b"RETURN" => Some(Self::Return { destination: DestinationHash(number()?), seq: number()? }),
            b"WITHHELD" => Some(Self::Withheld {
                destination: DestinationHash(number()?),
                seq: number()?,
                consumer_seq: number()?,
                share: Share(number()?),
            }),
            b"RENEW" => Some(Self::Renew { id: number()? }),
            b"RELEASE" => Some(Self::Release { id: number()? }),
            _ => None,
        }
    }

    /// Returns the payload.
    pub fn encode(self) -> Vec<u8> {
        match self {
            Self::Hold { id, destination, seq } => format!("HOLD {id:x} {:x} {seq:x}", destination.0),
            Self::Return { destination, seq } => format!("RETURN {:x} {seq:x}", destination.0),
            Self::Withheld { destination, seq, consumer_seq, share } => {
                format!("WITHHELD {:x} {seq:x} {consumer_seq:x} {:x}", destination.0, share.0)
            }
            Self::Renew { id } => format!("RENEW {id:x}"),
            Self::Release { id } => format!("RELEASE {id:x}"),
        }
        .into_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_round_trip() {
        let hold = HoldMessage::Hold { id: u64::MAX, destination: DestinationHash::of(b"inbox"), seq: 26 };
        let returned = HoldMessage::Return { destination: DestinationHash::of(b"inbox"), seq: 26 };
        let withheld = HoldMessage::Withheld {
            destination: DestinationHash::of(b"inbox"),
            seq: 26,
            consumer_seq: 3,
            share: Share(2),
        };
        for message in [hold, returned, withheld, HoldMessage::Renew { id: 0 }, HoldMessage::Release { id: 171 }] {
            assert_eq!(HoldMessage::parse(&message.encode()), Some(message));
        }
    }

    #[test]
    fn both_forms_of_ack_subject_name_their_consumer() {
        for prefix in ["$JS.ACK.S.C", "$JS.ACK.hub.szMpdrwD.S.C"] {
            let target = HoldTarget::from_ack_subject(format!("{prefix}.1.26.3.4.5").as_bytes()).unwrap();
            assert_eq!((&*target.subject, target.seq), (format!("{prefix}.HOLD").as_bytes(), 26));
            assert_eq!(held_consumer(&target.subject), Some(&b"C"[..]));
        }
        assert_eq!(HoldTarget::from_ack_subject(b"$JS.ACK.S.C"), None);
    }

    #[test]
    fn destination_hash_is_the_same_in_every_release() {
        assert_eq!(DestinationHash::of(b""), DestinationHash(0x1e92_4b9d_7377_00d7));
    }

    #[test]
    fn other_payloads_are_not_holds() {
        for payload in ["", "+ACK", "-NAK 1", "HOLD", "HOLD 1", "HOLD 1 2 x", "RENEW ", "RELEASE 10000000000000000"] {
            assert_eq!(HoldMessage::parse(payload.as_bytes()), None, "{payload}");
        }
    }
}
