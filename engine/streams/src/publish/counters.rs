//! Counter streams: each message adds an arbitrary-precision integer to its subject's total.
//!
//! The total is stored as `{"val":"<total>"}`. A subject without messages starts at zero.

use std::collections::BTreeMap;

use crate::api::{require, ApiError, StreamConfig};
use crate::encoding::headers::{fields, push_line, push_without, PublishHeaders};
use crate::entry::InboundMessage;
use crate::store::{BlockStorage, Store};
use natsfleet_core::protocol::error_codes::ErrorCode;

const PREFIX: &[u8] = b"{\"val\":\"";
const SOURCES_HEADER: &str = "Nats-Counter-Sources";
const SUFFIX: &[u8] = b"\"}";

/// A signed decimal integer without leading zeros. Zero has no digits.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct BigInt {
    negative: bool,
    digits: Vec<u8>,
}

impl BigInt {
    /// Reads digits with an optional sign.
    pub(crate) fn parse(text: &[u8]) -> Option<Self> {
        let (negative, digits) = match text.split_first()? {
            (b'-', digits) => (true, digits),
            (b'+', digits) => (false, digits),
            _ => (false, text),
        };
        if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
            return None;
        }
        let zeros = digits.iter().take_while(|&&digit| digit == b'0').count();
        let digits = digits.get(zeros..).unwrap_or(&[]).to_vec();
        Some(Self { negative: negative && !digits.is_empty(), digits })
    }

    pub(crate) fn negated(self) -> Self {
        Self { negative: !self.negative && !self.digits.is_empty(), ..self }
    }

    pub(crate) fn plus(&self, other: &Self) -> Self {
        if self.negative == other.negative {
            return Self { negative: self.negative, digits: sum(&self.digits, &other.digits) };
        }
        let order = self.digits.len().cmp(&other.digits.len()).then_with(|| self.digits.cmp(&other.digits));
        let (large, small) = if order.is_ge() { (self, other) } else { (other, self) };
        let digits = difference(&large.digits, &small.digits);
        Self { negative: large.negative && !digits.is_empty(), digits }
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        if self.negative {
            out.push(b'-');
        }
        out.extend_from_slice(if self.digits.is_empty() { b"0" } else { &self.digits });
    }
}

/// Returns the digit at `place`, counted from the least significant.
fn digit(digits: &[u8], place: usize) -> u8 {
    digits.len().checked_sub(place + 1).and_then(|at| digits.get(at)).map_or(0, |digit| digit - b'0')
}

fn sum(a: &[u8], b: &[u8]) -> Vec<u8> {
    let mut carry = 0;
    let places = a.len().max(b.len()) + 1;
    let add = |place| {
        let total = digit(a, place) + digit(b, place) + carry;
        carry = total / 10;
        b'0' + total % 10
    };
    normalize_digits((0..places).map(add).collect())
}

/// Returns `a - b`. Requires `a >= b`.
fn difference(a: &[u8], b: &[u8]) -> Vec<u8> {
    let mut borrowed = 0;
    let subtract = |place| {
        let (minuend, subtrahend) = (digit(a, place), digit(b, place) + borrowed);
        borrowed = u8::from(minuend < subtrahend);
        b'0' + minuend + 10 * borrowed - subtrahend
    };
    normalize_digits((0..a.len()).map(subtract).collect())
}

/// Reverses least-significant-first digits and strips leading zeros.
fn normalize_digits(mut digits: Vec<u8>) -> Vec<u8> {
    while digits.last() == Some(&b'0') {
        digits.pop();
    }
    digits.reverse();
    digits
}

/// Validates a message's `Nats-Incr` header against the stream's counter setting.
pub(super) fn check_increment(
    config: &StreamConfig,
    message: &InboundMessage<'_>,
    publish_headers: &PublishHeaders<'_>,
) -> Result<(), ApiError> {
    require(publish_headers.increment.and_then(BigInt::parse).is_some(), ErrorCode::IncrementInvalid)?;
    require(config.allow_msg_counter, ErrorCode::CountersDisabled)?;
    require(message.payload.is_empty(), ErrorCode::CounterWithPayload)?;
    let expects = publish_headers.expected_last_seq.is_some()
        || publish_headers.expected_last_subject_seq.is_some()
        || publish_headers.expected_subject.is_some()
        || publish_headers.expected_last_msg_id.is_some()
        || publish_headers.expected_stream.is_some();
    require(publish_headers.rollup.is_none() && !expects, ErrorCode::IncrementInvalid)
}

