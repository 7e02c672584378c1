//! The stream, the consumers and the messages of one run.

use natsfleet_streams::api::Command;
use natsfleet_streams::formats::Format;
use natsfleet_streams::stream::{Retention, StreamConfig};
use serde_json::json;

use crate::rng::SimRng;

pub const MS: u64 = 1_000_000;
/// A message's subject is `s.<its number modulo this>`.
const SUBJECTS: u64 = 4;
/// Makes blocks 64 KiB, so that a run fills several.
const STREAM_BYTES_MAX: u64 = 256 << 10;

/// A pull consumer with explicit acks and unlimited redeliveries.
#[derive(Debug, Clone)]
pub struct ConsumerSpec {
    pub name: String,
    /// The last tokens of its subjects; empty for all.
    subjects: Vec<u64>,
    ack_wait_ns: u64,
    max_ack_pending: usize,
    /// It is ordered by subject.
    is_ordered: bool,
}

impl ConsumerSpec {
    fn random(index: usize, subjects: &[u64], rng: &mut SimRng) -> Self {
        Self {
            name: format!("c{index}"),
            subjects: subjects.to_vec(),
            ack_wait_ns: [200, 600, 1500][rng.below(3)] * MS,
            max_ack_pending: [8, 50, 1000][rng.below(3)],
            is_ordered: false,
        }
    }

    /// Returns whether the consumer must get the message with this number.
    pub fn selects(&self, number: u64) -> bool {
        self.subjects.is_empty() || self.subjects.contains(&(number % SUBJECTS))
    }

    /// Returns whether the consumer must deliver the messages with these numbers in stream order.
    pub fn orders(&self, one: u64, other: u64) -> bool {
        !self.is_ordered || one % SUBJECTS == other % SUBJECTS
    }

    pub fn is_ordered(&self) -> bool {
        self.is_ordered
    }

    pub fn create_command(&self) -> Command {
        let filters: Vec<String> = self.subjects.iter().copied().map(subject_of).collect();
        let config = json!({
            "durable_name": self.name, "ack_policy": "explicit", "ack_wait": self.ack_wait_ns, "max_deliver": -1,
            "max_ack_pending": self.max_ack_pending, "max_waiting": 16, "filter_subjects": filters,
            "metadata": self.is_ordered.then(|| json!({"natsfleet.order.key": "subject"})),
        });
        let config = serde_json::from_value(config).expect("the configuration is valid");
        Command::CreateConsumer { name: self.name.to_string(), config, created: String::new() }
    }
}

/// What happens to the stored messages. With any damage, reads also fail for a while.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Damage {
    None,
    /// Single payloads are damaged, on any number of nodes.
    Messages,
    /// Blocks and indexes are damaged anywhere, or deleted, on a minority of the nodes.
    Files,
}

/// What a seed chooses before the run starts.
#[derive(Debug, Clone)]
pub struct Scenario {
    pub config: StreamConfig,
    pub format: Format,
    pub damage: Damage,
    /// Together they select every message.
    pub consumers: Vec<ConsumerSpec>,
}

impl Scenario {
    pub fn random(has_damage: bool, rng: &mut SimRng) -> Result<Self, String> {
        let damage = if has_damage { [Damage::Messages, Damage::Files][rng.below(2)] } else { Damage::None };
        let retention = rng.pick(&["limits", "workqueue", "interest"]);
        let filters: &[&[u64]] = match (retention, rng.percent(50)) {
            ("workqueue", true) => &[&[]],
            ("workqueue", false) => &[&[0], &[1, 2, 3]],
            (_, true) => &[&[], &[1]],
            (_, false) => &[&[0, 1], &[1, 2, 3], &[]],
        };
        // A single payload cannot be found in a compressed block.
        let is_compressed = rng.percent(25) && damage != Damage::Messages;
        // A full stream refuses messages, so only acks remove any.
        let config = json!({
            "name": "S", "subjects": ["s.>"], "retention": retention, "max_bytes": STREAM_BYTES_MAX, "discard": "new",
            "allow_direct": true, "compression": if is_compressed { "s2" } else { "none" },
        });
        Ok(Self {
            damage,
            config: StreamConfig::parse(&config.to_string())?,
            format: if rng.percent(20) { Format::V1 } else { Format::NEWEST },
            consumers: filters
                .iter()
                .enumerate()
                .map(|(at, subjects)| ConsumerSpec::random(at, subjects, rng))
                .collect(),
        })
    }

    /// Orders all consumers by subject.
    pub fn order_by_key(&mut self) {
        self.format = Format::NEWEST;
        self.consumers.iter_mut().for_each(|spec| spec.is_ordered = true);
    }

    /// Returns whether a message is removed once all its consumers have acked it.
    pub fn removes_acked(&self) -> bool {
        self.config.retention != Retention::Limits
    }
}

pub fn subject_of(number: u64) -> String {
    format!("s.{}", number % SUBJECTS)
}

/// Returns the payload of the message with this number. It starts with `<number>`, which occurs in no other message.
pub fn payload_of(number: u64) -> Vec<u8> {
    let mut payload = format!("<{number}>").into_bytes();
    payload.resize(16 + (number * 7919 % 1200) as usize, b'a' + (number % 26) as u8);
    payload
}

/// Returns the number of the message that has exactly this payload.
pub fn number_of(payload: &[u8]) -> Option<u64> {
    let digits = payload.strip_prefix(b"<")?.split(|byte| *byte == b'>').next()?;
    let number = std::str::from_utf8(digits).ok()?.parse().ok()?;
    (payload == payload_of(number)).then_some(number)
}
