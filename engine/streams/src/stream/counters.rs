//! Counters: each message adds to what its subject had, in whole numbers of any length.
//!
//! What is stored is the total, as `{"val":"<total>"}`. Removing the last message of a subject starts it from nothing.

use crate::error_codes::ErrorCode;
use super::headers::Wishes;
use super::{Refusal, Stream};
use crate::entry::Heard;
use crate::store::Blocks;

const FRONT: &[u8] = b"{\"val\":\"";
const END: &[u8] = b"\"}";

/// A whole number: whether it is negative, and its digits without zeros in front; nothing for zero.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Number {
    negative: bool,
    digits: Vec<u8>,
}

impl Number {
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

/// The digit so many places from the end.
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
    in_order((0..places).map(add).collect())
}

/// `a` is not less than `b`.
fn difference(a: &[u8], b: &[u8]) -> Vec<u8> {
    let mut borrowed = 0;
    let subtract = |place| {
        let (have, take) = (digit(a, place), digit(b, place) + borrowed);
        borrowed = u8::from(have < take);
        b'0' + have + 10 * borrowed - take
    };
    in_order((0..a.len()).map(subtract).collect())
}

/// From the last digit first to the first digit first, without zeros in front.
fn in_order(mut digits: Vec<u8>) -> Vec<u8> {
    while digits.last() == Some(&b'0') {
        digits.pop();
    }
    digits.reverse();
    digits
}

impl<B: Blocks> Stream<B> {
    /// What a message has to be like in a stream that counts, and in one that does not.
    pub(super) fn check_counter(&mut self, heard: &Heard<'_>, wishes: &Wishes<'_>) -> Result<(), Refusal> {
        let Some(increment) = wishes.increment else {
            return match self.config.allow_msg_counter {
                true => Err(ErrorCode::IncrementMissing.into()),
                false => Ok(()),
            };
        };
        if !self.config.allow_msg_counter {
            return Err(ErrorCode::CountersDisabled.into());
        }
        if !heard.payload.is_empty() {
            return Err(ErrorCode::CounterWithPayload.into());
        }
        let expects = wishes.expected_last_seq.is_some()
            || wishes.expected_last_subject_seq.is_some()
            || wishes.expected_last_msg_id.is_some()
            || wishes.expected_stream.is_some();
        if Number::parse(increment).is_none() || wishes.rollup.is_some() || expects {
            return Err(ErrorCode::IncrementInvalid.into());
        }
        match self.total_of(heard.subject) {
            Some(_) => Ok(()),
            None => Err(ErrorCode::CounterBroken.into()),
        }
    }

    /// The total of a subject; None when its last message has none.
    fn total_of(&mut self, subject: &[u8]) -> Option<Number> {
        let Some(last) = self.store.subject_named(subject).map(|subject| subject.last) else {
            return Some(Number::default());
        };
        let payload = self.store.message(last)?.payload;
        Number::parse(payload.strip_prefix(FRONT)?.strip_suffix(END)?)
    }

    /// The payload that is stored for a message that adds to its subject.
    pub(super) fn counted(&mut self, subject: &[u8], increment: &[u8]) -> Vec<u8> {
        let total = self.total_of(subject).unwrap_or_default();
        let total = Number::parse(increment).map_or_else(|| total.clone(), |increment| total.plus(&increment));
        let mut payload = FRONT.to_vec();
        total.write(&mut payload);
        payload.extend_from_slice(END);
        payload
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stream::tests::Bench;
    use proptest::prelude::*;
    use serde_json::json;

    proptest! {
        #[test]
        fn numbers_add_up(a in any::<i64>(), b in any::<i64>()) {
            let mut text = Vec::new();
            let number = |n: i64| Number::parse(n.to_string().as_bytes()).unwrap();
            number(a).plus(&number(b)).write(&mut text);
            prop_assert_eq!(String::from_utf8(text).unwrap(), (i128::from(a) + i128::from(b)).to_string());
        }
    }

    #[test]
    fn each_message_adds_to_its_subject() {
        let mut bench = Bench::new(json!({"allow_msg_counter": true}));
        assert_eq!(bench.publish_with("a.1", &["Nats-Incr: +5"], ""), r#"{"stream":"S","seq":1,"val":"5"}"#);
        assert_eq!(bench.publish_with("a.2", &["Nats-Incr: 1"], ""), r#"{"stream":"S","seq":2,"val":"1"}"#);
        assert_eq!(bench.publish_with("a.1", &["Nats-Incr: -7"], ""), r#"{"stream":"S","seq":3,"val":"-2"}"#);
        assert_eq!(bench.stored()[2], (3, r#"{"val":"-2"}"#.into()));
        for (headers, payload, want) in [
            (&[][..], "", "10169"),
            (&["Nats-Incr: 1"], "x", "10170"),
            (&["Nats-Incr: x"], "", "10171"),
            (&["Nats-Incr: 1", "Nats-Expected-Last-Sequence: 3"], "", "10171"),
        ] {
            assert!(bench.publish_with("a.1", headers, payload).contains(want), "{headers:?}");
        }
    }
}
