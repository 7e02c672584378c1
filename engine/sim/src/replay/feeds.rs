//! The consumer on an origin that feeds a mirror or source, and what the control plane does to replace it.

use natsfleet_streams::api::{Notification, NotificationKind, SourceView};
use serde_json::{json, Value};

use super::clock::{MS, SECOND};
use super::origins::{Notice, OriginHistory};
use super::publishes::Moment;
use super::replica::Request;
use crate::rng::SimRng;

#[derive(Debug)]
pub struct Feed {
    pub deliver: String,
    pub is_attached: bool,
    history: OriginHistory,
    seq: u64,
    consumer_seq: u64,
    /// Counts the streams that have had the origin's name.
    identity: usize,
    /// The origin is a natsfleet server.
    sends_notices: bool,
    /// The consumer has yet to send the current lineage.
    owes_history: bool,
    /// The copy has reported that the origin's history continues after this sequence.
    fork: Option<u64>,
}

impl Feed {
    pub fn new(key: u64, rng: &mut SimRng) -> Self {
        Self {
            deliver: format!("source.{key}"),
            is_attached: false,
            history: OriginHistory::new(rng),
            seq: 0,
            consumer_seq: 0,
            identity: 0,
            sends_notices: false,
            owes_history: false,
            fork: None,
        }
    }

    /// Handles a notification about this feed. Each of them ends the use of its consumer.
    pub fn on_event(&mut self, event: &Notification) {
        self.is_attached = false;
        if matches!(event.kind, NotificationKind::OriginLostTail | NotificationKind::OriginRestored) {
            self.fork = Some(event.stream_seq);
        }
    }

    /// Returns the next command on the way to an attached consumer. The origin may have changed since the last one.
    pub fn connect(&mut self, source: &SourceView, is_mirror: bool, rng: &mut SimRng) -> Value {
        let fork = self.fork.take();
        if let Some(seq) = fork.filter(|_| !is_mirror) {
            return json!({"end_batch": {"sources": [{"source": source.index, "seq": seq}]}});
        }
        match rng.below(30) {
            0..3 => {
                self.identity += 1;
                self.history = OriginHistory::new(rng);
            }
            3..7 => self.history.lose_tail(rng),
            7 => self.history.forget(rng),
            _ => {}
        }
        self.seq = source.seq + rng.below(2) as u64 * 5;
        self.consumer_seq = 0;
        self.history.reach(self.seq);
        self.history.begin_reports(&source.removals);
        self.is_attached = true;
        self.sends_notices = rng.percent(85);
        self.owes_history = self.sends_notices;
        // A mirror has an identity only once it differs from its origin.
        let identity = match is_mirror && fork.is_none() {
            true => source.identity.clone(),
            false => format!("created{}", self.identity),
        };
        json!({"attach_source": {
            "link": source.key, "key": source.key, "deliver": self.deliver, "identity": identity,
            "label": source.config["name"], "after_seq": self.seq, "takes_acks": self.identity % 2 == 1,
            "rebuilds": source.rebuilds, "is_behind_mirror": rng.percent(20),
            "payload_bytes_max": (1 + self.seq % 2) << 20,
        }})
    }

    /// Returns the notices that precede the next delivery.
    pub fn draw_notices(&mut self, moment: &Moment, rng: &mut SimRng) -> Vec<Request> {
        let mut notices = Vec::new();
        if !self.sends_notices {
            return notices;
        }
        if rng.percent(5) {
            self.history.begin_epoch(rng);
            self.owes_history = true;
        }
        if std::mem::take(&mut self.owes_history) {
            notices.push(self.number(self.history.history_notice(rng.below(3) as u64)));
        }
        // Only the mirror of a bucket asks for removals. Any other copy must ignore them.
        if rng.percent(20) {
            let notice = self.history.draw_removals_notice(moment, rng);
            notices.push(self.number(notice));
        }
        notices
    }

    fn number(&mut self, notice: Notice) -> Request {
        self.consumer_seq += 1;
        notice.into_request(&self.deliver, self.consumer_seq)
    }

    /// Returns the reply subject of the next delivery.
    pub fn draw_reply(&mut self, subject: &str, moment: &Moment, rng: &mut SimRng) -> String {
        self.seq += 1 + [0, 0, 0, 0, 2, 90][rng.below(6)];
        self.consumer_seq += 1;
        self.history.reach(self.seq);
        // The origin's clock differs from this stream's, and may have been stepped.
        let time_ns = moment.now_ns + [0, 0, 0, -400 * MS, -9 * SECOND, 20 * SECOND][rng.below(6)];
        format!("$JS.ACK.O.c.1.{}.{}.{time_ns}.0@{subject}", self.seq, self.consumer_seq)
    }
}
