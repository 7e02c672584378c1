//! Writes the five numbers of an ack subject.
//!
//! Those of consecutive deliveries mostly differ only in their last two digits, so the text of the others is reused.

use super::ack::Delivery;

const COUNT: usize = 5;
/// The position of the timestamp, which alone can be negative.
const TIME_AT: usize = 3;

/// The text of an earlier delivery's numbers.
#[derive(Debug, Default)]
pub(crate) struct AckNumbers {
    /// Empty before the first delivery.
    text: Vec<u8>,
    /// The result of `stem` for each number in the text.
    stems: [u64; COUNT],
    is_time_negative: bool,
    /// Where each number ends in the text.
    ends: [u8; COUNT],
}

/// Returns what a number shares with those whose text differs only in the last two digits.
#[inline]
fn stem(number: u64) -> u64 {
    if number < 100 {
        number
    } else {
        number - number % 100
    }
}

impl AckNumbers {
    /// Appends `<attempts>.<seq>.<consumer seq>.<time>.<pending>`.
    #[inline]
    pub(super) fn push(&mut self, delivery: &Delivery<'_>, out: &mut Vec<u8>) {
        let Delivery { attempts, seq, consumer_seq, time_ns, pending, .. } = *delivery;
        let numbers = [attempts.into(), seq, consumer_seq, time_ns.unsigned_abs(), pending];
        let has_other_stem = numbers.iter().zip(&self.stems).any(|(&number, &known)| stem(number) != known);
        if has_other_stem || self.text.is_empty() || self.is_time_negative != (time_ns < 0) {
            self.format(numbers, time_ns < 0);
        }
        let start = out.len();
        out.extend_from_slice(&self.text);
        for (&number, &end) in numbers.iter().zip(&self.ends) {
            if number >= 100 {
                let end = start + usize::from(end);
                let last_two = (number % 100) as u8;
                out[end - 2..end].copy_from_slice(&[b'0' + last_two / 10, b'0' + last_two % 10]);
            }
        }
    }

    fn format(&mut self, numbers: [u64; COUNT], is_time_negative: bool) {
        self.text.clear();
        self.is_time_negative = is_time_negative;
        for (at, number) in numbers.into_iter().enumerate() {
            if at > 0 {
                self.text.push(b'.');
            }
            if at == TIME_AT && is_time_negative {
                self.text.push(b'-');
            }
            self.text.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
            self.stems[at] = stem(number);
            self.ends[at] = self.text.len() as u8;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reused_text_equals_a_new_one() {
        let mut numbers = AckNumbers::default();
        for (first, first_ns) in [(0, -150), (900, 0), (99_900, i64::MIN), (u64::MAX - 300, i64::MAX - 300)] {
            for step in 0..=300 {
                let seq = first + step;
                let time_ns = first_ns + step as i64;
                let pending = first + 300 - step;
                let delivery = Delivery { attempts: 1, seq, consumer_seq: seq / 3, time_ns, pending, subject: b"" };
                let mut out = b"prefix.".to_vec();
                numbers.push(&delivery, &mut out);
                assert_eq!(String::from_utf8(out).unwrap(), format!("prefix.1.{seq}.{}.{time_ns}.{pending}", seq / 3));
            }
        }
    }
}