/// The state in a subject's last message.
#[derive(Debug, Clone, Default)]
pub(super) struct Counter {
    total: BigInt,
    /// The share of the total that each stream and subject contributed through sourcing.
    sources: BTreeMap<String, BTreeMap<String, String>>,
}

impl Counter {
    /// Returns `None` if the subject's last message is not a valid counter.
    pub(super) fn load(store: &mut Store<impl BlockStorage>, subject: &[u8]) -> Option<Self> {
        match store.last_for_entry(subject) {
            Some(last) => store.pinned(last).and_then(|message| Self::parse(message.headers, message.payload)),
            None => Some(Self::default()),
        }
    }

    pub(super) fn parse(headers: &[u8], payload: &[u8]) -> Option<Self> {
        let sources =
            match fields(headers).find(|(name, value)| *name == SOURCES_HEADER.as_bytes() && !value.is_empty()) {
                Some((_, value)) => serde_json::from_slice(value).ok()?,
                None => BTreeMap::new(),
            };
        Some(Self { total: BigInt::parse(payload.strip_prefix(PREFIX)?.strip_suffix(SUFFIX)?)?, sources })
    }

    /// Returns `headers` with the sources carried over, or `None` if there are none.
    pub(super) fn add_sources(&self, headers: &[u8]) -> Option<Vec<u8>> {
        (!self.sources.is_empty()).then(|| {
            let (sources, mut out) = (serde_json::to_vec(&self.sources).unwrap_or_default(), Vec::new());
            let push_sources = |out: &mut Vec<u8>| push_line(out, SOURCES_HEADER, &sources);
            push_without(&mut out, headers, |name| name == SOURCES_HEADER.as_bytes(), push_sources);
            out
        })
    }

    pub(super) fn payload_after(&self, increment: &[u8]) -> Vec<u8> {
        let mut payload = PREFIX.to_vec();
        self.total.plus(&BigInt::parse(increment).unwrap_or_default()).write(&mut payload);
        payload.extend_from_slice(SUFFIX);
        payload
    }
}

/// Returns the most that the payload of a new total can take if the previous one has no more digits than `increment`.
pub(super) fn payload_bytes_max(increment: &[u8]) -> usize {
    PREFIX.len() + increment.len() + 1 + SUFFIX.len()
}

/// Returns a subject's total, or `None` if its last message is not a valid counter.
pub(super) fn counter_value(store: &mut Store<impl BlockStorage>, subject: &[u8]) -> Option<BigInt> {
    let Some(last) = store.last_for_entry(subject) else {
        return Some(BigInt::default());
    };
    let payload = store.pinned(last)?.payload;
    BigInt::parse(payload.strip_prefix(PREFIX)?.strip_suffix(SUFFIX)?)
}

/// Returns the payload to store after adding `increment` to a subject's total.
pub(super) fn counter_payload(store: &mut Store<impl BlockStorage>, subject: &[u8], increment: &[u8]) -> Vec<u8> {
    let total = counter_value(store, subject).unwrap_or_default();
    Counter { total, ..Counter::default() }.payload_after(increment)
}

#[cfg(test)]
mod tests {
    use super::*;

    use proptest::prelude::*;

    proptest! {
        #[test]
        fn addition_matches_i128(a in any::<i64>(), b in any::<i64>()) {
            let mut text = Vec::new();
            let number = |n: i64| BigInt::parse(n.to_string().as_bytes()).unwrap();
            number(a).plus(&number(b)).write(&mut text);
            prop_assert_eq!(String::from_utf8(text).unwrap(), (i128::from(a) + i128::from(b)).to_string());
        }
    }
}
