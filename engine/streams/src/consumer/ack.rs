//! Ack subjects and ack payloads.

use std::io::Write;

use natsfleet_core::subjects::reserved::REQUEUE;
use natsfleet_core::subjects::site::leads_to_hub;

use super::AckNumbers;
use crate::api::StreamSetup;
use crate::encoding::headers::take_number;
use crate::encoding::times::parse_duration;

const PREFIX: &[u8] = b"$JS.ACK.";
/// Smaller timestamps, which are before 2001, are placeholders in an ack subject that a client has built itself.
const TIME_NS_MIN: i64 = 1_000_000_000_000_000_000;
/// The tokens after `$JS.ACK.` in an ack subject with domain and account.
const LONG_TOKENS_MIN: usize = 9;

/// The delivery that an ack subject identifies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct AckSubject<'a> {
    /// The tokens before the numbers, for [`AckAddress::parse`]. The acks of a run have the same.
    pub(crate) names: &'a [u8],
    pub(crate) seq: u64,
    pub(crate) consumer_seq: u64,
    pub(crate) deliveries: u64,
    /// The message's timestamp, or 0 if the client has put something else there.
    pub(crate) time_ns: i64,
}

impl<'a> AckSubject<'a> {
    /// Reads `$JS.ACK.<stream>.<consumer>.<deliveries>.<seq>.<consumer seq>.<time>.<pending>`, or the form with domain
    /// and account before the stream.
    #[inline]
    pub(crate) fn parse(subject: &'a [u8]) -> Option<Self> {
        let tokens = subject.strip_prefix(PREFIX)?;
        let is_long = memchr::memchr_iter(b'.', tokens).count() + 1 >= LONG_TOKENS_MIN;
        let last_name = if is_long { 3 } else { 1 };
        let names_end = memchr::memchr_iter(b'.', tokens).nth(last_name)?;
        let mut rest = &tokens[names_end + 1..];
        let deliveries = take_number(&mut rest)?;
        let seq = take_number(&mut rest)?;
        let consumer_seq = take_number(&mut rest)?;
        let time_ns = take_number(&mut rest).and_then(|time| time.try_into().ok()).filter(|&time| time >= TIME_NS_MIN);
        Some(Self { names: &tokens[..names_end], seq, consumer_seq, deliveries, time_ns: time_ns.unwrap_or(0) })
    }
}

/// The tokens of an ack or hold subject that name the consumer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct AckAddress<'a> {
    /// The domain and the account hash, in the long form.
    pub(super) qualifiers: Option<(&'a [u8], &'a [u8])>,
    pub(super) stream: &'a [u8],
    pub(super) consumer: &'a [u8],
}

impl<'a> AckAddress<'a> {
    /// Reads `<stream>.<consumer>` or `<domain>.<account>.<stream>.<consumer>`.
    pub(super) fn parse(names: &'a [u8]) -> Option<Self> {
        let mut tokens = names.split(|&byte| byte == b'.');
        let first = tokens.next()?;
        let second = tokens.next()?;
        let Some(stream) = tokens.next() else {
            return Some(Self { qualifiers: None, stream: first, consumer: second });
        };
        let consumer = tokens.next()?;
        tokens.next().is_none().then_some(Self { qualifiers: Some((first, second)), stream, consumer })
    }

    /// Reads a hold subject, which has one token after the names.
    pub(super) fn of_hold(subject: &'a [u8]) -> Option<Self> {
        let tokens = subject.strip_prefix(PREFIX)?;
        Self::parse(&tokens[..memchr::memrchr(b'.', tokens)?])
    }
}

/// A parsed ack payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AckKind<'a> {
    /// `+ACK`, `+OK` or an empty payload.
    Ack,
    /// `-NAK`, with the redelivery delay in nanoseconds.
    Nak(i64),
    /// `+WPI`: restarts the ack timer.
    InProgress,
    /// `+NXT`: an ack combined with a pull request.
    Next(&'a [u8]),
    /// `+TERM`, with an optional reason.
    Term(&'a [u8]),
    /// `-REQUEUE`: redelivers all pending messages.
    Requeue,
    /// Any other payload.
    Unknown,
}

impl<'a> AckKind<'a> {
    pub(super) fn parse(payload: &'a [u8]) -> Self {
        match payload {
            b"" | b"+ACK" | b"+OK" => Self::Ack,
            b"+WPI" => Self::InProgress,
            REQUEUE => Self::Requeue,
            _ => {
                if let Some(delay) = payload.strip_prefix(b"-NAK") {
                    return Self::Nak(parse_nak_delay(delay.trim_ascii()));
                }
                if let Some(request) = payload.strip_prefix(b"+NXT") {
                    return Self::Next(request.trim_ascii());
                }
                payload.strip_prefix(b"+TERM").map_or(Self::Unknown, |reason| Self::Term(reason.trim_ascii()))
            }
        }
    }
}

/// Parses `{"delay": ns}` or a duration string. Returns 0 for anything else.
fn parse_nak_delay(text: &[u8]) -> i64 {
    let Ok(text) = std::str::from_utf8(text) else { return 0 };
    let delay = match text.starts_with('{') {
        true => serde_json::from_str::<serde_json::Value>(text).ok().and_then(|json| json.get("delay")?.as_i64()),
        false => parse_duration(text),
    };
    delay.unwrap_or(0).max(0)
}

/// The per-delivery tokens of an ack subject.
pub(super) struct Delivery<'a> {
    pub(super) attempts: u32,
    pub(super) seq: u64,
    pub(super) consumer_seq: u64,
    pub(super) time_ns: i64,
    pub(super) pending: u64,
    /// The message's original subject, appended after `@`. Routers strip it from the reply subject.
    pub(super) subject: &'a [u8],
}

