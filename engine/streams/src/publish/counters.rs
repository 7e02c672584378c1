//! Counter streams: each message adds an arbitrary-precision integer to its subject's total.
//!
//! The total is stored as `{"val":"<total>"}`. A subject without messages starts at zero.

use crate::api::{ApiError, StreamConfig};
use crate::encoding::headers::PublishHeaders;
use crate::entry::InboundMessage;
use crate::error_codes::ErrorCode;
use crate::store::{BlockStorage, Store};

const PREFIX: &[u8] = b"{\"val\":\"";
const SUFFIX: &[u8] = b"\"}";

/// A signed decimal integer without leading zeros. Zero has no digits.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct BigInt {
    negative: bool,
    digits: Vec<u8>,
}

impl BigInt {
    /// Reads digits with an optional sign.
    fn parse(text: &[u8]) -> Option<Self> {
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

    fn plus(&self, other: &Self) -> Self {
        if self.negative == other.negative {
            return Self { negative: self.negative, digits: sum(&self.digits, &other.digits) };
        }
        let order = self.digits.len().cmp(&other.digits.len()).then_with(|| self.digits.cmp(&other.digits));
        let (large, small) = if order.is_ge() { (self, other) } else { (other, self) };
        let digits = difference(&large.digits, &small.digits);
        Self { negative: large.negative && !digits.is_empty(), digits }
    }

    fn write(&self, out: &mut Vec<u8>) {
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
pub(super) fn check_counter(
    store: &mut Store<impl BlockStorage>,
    config: &StreamConfig,
    message: &InboundMessage<'_>,
    publish_headers: &PublishHeaders<'_>,
) -> Result<(), ApiError> {
    let Some(increment) = publish_headers.increment else {
        return match config.allow_msg_counter {
            true => Err(ErrorCode::IncrementMissing.into()),
            false => Ok(()),
        };
    };
    if !config.allow_msg_counter {
        return Err(ErrorCode::CountersDisabled.into());
    }
    if !message.payload.is_empty() {
        return Err(ErrorCode::CounterWithPayload.into());
    }
    let expects = publish_headers.expected_last_seq.is_some()
        || publish_headers.expected_last_subject_seq.is_some()
        || publish_headers.expected_last_msg_id.is_some()
        || publish_headers.expected_stream.is_some();
    if BigInt::parse(increment).is_none() || publish_headers.rollup.is_some() || expects {
        return Err(ErrorCode::IncrementInvalid.into());
    }
    match counter_value(store, message.subject) {
        Some(_) => Ok(()),
        None => Err(ErrorCode::CounterBroken.into()),
    }
}

/// Returns a subject's total, or `None` if its last message is not a valid counter.
fn counter_value(store: &mut Store<impl BlockStorage>, subject: &[u8]) -> Option<BigInt> {
    let Some(last) = store.subject_by_name(subject).map(|subject| subject.last) else {
        return Some(BigInt::default());
    };
    let payload = store.message(last)?.payload;
    BigInt::parse(payload.strip_prefix(PREFIX)?.strip_suffix(SUFFIX)?)
}

/// Returns the payload to store after adding `increment` to a subject's total.
pub(super) fn counter_payload(store: &mut Store<impl BlockStorage>, subject: &[u8], increment: &[u8]) -> Vec<u8> {
    let total = counter_value(store, subject).unwrap_or_default();
    let total = BigInt::parse(increment).map_or_else(|| total.clone(), |increment| total.plus(&increment));
    let mut payload = PREFIX.to_vec();
    total.write(&mut payload);
    payload.extend_from_slice(SUFFIX);
    payload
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
