//! Message removal by limits, expiry and purge. Removal after acks is in `retention`.

use serde_json::json;

use super::config::Discard;
use super::effects::Effects;
use super::headers::{parse_ttl, PublishHeaders, Ttl};
use super::Stream;
use crate::entry::{push_record, RecordKind};
use crate::store::{BlockStorage, Filter};
use crate::times::format_duration;

/// Minimum interval between proposed time records.
const TIME_RECORD_INTERVAL_NS: i64 = 250_000_000;
const BY_LIMITS: &str = "Message deleted by stream limits";
const DELETED: &str = "Unacknowledged message was deleted";

impl<B: BlockStorage> Stream<B> {
    /// Removes a message and notifies the affected consumers.
    fn remove(&mut self, seq: u64, reason: &str, out: &mut Effects) -> bool {
        let Some(id) = self.store.remove(seq) else { return false };
        self.notify_removed(seq, id, reason, out);
        true
    }

    /// Removes a message and overwrites its content.
    pub(super) fn erase(&mut self, seq: u64, out: &mut Effects) -> bool {
        let Some(id) = self.store.erase(seq) else { return false };
        self.has_erased = true;
        self.notify_removed(seq, id, DELETED, out);
        true
    }

    pub(super) fn delete(&mut self, seq: u64, out: &mut Effects) -> bool {
        self.remove(seq, DELETED, out)
    }

    fn notify_removed(&mut self, seq: u64, id: crate::store::SubjectId, reason: &str, out: &mut Effects) {
        if self.consumers.len() == 0 {
            return;
        }
        let Some(subject) = self.store.subject(id) else { return };
        let is_leader = self.is_leader;
        self.consumers.for_each_affected(seq, subject.name(), |consumer| {
            if let Some((consumer_seq, deliveries)) = consumer.on_removed(seq).filter(|_| is_leader) {
                let event = json!({
                    "what": "terminated", "consumer": consumer.name, "consumer_seq": consumer_seq, "stream_seq": seq,
                    "deliveries": deliveries, "reason": reason,
                });
                out.events.push(event.to_string());
            }
        });
    }

    /// Removes the oldest messages until all limits hold, after a publish to `subject`.
    #[inline]
    pub(super) fn enforce_limits(&mut self, subject: &[u8], out: &mut Effects) {
        let per_subject = self.config.max_msgs_per_subject;
        if per_subject > 0 {
            self.trim_subject(subject, per_subject as u64, out);
        }
        self.enforce_totals(out);
    }

    pub(super) fn enforce_totals(&mut self, out: &mut Effects) {
        let (messages_max, bytes_max) = (self.config.max_msgs, self.config.max_bytes);
        if self.config.discard == Discard::New || (messages_max <= 0 && bytes_max <= 0) {
            return;
        }
        loop {
            let totals = self.store.totals();
            let fits = (messages_max <= 0 || totals.messages as i64 <= messages_max)
                && (bytes_max <= 0 || totals.bytes as i64 <= bytes_max);
            if fits || !self.remove(totals.first_seq, BY_LIMITS, out) {
                return;
            }
        }
    }

    /// Enforces `max_msgs_per_subject` on all subjects, after a configuration update.
    pub(super) fn enforce_per_subject(&mut self, out: &mut Effects) {
        let limit = self.config.max_msgs_per_subject;
        let over: Vec<Vec<u8>> = match limit {
            1.. => self.store.subjects().filter(|s| s.count as i64 > limit).map(|s| s.name().to_vec()).collect(),
            _ => Vec::new(),
        };
        over.iter().for_each(|subject| self.trim_subject(subject, limit as u64, out));
    }

    /// Removes all but the newest `count` messages of a subject.
    pub(super) fn trim_subject(&mut self, subject: &[u8], count: u64, out: &mut Effects) {
        while let Some(first) = self.store.subject_by_name(subject).filter(|s| s.count > count).map(|s| s.first) {
            if !self.remove(first, BY_LIMITS, out) {
                return;
            }
        }
    }

    /// Removes all messages before `seq` and returns their count.
    pub(super) fn remove_before(&mut self, seq: u64) -> u64 {
        let before = self.store.totals().messages;
        if seq > self.store.totals().last_seq {
            self.store.clear();
            self.store.skip_to(seq - 1);
        }
        while self.store.totals().messages > 0 && self.store.totals().first_seq < seq {
            self.store.remove(self.store.totals().first_seq);
        }
        let first = self.store.totals().first_seq;
        self.consumers.iter_mut().for_each(|consumer| consumer.on_purged(first));
        before - self.store.totals().messages
    }

