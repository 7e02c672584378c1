//! The history of an origin, and the notices in which it tells a copy about that. See `docs/design/copies.md`.

use super::publishes::{push_varint, Moment};
use super::replica::Request;
use crate::rng::SimRng;

/// No lineage may have more.
const EPOCHS_MAX: usize = 64;

/// A last sequence, and a count of the entries that have removed messages.
#[derive(Debug, Clone, Copy)]
struct Point {
    seq: u64,
    removals: u64,
}

impl Point {
    /// A bucket's journal starts with this count.
    const START: Self = Self { seq: 0, removals: 1 };

    fn write(self, out: &mut Vec<u8>) {
        push_varint(out, self.seq);
        push_varint(out, self.removals);
    }
}

#[derive(Debug)]
struct Epoch {
    id: u64,
    after: Point,
}

/// A status message that takes a consumer sequence.
#[derive(Debug)]
pub struct Notice {
    status: &'static str,
    fields: Vec<u8>,
}

impl Notice {
    pub fn into_request(self, deliver: &str, consumer_seq: u64) -> Request {
        let mut payload = Vec::new();
        push_varint(&mut payload, consumer_seq);
        payload.extend(self.fields);
        Request { headers: format!("NATS/1.0 {}\r\n\r\n", self.status), ..Request::new(deliver.into(), "", payload) }
    }
}

/// The history of a stream that is copied.
#[derive(Debug)]
pub struct OriginHistory {
    epochs: Vec<Epoch>,
    end: Point,
    /// The count of removals with which the last report has ended, if the copy has asked for reports.
    reported: Option<u64>,
}

impl OriginHistory {
    pub fn new(rng: &mut SimRng) -> Self {
        Self { epochs: vec![Epoch { id: rng.bits(), after: Point::START }], end: Point::START, reported: None }
    }

    /// Notes that the origin has at least this sequence.
    pub fn reach(&mut self, seq: u64) {
        self.end.seq = self.end.seq.max(seq);
    }

    /// Lets another leader continue the history.
    pub fn begin_epoch(&mut self, rng: &mut SimRng) {
        if self.epochs.len() == EPOCHS_MAX {
            self.epochs.remove(0);
        }
        self.epochs.push(Epoch { id: rng.bits(), after: self.end });
    }

    /// Goes back to some point of the last epoch, and continues from there in a new one.
    pub fn lose_tail(&mut self, rng: &mut SimRng) {
        let start = self.epochs.last().map_or(Point::START, |epoch| epoch.after);
        self.end.seq = rng.between(start.seq as usize, self.end.seq as usize) as u64;
        self.end.removals = rng.between(start.removals as usize, self.end.removals as usize) as u64;
        self.begin_epoch(rng);
    }

    /// Keeps the messages but not their lineage, as a restore from the backup of another server does.
    pub fn forget(&mut self, rng: &mut SimRng) {
        self.epochs.clear();
        self.begin_epoch(rng);
    }

    /// Starts a new consumer. `removals` is that field of the copy's `SourceView`.
    pub fn begin_reports(&mut self, removals: &str) {
        self.reported = match removals {
            "" => None,
            "new" => Some(self.end.removals),
            count => count.parse().ok(),
        };
    }

    pub fn history_notice(&self, pending: u64) -> Notice {
        let no_confirmed_seq = 0;
        let mut fields = vec![no_confirmed_seq, self.epochs.len() as u8];
        for epoch in &self.epochs {
            fields.extend(epoch.id.to_le_bytes());
            epoch.after.write(&mut fields);
        }
        self.end.write(&mut fields);
        push_varint(&mut fields, pending);
        push_varint(&mut fields, self.reported.map_or(0, |count| count + 1));
        Notice { status: "100 History", fields }
    }

    /// Removes some messages that the copy is likely to have, and returns a part of the report about them.
    pub fn draw_removals_notice(&mut self, moment: &Moment, rng: &mut SimRng) -> Notice {
        self.end.removals += 1;
        // A report that starts too late makes the mirror connect again.
        let after = self.reported.unwrap_or(0) + u64::from(rng.percent(4));
        let erases = rng.percent(25);
        let is_last = !erases && rng.percent(80);
        let is_current = is_last && rng.percent(70);
        if is_last && self.reported.is_some() {
            self.reported = Some(self.end.removals);
        }
        let mut fields = Vec::new();
        let ranges = rng.below(4) as u64;
        for number in [after, self.end.removals, is_last.into(), is_current.into(), erases.into(), ranges] {
            push_varint(&mut fields, number);
        }
        // Each range is its distance from the previous one, and its length less one.
        let mut distance = moment.draw_seq(rng).max(1);
        for _ in 0..ranges {
            push_varint(&mut fields, distance);
            push_varint(&mut fields, [0, 0, 3, 100][rng.below(4)]);
            distance = rng.between(2, 6) as u64;
        }
        Notice { status: "100 Removals", fields }
    }
}
