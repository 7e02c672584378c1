//! Draws messages with every header that a stream acts on.

use natsfleet_streams::formats::Format;
use natsfleet_streams::stream::StreamConfig;

use super::clock::{format_time, MS};
use super::stream_configs::NAME;
use crate::rng::SimRng;

/// What a client knows when it draws a request. Entries may be in flight, so it can be out of date.
#[derive(Debug, Clone, Copy)]
pub struct Moment {
    pub now_ns: i64,
    pub format: Format,
    pub first_seq: u64,
    pub last_seq: u64,
}

impl Moment {
    /// Draws a sequence in the stream or next to it.
    pub fn draw_seq(&self, rng: &mut SimRng) -> u64 {
        let span = (self.last_seq + 3).saturating_sub(self.first_seq) as usize;
        let span = if rng.percent(50) { span.min(12) } else { span };
        (self.last_seq + 1).saturating_sub(rng.below(span.max(1)) as u64)
    }
}

/// Draws one of a few subjects, and now and then one of many.
pub fn draw_subject(rng: &mut SimRng) -> String {
    let count = if rng.percent(15) { 200 } else { 3 };
    format!("s.{}.{}", rng.pick(&["a", "b", "c"]), rng.below(count))
}

/// Draws a subject that may have wildcards.
pub fn draw_filter(rng: &mut SimRng) -> String {
    match rng.percent(40) {
        true => draw_subject(rng),
        false => rng.pick(&["s.>", "s.a.*", "s.b.>", "s.*.1", ">"]).into(),
    }
}

/// A message that a client publishes, or that an origin or a backup holds.
#[derive(Debug, Clone)]
pub struct Draft {
    pub subject: String,
    /// Names and values.
    pub headers: Vec<[String; 2]>,
    pub payload: String,
}

/// Returns the text by which the message with this number is recognized in a stream.
pub fn token(number: u64) -> String {
    format!("<{number}>")
}

pub fn push_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

impl Draft {
    /// Returns a message without headers.
    pub fn plain(number: u64, rng: &mut SimRng) -> Self {
        let padding = if rng.percent(10) { rng.between(250, 700) } else { rng.below(30) };
        Self { subject: draw_subject(rng), headers: Vec::new(), payload: token(number) + &"x".repeat(padding) }
    }

    /// Returns a message that mostly uses the features that `config` enables, and sometimes others.
    pub fn draw(number: u64, config: &StreamConfig, moment: &Moment, rng: &mut SimRng) -> Self {
        let mut draft = Self::plain(number, rng);
        let mut uses = |is_enabled: bool, percent: usize| rng.below(400) < if is_enabled { percent * 4 } else { 1 };
        let (counts, has_ttl) = (uses(config.allow_msg_counter, 95), uses(config.allow_msg_ttl, 35));
        let (rolls_up, expects) = (uses(config.allow_rollup_hdrs && !counts, 6), uses(!counts, 15));
        let (schedules, cancels) = (uses(config.allow_msg_schedules, 12), uses(config.allow_msg_schedules, 6));
        if counts {
            let payload = std::mem::take(&mut draft.payload);
            draft.add("Token", payload.trim_end_matches('x'));
            draft.add("Nats-Incr", rng.pick(&["+1", "-3", "+1000", "+98765432109876543210"]));
        }
        if has_ttl {
            draft.add("Nats-TTL", rng.pick(&["1", "2s", "7s", "never", "0"]));
        }
        if rolls_up {
            draft.add("Nats-Rollup", rng.pick(&["sub", "sub", "sub", "sub", "all"]));
            if rng.percent(15) {
                draft.subject = "s.a.*".into();
            }
            if rng.percent(30) {
                draft.add("KV-Operation", "PURGE");
            }
        }
        if expects {
            draft.add_expectation(moment, rng);
        }
        if schedules {
            draft.add_schedule(moment, rng);
        } else if cancels {
            draft.add("Nats-Schedule-Next", "purge");
            draft.add("Nats-Scheduler", draw_subject(rng));
        }
        if rng.percent(25) {
            draft.add("Nats-Msg-Id", format!("id{}", rng.below(25)));
        }
        if rng.percent(15) {
            draft.add("Key", rng.below(3).to_string());
        }
        match rng.below(200) {
            0 => draft.add("Nats-Stream-Source", "O 1 > > s.a.1"),
            1 => draft.add("Nats-Required-Api-Level", rng.pick(&["1", "99"])),
            _ => {}
        }
        draft
    }

    pub fn add(&mut self, name: &str, value: impl Into<String>) {
        self.headers.push([name.into(), value.into()]);
    }

    fn add_expectation(&mut self, moment: &Moment, rng: &mut SimRng) {
        let seq = moment.last_seq.saturating_sub(rng.below(2) as u64).to_string();
        match rng.below(6) {
            0 => self.add("Nats-Expected-Stream", rng.pick(&[NAME, "OTHER"])),
            1 => self.add("Nats-Expected-Last-Sequence", seq),
            2 => self.add("Nats-Expected-Last-Msg-Id", format!("id{}", rng.below(25))),
            3 => {
                self.add("Nats-Expected-Last-Subject-Sequence", seq);
                self.add("Nats-Expected-Last-Subject-Sequence-Subject", draw_filter(rng));
            }
            _ => self.add("Nats-Expected-Last-Subject-Sequence", "0"),
        }
    }

    fn add_schedule(&mut self, moment: &Moment, rng: &mut SimRng) {
        match rng.below(4) {
            0 => self.add("Nats-Schedule", format!("@every {}s", rng.between(1, 4))),
            1 => {
                self.add("Nats-Schedule", "*/3 * * * * *");
                self.add("Nats-Schedule-Time-Zone", rng.pick(&["UTC", "Asia/Tokyo", "Nowhere"]));
            }
            _ => self.add("Nats-Schedule", format!("@at {}", format_time(moment.now_ns + rng.below(4000) as i64 * MS))),
        }
        self.add("Nats-Schedule-Target", draw_subject(rng));
        match rng.below(6) {
            0 => self.add("Nats-Schedule-Source", draw_subject(rng)),
            1 => self.add("Nats-Schedule-TTL", "2s"),
            2 => self.add("Nats-Schedule-Rollup", "sub"),
            _ => {}
        }
    }

    /// Gives a counter's message the total that an origin or a backup would hold.
    pub fn with_total(mut self, rng: &mut SimRng) -> Self {
        if self.payload.is_empty() {
            self.payload = format!(r#"{{"val":"{}"}}"#, rng.below(5000));
        }
        self
    }

    /// Returns the header block, which is empty without headers.
    pub fn header_block(&self) -> String {
        let lines: String = self.headers.iter().map(|[name, value]| format!("{name}: {value}\r\n")).collect();
        if lines.is_empty() {
            return lines;
        }
        format!("NATS/1.0\r\n{lines}\r\n")
    }

    /// Appends the message as an entry of a backup archive.
    pub fn push_archived(&self, seq: u64, time_ns: i64, out: &mut Vec<u8>) {
        let headers = self.header_block();
        let parts = [&self.subject, &headers, &self.payload];
        let [subject_bytes, header_bytes, payload_bytes] = parts.map(|part| part.len() as u64);
        for number in [subject_bytes, (time_ns as u64) << 1, seq, header_bytes, payload_bytes] {
            push_varint(out, number);
        }
        parts.into_iter().for_each(|part| out.extend_from_slice(part.as_bytes()));
    }
}