    /// Purges messages matching `filter`, optionally only those before `seq` or all but the newest `keep`. Returns the
    /// count.
    pub(super) fn purge(&mut self, filter: &str, seq: u64, keep: u64, out: &mut Effects) -> u64 {
        let totals = self.store.totals();
        if filter.is_empty() || filter == ">" {
            let first_kept = match (seq, keep) {
                (0, 0) => totals.last_seq + 1,
                (0, keep) => match totals.messages.checked_sub(keep) {
                    Some(0) | None => return 0,
                    Some(before) => self.nth_from_start(before),
                },
                (seq, _) => seq,
            };
            return self.remove_before(first_kept);
        }
        let mut matcher = Filter::new([filter.as_bytes()]);
        let mut found = Vec::new();
        let mut next = self.store.next(&mut matcher, 0);
        while let Some(at) = next.filter(|&at| seq == 0 || at < seq) {
            found.push(at);
            next = self.store.next(&mut matcher, at + 1);
        }
        found.truncate(found.len().saturating_sub(keep as usize));
        found.into_iter().filter(|&seq| self.remove(seq, DELETED, out)).count() as u64
    }

    /// Returns the sequence that has `before` live messages before it.
    fn nth_from_start(&self, before: u64) -> u64 {
        let mut seq = self.store.totals().first_seq;
        for _ in 0..before {
            seq = self.store.next_from(seq + 1).unwrap_or(seq + 1);
        }
        seq
    }

    /// Expires messages, message IDs and idle batches.
    pub(super) fn expire(&mut self, out: &mut Effects) {
        self.expire_batches(out);
        self.expire_fast_batches();
        self.dedupe.expire_until(self.time_ns.saturating_sub(self.config.duplicate_window));
        while let Some(&(deadline_ns, seq)) =
            self.ttl_deadlines.first().filter(|(deadline_ns, _)| *deadline_ns <= self.time_ns)
        {
            self.ttl_deadlines.remove(&(deadline_ns, seq));
            self.expire_one(seq, out);
        }
        while let Some((seq, time_ns)) = self.oldest() {
            if time_ns.saturating_add(self.config.max_age) > self.time_ns {
                return;
            }
            if self.config.allow_msg_ttl && self.never_expires(seq) {
                self.age_exempt_until = seq;
            } else {
                self.expire_one(seq, out);
            }
        }
    }

    /// Returns the oldest message subject to `max_age`, and the time from which it ages.
    fn oldest(&mut self) -> Option<(u64, i64)> {
        if self.config.max_age <= 0 {
            return None;
        }
        let first = self.store.totals().first_seq.max(self.age_exempt_until + 1);
        let seq = self.store.next_from(first)?;
        if self.oldest.0 != seq {
            let time_ns = self.store.time_of(seq);
            self.oldest = (seq, time_ns.or_else(|| self.store.lost().contains(&seq).then_some(i64::MIN))?);
        }
        Some((seq, self.age_start_ns(seq, self.oldest.1)))
    }

    fn never_expires(&mut self, seq: u64) -> bool {
        let message = self.store.message(seq);
        message
            .is_some_and(|m| PublishHeaders::parse(m.headers).ttl.is_some_and(|ttl| parse_ttl(ttl) == Some(Ttl::Never)))
    }

    /// Removes an expired message. The last one on a subject leaves a delete marker if configured.
    fn expire_one(&mut self, seq: u64, out: &mut Effects) {
        let marker_ttl = self.config.subject_delete_marker_ttl;
        let mut marked = None;
        if marker_ttl > 0 {
            let message = self.store.message(seq).filter(|m| PublishHeaders::parse(m.headers).marker.is_none());
            let subject = message.map(|message| message.subject.to_vec());
            marked = subject.filter(|name| self.store.subject_by_name(name).is_some_and(|subject| subject.count == 1));
        }
        self.remove(seq, BY_LIMITS, out);
        if let Some(subject) = marked {
            let ttl = format_duration(marker_ttl);
            let headers =
                format!("NATS/1.0\r\nNats-Marker-Reason: MaxAge\r\nNats-TTL: {ttl}\r\nNats-Rollup: sub\r\n\r\n");
            let seq = self.append(&subject, headers.as_bytes(), b"");
            self.ttl_deadlines.insert((self.time_ns.saturating_add(marker_ttl), seq));
        }
    }

    /// Returns when the next expiry needs a time record.
    pub(super) fn expiry_due_ns(&mut self) -> Option<i64> {
        let age = self.oldest().map(|(_, time_ns)| time_ns.saturating_add(self.config.max_age));
        let end = self.ttl_deadlines.first().map(|(deadline_ns, _)| *deadline_ns);
        let due_ns = age.into_iter().chain(end).chain(self.batches_due_ns()).min()?;
        Some(due_ns.max(self.time_proposed_ns + TIME_RECORD_INTERVAL_NS))
    }

    /// Proposes a time record if an expiry is due.
    pub(super) fn propose_time(&mut self, now_ns: i64, out: &mut Effects) {
        if self.expiry_due_ns().is_some_and(|due_ns| due_ns <= now_ns) {
            self.time_proposed_ns = now_ns;
            push_record(&mut out.propose, RecordKind::Time, |_| {});
        }
    }
}
