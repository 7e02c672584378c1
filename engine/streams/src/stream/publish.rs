//! The publish path: validation, deduplication, storage and the PubAck.

use crate::error_codes::ErrorCode;
use natsfleet_core::subject;

use super::config::Discard;
use super::effects::{Address, Effects};
use super::fast_batch::is_fast_batch;
use super::headers::{parse_ttl, push_line, push_number, push_with, push_without, PublishHeaders, Ttl};
use super::{ApiError, Stream};
use crate::entry::InboundMessage;
use crate::store::{BlockStorage, Message};
use crate::times::push_time;

/// Maximum stored size of a message.
const RECORD_BYTES_MAX: u64 = 32 << 20;
const HEADERS_BYTES_MAX: usize = 65_535;
const SECOND_NS: i64 = 1_000_000_000;

/// The outcome of a publish that was not rejected.
pub(super) enum PublishOutcome {
    /// Assigned this sequence. An interest stream without a matching consumer does not keep the message.
    Stored(u64),
    /// A duplicate of the message with this sequence.
    Duplicate(u64),
    /// Staged until its atomic batch commits.
    Staged,
    /// Committed an atomic batch: last sequence and message count.
    BatchCommitted(u64, u64),
    /// Ended a fast batch: last sequence, message count and batch ID.
    FastBatchEnded(u64, u64, String),
    /// Any response has already been sent.
    Responded,
}

/// The validated TTL and rollup of an accepted message.
#[derive(Debug, Clone, Copy)]
pub(super) struct StoreDirectives {
    ttl: Ttl,
    pub(super) rollup: Option<Rollup>,
}

/// The result of validating a publish.
pub(super) enum Admission {
    /// The message can be stored.
    Accepted(StoreDirectives),
    /// The message is already stored under this sequence.
    Duplicate(u64),
}

/// Totals of the preceding messages in the same atomic batch.
#[derive(Debug, Default)]
pub(super) struct StagedTotals {
    pub(super) messages: u64,
    pub(super) bytes: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Rollup {
    Subject,
    All,
}

impl<B: BlockStorage> Stream<B> {
    pub(super) fn address(&self) -> Address {
        Address { account: self.setup.account, watch: 0 }
    }

    /// Applies one publish. The leader also responds.
    pub(super) fn publish(&mut self, inbound: &InboundMessage<'_>, out: &mut Effects) {
        let outcome = match &self.compiled.transform {
            Some(transform) if transform.matches(inbound.subject) => {
                let mut subject = std::mem::take(&mut self.scratch.0);
                // Seeded from replicated state, so that every replica maps the subject identically.
                let mut rng = natsfleet_core::hash::Rng::new(self.store.totals().last_seq);
                transform.apply(inbound.subject, &mut |bound| rng.below(bound), &mut subject);
                let outcome = self.process_publish(&InboundMessage { subject: &subject, ..*inbound }, out);
                self.scratch.0 = subject;
                outcome
            }
            _ => self.process_publish(inbound, out),
        };
        if !self.is_leader {
            return;
        }
        match outcome {
            Ok(outcome) => self.send_pub_ack(inbound, &outcome, out),
            Err(refusal) => self.reject_publish(inbound, &refusal, out),
        }
    }

    #[inline]
    fn send_pub_ack(&mut self, inbound: &InboundMessage<'_>, outcome: &PublishOutcome, out: &mut Effects) {
        if inbound.reply.is_empty() || self.config.no_ack || matches!(outcome, PublishOutcome::Responded) {
            return;
        }
        let counter_payload = match outcome {
            PublishOutcome::Stored(seq) if self.config.allow_msg_counter => {
                self.store.message(*seq).map(|m| m.payload.to_vec())
            }
            _ => None,
        };
        let mut builder = out.begin_message(self.address());
        builder.subject(|out| out.extend_from_slice(inbound.reply));
        builder.payload(|out| match outcome {
            PublishOutcome::Stored(seq) if counter_payload.is_some() => {
                let payload = counter_payload.unwrap_or_default();
                self.push_ack(out, *seq, &[b",", payload.get(1..).unwrap_or(b"}")].concat());
            }
            PublishOutcome::Staged | PublishOutcome::Responded => {}
            PublishOutcome::BatchCommitted(seq, count) => {
                let id = PublishHeaders::parse(inbound.headers).batch.unwrap_or_default();
                self.push_batch_ack(out, *seq, &String::from_utf8_lossy(id), *count);
            }
            PublishOutcome::FastBatchEnded(seq, count, id) => self.push_batch_ack(out, *seq, id, *count),
            PublishOutcome::Stored(seq) => self.push_ack(out, *seq, b"}"),
            PublishOutcome::Duplicate(seq) => self.push_ack(out, *seq, b",\"duplicate\": true}"),
        });
    }

