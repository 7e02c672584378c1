//! What a run has exercised.

use std::collections::BTreeSet;
use std::fmt;

use serde_json::Value;

/// The names of the fields, values, commands and headers that were drawn.
#[derive(Default, Clone, PartialEq, Eq)]
pub struct Drawn(BTreeSet<String>);

impl Drawn {
    /// Returns whether a name was drawn. A field has its path as its name, and `PATH=VALUE` stands for a text value.
    pub fn contains(&self, name: &str) -> bool {
        self.0.contains(name)
    }

    pub(super) fn add(&mut self, name: &str) {
        if !self.0.contains(name) {
            self.0.insert(name.into());
        }
    }

    /// Adds the paths in a request, except those with a value that means "not set".
    pub(super) fn add_fields(&mut self, path: &str, value: &Value) {
        match value {
            Value::Object(fields) => {
                fields.iter().for_each(|(name, value)| self.add_fields(&format!("{path}.{name}"), value))
            }
            Value::Null | Value::Bool(false) => return,
            Value::Number(number) if matches!(number.as_i64(), Some(0 | -1)) => return,
            Value::Array(items) if items.is_empty() => return,
            Value::String(text) if text.is_empty() => return,
            Value::String(text) if text.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_') => {
                self.add(&format!("{path}={text}"))
            }
            _ => {}
        }
        self.add(path);
    }
}

impl fmt::Debug for Drawn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} names", self.0.len())
    }
}

/// Counters that show that runs did not pass by doing nothing.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct ReplayOutcome {
    /// Committed entries.
    pub entries: usize,
    /// Restarts after a crash, and those of them that had to use the older checkpoint.
    pub crashes: usize,
    pub fallbacks: usize,
    /// Entries that a replica applied for at least the second time.
    pub replayed: usize,
    /// How often a replica continued an entry that had taken more than one step.
    pub pauses: usize,
    /// Comparisons of a replica's whole state with that of the replica that never crashed.
    pub comparisons: usize,
    /// Publishes that were acknowledged and refused.
    pub acknowledged: usize,
    pub refused: usize,
    /// Consumer acks that were confirmed.
    pub confirmed_acks: usize,
    /// Messages that were securely deleted.
    pub erased: usize,
    /// Checkpoints that wrote the index of a sealed block, compressed a block, and merged blocks.
    pub seals: usize,
    pub compressions: usize,
    pub compactions: usize,
    /// Evicted indexes that were loaded again.
    pub index_loads: usize,
    /// Snapshots that were installed.
    pub snapshots: usize,
    /// Damaged blocks that were repaired.
    pub repairs: usize,
    /// How often a copy came to know its origin's history.
    pub adoptions: usize,
    /// How often the mirror of a bucket got further in its origin's removals, and how often it started over.
    pub followed_reports: usize,
    pub rebuilds: usize,
    /// What the generator has drawn.
    pub drawn: Drawn,
}

impl ReplayOutcome {
    /// Adds the counters of another run.
    pub fn add(&mut self, other: Self) {
        self.entries += other.entries;
        self.crashes += other.crashes;
        self.fallbacks += other.fallbacks;
        self.replayed += other.replayed;
        self.pauses += other.pauses;
        self.comparisons += other.comparisons;
        self.acknowledged += other.acknowledged;
        self.refused += other.refused;
        self.confirmed_acks += other.confirmed_acks;
        self.erased += other.erased;
        self.seals += other.seals;
        self.compressions += other.compressions;
        self.compactions += other.compactions;
        self.index_loads += other.index_loads;
        self.snapshots += other.snapshots;
        self.repairs += other.repairs;
        self.adoptions += other.adoptions;
        self.followed_reports += other.followed_reports;
        self.rebuilds += other.rebuilds;
        self.drawn.0.extend(other.drawn.0);
    }
}