/// Writes the reply subject of a delivery. `prefix` ends with the consumer name and a dot.
#[inline]
pub(super) fn push_subject(out: &mut Vec<u8>, prefix: &[u8], delivery: &Delivery<'_>, numbers: &mut AckNumbers) {
    out.extend_from_slice(prefix);
    numbers.push(delivery, out);
    out.push(b'@');
    out.extend_from_slice(delivery.subject);
}

/// The prefixes of a consumer's ack subjects.
#[derive(Debug)]
pub(super) struct Prefixes {
    usual: Vec<u8>,
    /// A hub tells the acks of its enrolled sites apart by their domains, so it gets the long form.
    for_hub: Option<Box<[u8]>>,
}

impl Prefixes {
    pub(super) fn new(setup: &StreamSetup, consumer: &str) -> Self {
        let build = |account: &str| subject_prefix(&setup.name, consumer, &setup.domain, account);
        let may_have_hub = !setup.domain.is_empty() && !setup.hub_ack_account.is_empty();
        Self { usual: build(&setup.ack_account), for_hub: may_have_hub.then(|| build(&setup.hub_ack_account).into()) }
    }

    /// Returns the prefix for a delivery to the subject `to`.
    #[inline]
    pub(super) fn select(&self, to: &[u8], setup: &StreamSetup) -> &[u8] {
        match &self.for_hub {
            Some(prefix) if leads_to_hub(setup.domain.as_bytes(), to) => prefix,
            _ => &self.usual,
        }
    }
}

/// Returns the prefix shared by all ack subjects of a consumer.
fn subject_prefix(stream: &str, consumer: &str, domain: &str, account: &str) -> Vec<u8> {
    let mut prefix = PREFIX.to_vec();
    if !account.is_empty() {
        let domain = if domain.is_empty() { "_" } else { domain };
        let _ = write!(prefix, "{domain}.{account}."); // writing to a Vec cannot fail
    }
    let _ = write!(prefix, "{stream}.{consumer}.");
    prefix
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_both_ack_subject_formats() {
        for (domain, account) in [("", ""), ("", "szMpdrwD"), ("hub", "szMpdrwD")] {
            let subject = [&subject_prefix("S", "c", domain, account)[..], b"2.7.9.5.3"].concat();
            let ack = AckSubject::parse(&subject).unwrap();
            assert_eq!(ack, AckSubject { seq: 7, consumer_seq: 9, deliveries: 2, time_ns: 0, ..ack });
            let address = AckAddress::parse(ack.names).unwrap();
            assert_eq!([address.stream, address.consumer], [b"S", b"c"]);
            assert_eq!(address.qualifiers.map_or(&[][..], |(_, found)| found), account.as_bytes());
        }
        assert_eq!(subject_prefix("S", "c", "", "h"), b"$JS.ACK._.h.S.c.");
        assert_eq!(AckSubject::parse(b"$JS.ACK.S.c.1.x.1.1.1"), None);
    }

    #[test]
    fn number_is_a_whole_token_that_fits() {
        let seq_of =
            |token: &str| AckSubject::parse(format!("$JS.ACK.S.c.1.{token}.1.1.1").as_bytes()).map(|ack| ack.seq);
        assert_eq!(seq_of("18446744073709551615"), Some(u64::MAX));
        assert_eq!(seq_of("000000000000000000000007"), Some(7));
        for token in ["18446744073709551616", "", "7x", "-7"] {
            assert_eq!(seq_of(token), None, "{token}");
        }
    }

    #[test]
    fn parses_ack_payloads() {
        for (payload, want) in [
            ("", AckKind::Ack),
            ("+ACK", AckKind::Ack),
            ("-NAK", AckKind::Nak(0)),
            (r#"-NAK {"delay":1500}"#, AckKind::Nak(1500)),
            ("-NAK 500ms", AckKind::Nak(500_000_000)),
            ("-NAK soon", AckKind::Nak(0)),
            ("+WPI", AckKind::InProgress),
            ("+NXT", AckKind::Next(b"")),
            ("+NXT 5", AckKind::Next(b"5")),
            ("+TERM because", AckKind::Term(b"because")),
            ("-REQUEUE", AckKind::Requeue),
            ("hello", AckKind::Unknown),
        ] {
            assert_eq!(AckKind::parse(payload.as_bytes()), want, "{payload}");
        }
    }
}