    /// Sends a publisher an error response. Also used for messages that never reached the Raft log.
    pub fn reject_publish(&self, inbound: &InboundMessage<'_>, refusal: &ApiError, out: &mut Effects) {
        if inbound.reply.is_empty() || self.config.no_ack {
            return;
        }
        let ApiError { code, err_code, description } = refusal;
        let text = |text: &str| serde_json::to_string(text).unwrap_or_default();
        let (description, stream) = (text(description), text(&self.config.name));
        let error = format!(r#"{{"code":{code},"err_code":{err_code},"description":{description}}}"#);
        let body = format!(r#"{{"error":{error},"stream":{stream},"seq":0}}"#);
        out.send(self.address(), inbound.reply, b"", b"", body.as_bytes());
    }

    #[inline]
    fn push_ack(&self, out: &mut Vec<u8>, seq: u64, end: &[u8]) {
        out.extend_from_slice(&self.compiled.ack_prefix);
        out.extend_from_slice(itoa::Buffer::new().format(seq).as_bytes());
        out.extend_from_slice(end);
    }

    fn push_batch_ack(&self, out: &mut Vec<u8>, seq: u64, id: &str, count: u64) {
        let id = serde_json::to_string(id).unwrap_or_default();
        self.push_ack(out, seq, format!(",\"batch\":{id},\"count\":{count}}}").as_bytes());
    }

    fn process_publish(&mut self, inbound: &InboundMessage<'_>, out: &mut Effects) -> Result<PublishOutcome, ApiError> {
        let publish_headers = PublishHeaders::parse(inbound.headers);
        if is_fast_batch(inbound.reply) {
            return self.publish_fast_batch(inbound, &publish_headers, out);
        }
        if publish_headers.batch.is_some() {
            return self.stage_batch_message(inbound, &publish_headers, out);
        }
        match self.admit(inbound, &publish_headers, &StagedTotals::default())? {
            Admission::Duplicate(seq) => Ok(PublishOutcome::Duplicate(seq)),
            Admission::Accepted(directives) => {
                Ok(PublishOutcome::Stored(self.store_admitted(inbound, &directives, out)))
            }
        }
    }

    /// Validates a publish without changing state, as if `staged` were already stored.
    pub(super) fn admit(
        &mut self,
        inbound: &InboundMessage<'_>,
        publish_headers: &PublishHeaders<'_>,
        staged: &StagedTotals,
    ) -> Result<Admission, ApiError> {
        let size = self.store.message_size(inbound.subject.len(), inbound.headers.len(), inbound.payload.len());
        if size > RECORD_BYTES_MAX {
            return Err(ApiError::new(ErrorCode::StoreFailed, "message too large"));
        }
        if self.config.sealed {
            return Err(ErrorCode::StreamSealed.into());
        }
        if publish_headers.increment.is_some() || self.config.allow_msg_counter {
            self.check_counter(inbound, publish_headers)?;
        }
        let mut directives = StoreDirectives { ttl: Ttl::StreamDefault, rollup: None };
        if !inbound.headers.is_empty() {
            directives.ttl = self.validate_headers(inbound, publish_headers)?;
            if let Some(seq) = publish_headers.msg_id.and_then(|id| self.dedupe.find(id)) {
                return Ok(Admission::Duplicate(seq));
            }
            if publish_headers.expected_last_msg_id.is_some_and(|id| id != self.last_msg_id) {
                let last = String::from_utf8_lossy(&self.last_msg_id);
                return Err(ApiError::new(ErrorCode::WrongLastMsgId, format!("wrong last msg ID: {last}")));
            }
            directives.rollup = self.parse_rollup(publish_headers)?;
        }
        let limit = self.config.max_msg_size;
        if limit >= 0 && (inbound.headers.len() + inbound.payload.len()) as i64 > limit {
            return Err(ErrorCode::MessageTooLarge.into());
        }
        if inbound.headers.len() > HEADERS_BYTES_MAX {
            return Err(ErrorCode::HeadersTooLarge.into());
        }
        if self.config.discard == Discard::New {
            self.check_discard_new(inbound.subject, size, directives.rollup.is_some(), staged)?;
        }
        Ok(Admission::Accepted(directives))
    }

    /// Stores a message that was admitted.
    pub(super) fn store_admitted(
        &mut self,
        inbound: &InboundMessage<'_>,
        directives: &StoreDirectives,
        out: &mut Effects,
    ) -> u64 {
        let publish_headers = PublishHeaders::parse(inbound.headers);
        let seq = match publish_headers.increment {
            Some(increment) => {
                let payload = self.counter_payload(inbound.subject, increment);
                self.store_message(&InboundMessage { payload: &payload, ..*inbound }, directives.ttl, out)
            }
            None => self.store_message(inbound, directives.ttl, out),
        };
        match publish_headers.msg_id {
            Some(id) => {
                if self.config.duplicate_window > 0 {
                    self.dedupe.add(id, seq, self.time_ns);
                }
                self.last_msg_id.clear();
                self.last_msg_id.extend_from_slice(id);
            }
            None => self.last_msg_id.clear(),
        }
        match directives.rollup {
            // Clients purge a key prefix by publishing a rollup to a wildcard subject.
            Some(Rollup::Subject) if subject::has_wildcard(inbound.subject) => {
                self.purge(&String::from_utf8_lossy(inbound.subject), 0, 1, out);
            }
            Some(Rollup::Subject) => self.trim_subject(inbound.subject, 1, out),
            Some(Rollup::All) => {
                self.remove_before(seq);
            }
            None => {}
        }
        seq
    }

    /// Validates the headers that are checked before deduplication, and returns the TTL.
    fn validate_headers(
        &self,
        inbound: &InboundMessage<'_>,
        publish_headers: &PublishHeaders<'_>,
    ) -> Result<Ttl, ApiError> {
        if publish_headers.expected_stream.is_some_and(|name| name != self.config.name.as_bytes()) {
            return Err(ErrorCode::WrongExpectedStream.into());
        }
        let ttl = match publish_headers.ttl {
            Some(_) if !self.config.allow_msg_ttl => return Err(ErrorCode::TtlDisabled.into()),
            Some(value) => parse_ttl(value).ok_or_else(|| ApiError::from(ErrorCode::TtlInvalid))?,
            None => Ttl::StreamDefault,
        };
        let wrong =
            |last: u64| Err(ApiError::new(ErrorCode::WrongLastSequence, format!("wrong last sequence: {last}")));
        if let Some(expected) = publish_headers.expected_last_subject_seq {
            let last =
                self.store.last_matching(publish_headers.expected_subject.unwrap_or(inbound.subject)).unwrap_or(0);
            if last != expected {
                return wrong(last);
            }
        } else if publish_headers.expected_subject.is_some() {
            return Err(ErrorCode::ExpectedSubjectSequenceMissing.into());
        }
        let last_seq = self.store.totals().last_seq;
        if publish_headers.expected_last_seq.is_some_and(|expected| expected != last_seq) {
            return wrong(last_seq);
        }
        if publish_headers.schedules {
            return Err(ErrorCode::SchedulesDisabled.into());
        }
        if publish_headers.sourced {
            return Err(ErrorCode::SourceHeaderDenied.into());
        }
        Ok(ttl)
    }

    fn parse_rollup(&self, publish_headers: &PublishHeaders<'_>) -> Result<Option<Rollup>, ApiError> {
        let Some(value) = publish_headers.rollup else { return Ok(None) };
        if !self.config.allow_rollup_hdrs || self.config.deny_purge {
            return Err(ApiError::new(ErrorCode::RollupFailed, "rollup not permitted"));
        }
        if value.eq_ignore_ascii_case(b"sub") {
            Ok(Some(Rollup::Subject))
        } else if value.eq_ignore_ascii_case(b"all") {
            Ok(Some(Rollup::All))
        } else {
            let value = String::from_utf8_lossy(value);
            Err(ApiError::new(ErrorCode::RollupFailed, format!("rollup value invalid: \"{value}\"")))
        }
    }

    /// Rejects a publish to a full `discard: new` stream, unless it replaces an older message on its subject.
    fn check_discard_new(
        &mut self,
        subject: &[u8],
        size: u64,
        rolls_up: bool,
        staged: &StagedTotals,
    ) -> Result<(), ApiError> {
        let full = |limit: &str| Err(ApiError::new(ErrorCode::StoreFailed, format!("maximum {limit} exceeded")));
        let (config, totals) = (&self.config, self.store.totals());
        let per_subject = config.max_msgs_per_subject;
        let oldest = self.store.subject_by_name(subject).filter(|s| per_subject > 0 && s.count as i64 >= per_subject);
        let oldest = oldest.map(|subject| subject.first);
        if oldest.is_some() && config.discard_new_per_subject && !rolls_up {
            return full("messages per subject");
        }
        if config.max_msgs > 0 && (totals.messages + staged.messages) as i64 >= config.max_msgs && oldest.is_none() {
            return full("messages");
        }
        if config.max_bytes > 0 && (totals.bytes + staged.bytes + size) as i64 > config.max_bytes {
            let message = oldest.and_then(|seq| self.store.message(seq));
            let parts = message.map(|m| (m.subject.len(), m.headers.len(), m.payload.len()));
            if parts.is_none_or(|(subject, headers, payload)| self.store.message_size(subject, headers, payload) < size)
            {
                return full("bytes");
            }
        }
        Ok(())
    }

    /// Stores a validated message and enforces the stream's limits.
    pub(super) fn store_message(&mut self, inbound: &InboundMessage<'_>, requested_ttl: Ttl, out: &mut Effects) -> u64 {
        if self.lacks_interest(inbound.subject) {
            return self.store.skip_message(self.time_ns);
        }
        let marker_ttl = self.config.subject_delete_marker_ttl;
        let ttl = match requested_ttl {
            Ttl::After(ns) if marker_ttl > ns && self.config.max_msgs_per_subject != 1 => Ttl::After(marker_ttl),
            ttl => ttl,
        };
        let previous = match &self.compiled.republish {
            Some((transform, _)) if self.is_leader && transform.matches(inbound.subject) => {
                Some(self.store.subject_by_name(inbound.subject).map_or(0, |subject| subject.last))
            }
            _ => None,
        };
        let seq = match ttl {
            Ttl::After(ns) if ttl != requested_ttl => {
                let mut headers = std::mem::take(&mut self.scratch.1);
                headers.clear();
                push_without(
                    &mut headers,
                    inbound.headers,
                    |name| name == b"Nats-TTL",
                    |out| {
                        push_number(out, "Nats-TTL", (ns / SECOND_NS) as u64);
                    },
                );
                let seq = self.append(inbound.subject, &headers, inbound.payload);
                self.scratch.1 = headers;
                seq
            }
            _ => self.append(inbound.subject, inbound.headers, inbound.payload),
        };
        if let Ttl::After(ns) = ttl {
            self.ttl_deadlines.insert((self.time_ns.saturating_add(ns), seq));
        }
        if let Some(previous) = previous {
            self.republish(seq, previous, out);
        }
        self.enforce_limits(inbound.subject, out);
        seq
    }

    #[inline]
    pub(super) fn append(&mut self, subject: &[u8], headers: &[u8], payload: &[u8]) -> u64 {
        let seq = self.store.append(self.time_ns, subject, headers, payload);
        self.consumers.on_stored(subject, self.is_leader);
        seq
    }

    /// Republishes a stored message to the configured destination.
    fn republish(&mut self, seq: u64, previous: u64, out: &mut Effects) {
        let Some((transform, headers_only)) = &self.compiled.republish else { return };
        let Some(Message { subject, headers, payload, time_ns, .. }) = self.store.message(seq) else { return };
        let mut to = std::mem::take(&mut self.scratch.1);
        transform.apply(subject, &mut |bound| self.rng.below(bound), &mut to);
        let mut builder = out.begin_message(Address { account: self.setup.account, watch: 0 });
        builder.subject(|out| out.extend_from_slice(&to));
        builder.headers(|out| {
            push_with(out, headers, |out| {
                push_origin(out, &self.config.name, &Message { seq, time_ns, subject, headers, payload });
                push_number(out, "Nats-Last-Sequence", previous);
                if *headers_only {
                    push_number(out, "Nats-Msg-Size", payload.len() as u64);
                }
            });
        });
        if !headers_only {
            builder.payload(|out| out.extend_from_slice(payload));
        }
        drop(builder);
        self.scratch.1 = to;
    }
}

/// Writes the headers with a message's stream, subject, sequence and timestamp.
pub(super) fn push_origin(out: &mut Vec<u8>, stream: &str, message: &Message<'_>) {
    push_line(out, "Nats-Stream", stream.as_bytes());
    push_line(out, "Nats-Subject", message.subject);
    push_number(out, "Nats-Sequence", message.seq);
    out.extend_from_slice(b"Nats-Time-Stamp: ");
    push_time(out, message.time_ns);
    out.extend_from_slice(b"\r\n");
}
