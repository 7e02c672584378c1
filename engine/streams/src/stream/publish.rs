//! What becomes of a published message: refused, known already, or stored; and what its publisher is told.

use crate::error_codes::ErrorCode;
use natsfleet_core::subject;

use super::config::Discard;
use super::effects::{Address, Effects};
use super::flows::is_part;
use super::headers::{life, push_line, push_number, push_with, push_without, Life, Wishes};
use super::{Refusal, Stream};
use crate::entry::Heard;
use crate::store::{Blocks, Message};
use crate::times::push_time;

/// The largest record.
const RECORD_BYTES_MAX: u64 = 32 << 20;
const HEADERS_BYTES_MAX: usize = 65_535;
const SECOND_NS: i64 = 1_000_000_000;

/// What became of a message that was not refused.
pub(super) enum Taken {
    /// Stored, or counted when nobody wanted it.
    Stored(u64),
    /// It had been published before.
    Duplicate(u64),
    /// It waits for the rest of its batch.
    Waiting,
    /// It ended a batch: the last sequence, and how many messages were stored.
    Committed(u64, u64),
    /// It ended a fast batch: the same, and the batch.
    Flowed(u64, u64, String),
    /// Its publisher has been told what there is to tell.
    Answered,
}

/// What was found out about a message that may be stored.
#[derive(Debug, Clone, Copy)]
pub(super) struct Terms {
    life: Life,
    pub(super) rollup: Option<Rollup>,
}

/// Whether a message may be stored.
pub(super) enum Admission {
    /// It may.
    Taken(Terms),
    /// It is stored already, under this sequence.
    Duplicate(u64),
}

/// What will be stored before a message, at the same moment.
#[derive(Debug, Default)]
pub(super) struct Earlier {
    pub(super) messages: u64,
    pub(super) bytes: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Rollup {
    Subject,
    All,
}

impl<B: Blocks> Stream<B> {
    pub(super) fn address(&self) -> Address {
        Address { account: self.setup.account, watch: 0 }
    }

    /// Takes one message, and answers if this is the leader.
    pub(super) fn publish(&mut self, heard: &Heard<'_>, out: &mut Effects) {
        let taken = match &self.rules.transform {
            Some(transform) if transform.matches(heard.subject) => {
                let mut subject = std::mem::take(&mut self.scratch.0);
                // The same choice on every replica.
                let mut rng = natsfleet_core::hash::Rng::new(self.store.totals().last_seq);
                transform.apply(heard.subject, &mut |bound| rng.below(bound), &mut subject);
                let taken = self.take(&Heard { subject: &subject, ..*heard }, out);
                self.scratch.0 = subject;
                taken
            }
            _ => self.take(heard, out),
        };
        if !self.leads {
            return;
        }
        match taken {
            Ok(taken) => self.confirm(heard, &taken, out),
            Err(refusal) => self.refuse(heard, &refusal, out),
        }
    }

    #[inline]
    fn confirm(&mut self, heard: &Heard<'_>, taken: &Taken, out: &mut Effects) {
        if heard.reply.is_empty() || self.config.no_ack || matches!(taken, Taken::Answered) {
            return;
        }
        let counted = match taken {
            Taken::Stored(seq) if self.config.allow_msg_counter => self.store.message(*seq).map(|m| m.payload.to_vec()),
            _ => None,
        };
        let mut sending = out.sending(self.address());
        sending.subject(|out| out.extend_from_slice(heard.reply));
        sending.payload(|out| match taken {
            Taken::Stored(seq) if counted.is_some() => {
                let payload = counted.unwrap_or_default();
                self.push_ack(out, *seq, &[b",", payload.get(1..).unwrap_or(b"}")].concat());
            }
            Taken::Waiting | Taken::Answered => {}
            Taken::Committed(seq, count) => {
                let id = Wishes::of(heard.headers).batch.unwrap_or_default();
                self.push_batch_ack(out, *seq, &String::from_utf8_lossy(id), *count);
            }
            Taken::Flowed(seq, count, id) => self.push_batch_ack(out, *seq, id, *count),
            Taken::Stored(seq) => self.push_ack(out, *seq, b"}"),
            Taken::Duplicate(seq) => self.push_ack(out, *seq, b",\"duplicate\": true}"),
        });
    }

    /// Tells a publisher that its message was not taken: also one that never came into the log.
    pub fn refuse(&self, heard: &Heard<'_>, refusal: &Refusal, out: &mut Effects) {
        if heard.reply.is_empty() || self.config.no_ack {
            return;
        }
        let Refusal { code, err_code, description } = refusal;
        let text = |text: &str| serde_json::to_string(text).unwrap_or_default();
        let (description, stream) = (text(description), text(&self.config.name));
        let error = format!(r#"{{"code":{code},"err_code":{err_code},"description":{description}}}"#);
        let body = format!(r#"{{"error":{error},"stream":{stream},"seq":0}}"#);
        out.send(self.address(), heard.reply, b"", b"", body.as_bytes());
    }

    #[inline]
    fn push_ack(&self, out: &mut Vec<u8>, seq: u64, end: &[u8]) {
        out.extend_from_slice(&self.rules.ack_front);
        out.extend_from_slice(itoa::Buffer::new().format(seq).as_bytes());
        out.extend_from_slice(end);
    }

    fn push_batch_ack(&self, out: &mut Vec<u8>, seq: u64, id: &str, count: u64) {
        let id = serde_json::to_string(id).unwrap_or_default();
        self.push_ack(out, seq, format!(",\"batch\":{id},\"count\":{count}}}").as_bytes());
    }

    fn take(&mut self, heard: &Heard<'_>, out: &mut Effects) -> Result<Taken, Refusal> {
        let wishes = Wishes::of(heard.headers);
        if is_part(heard.reply) {
            return self.take_into_flow(heard, &wishes, out);
        }
        if wishes.batch.is_some() {
            return self.take_into_batch(heard, &wishes, out);
        }
        match self.admit(heard, &wishes, &Earlier::default())? {
            Admission::Duplicate(seq) => Ok(Taken::Duplicate(seq)),
            Admission::Taken(terms) => Ok(Taken::Stored(self.store_as(heard, &terms, out))),
        }
    }

    /// May this message be stored, after `earlier` ones that will be with it? Changes nothing.
    pub(super) fn admit(
        &mut self,
        heard: &Heard<'_>,
        wishes: &Wishes<'_>,
        earlier: &Earlier,
    ) -> Result<Admission, Refusal> {
        let size = self.store.bytes_of(heard.subject.len(), heard.headers.len(), heard.payload.len());
        if size > RECORD_BYTES_MAX {
            return Err(Refusal::new(ErrorCode::StoreFailed, "message too large"));
        }
        if self.config.sealed {
            return Err(ErrorCode::StreamSealed.into());
        }
        if wishes.increment.is_some() || self.config.allow_msg_counter {
            self.check_counter(heard, wishes)?;
        }
        let mut terms = Terms { life: Life::Usual, rollup: None };
        if !heard.headers.is_empty() {
            terms.life = self.check_wishes(heard, wishes)?;
            if let Some(seq) = wishes.msg_id.and_then(|id| self.dedupe.find(id)) {
                return Ok(Admission::Duplicate(seq));
            }
            if wishes.expected_last_msg_id.is_some_and(|id| id != self.last_msg_id) {
                let last = String::from_utf8_lossy(&self.last_msg_id);
                return Err(Refusal::new(ErrorCode::WrongLastMsgId, format!("wrong last msg ID: {last}")));
            }
            terms.rollup = self.rollup(wishes)?;
        }
        let most = self.config.max_msg_size;
        if most >= 0 && (heard.headers.len() + heard.payload.len()) as i64 > most {
            return Err(ErrorCode::MessageTooLarge.into());
        }
        if heard.headers.len() > HEADERS_BYTES_MAX {
            return Err(ErrorCode::HeadersTooLarge.into());
        }
        if self.config.discard == Discard::New {
            self.check_room(heard.subject, size, terms.rollup.is_some(), earlier)?;
        }
        Ok(Admission::Taken(terms))
    }

    /// Stores a message that was admitted.
    pub(super) fn store_as(&mut self, heard: &Heard<'_>, terms: &Terms, out: &mut Effects) -> u64 {
        let wishes = Wishes::of(heard.headers);
        let seq = match wishes.increment {
            Some(increment) => {
                let payload = self.counted(heard.subject, increment);
                self.keep(&Heard { payload: &payload, ..*heard }, terms.life, out)
            }
            None => self.keep(heard, terms.life, out),
        };
        match wishes.msg_id {
            Some(id) => {
                if self.config.duplicate_window > 0 {
                    self.dedupe.add(id, seq, self.time_ns);
                }
                self.last_msg_id.clear();
                self.last_msg_id.extend_from_slice(id);
            }
            None => self.last_msg_id.clear(),
        }
        match terms.rollup {
            // Clients purge all keys below one with a message on a subject that has a wildcard.
            Some(Rollup::Subject) if subject::has_wildcard(heard.subject) => {
                self.purge(&String::from_utf8_lossy(heard.subject), 0, 1, out);
            }
            Some(Rollup::Subject) => self.keep_newest_of(heard.subject, 1, out),
            Some(Rollup::All) => {
                self.remove_before(seq);
            }
            None => {}
        }
        seq
    }

    /// Everything that headers ask for before duplicates are looked at; gives how long the message may live.
    fn check_wishes(&self, heard: &Heard<'_>, wishes: &Wishes<'_>) -> Result<Life, Refusal> {
        if wishes.expected_stream.is_some_and(|name| name != self.config.name.as_bytes()) {
            return Err(ErrorCode::WrongExpectedStream.into());
        }
        let life = match wishes.ttl {
            Some(_) if !self.config.allow_msg_ttl => return Err(ErrorCode::TtlDisabled.into()),
            Some(ttl) => life(ttl).ok_or_else(|| Refusal::from(ErrorCode::TtlInvalid))?,
            None => Life::Usual,
        };
        let wrong = |last: u64| Err(Refusal::new(ErrorCode::WrongLastSequence, format!("wrong last sequence: {last}")));
        if let Some(expected) = wishes.expected_last_subject_seq {
            let last = self.store.last_matching(wishes.expected_subject.unwrap_or(heard.subject)).unwrap_or(0);
            if last != expected {
                return wrong(last);
            }
        } else if wishes.expected_subject.is_some() {
            return Err(ErrorCode::ExpectedSubjectSequenceMissing.into());
        }
        let last_seq = self.store.totals().last_seq;
        if wishes.expected_last_seq.is_some_and(|expected| expected != last_seq) {
            return wrong(last_seq);
        }
        if wishes.schedules {
            return Err(ErrorCode::SchedulesDisabled.into());
        }
        if wishes.sourced {
            return Err(ErrorCode::SourceHeaderDenied.into());
        }
        Ok(life)
    }

    fn rollup(&self, wishes: &Wishes<'_>) -> Result<Option<Rollup>, Refusal> {
        let Some(value) = wishes.rollup else { return Ok(None) };
        if !self.config.allow_rollup_hdrs || self.config.deny_purge {
            return Err(Refusal::new(ErrorCode::RollupFailed, "rollup not permitted"));
        }
        if value.eq_ignore_ascii_case(b"sub") {
            Ok(Some(Rollup::Subject))
        } else if value.eq_ignore_ascii_case(b"all") {
            Ok(Some(Rollup::All))
        } else {
            let value = String::from_utf8_lossy(value);
            Err(Refusal::new(ErrorCode::RollupFailed, format!("rollup value invalid: \"{value}\"")))
        }
    }

    /// With `discard: new` a full stream refuses, unless the message takes the place of an older one of its subject.
    fn check_room(&mut self, subject: &[u8], size: u64, rolls_up: bool, earlier: &Earlier) -> Result<(), Refusal> {
        let full = |what: &str| Err(Refusal::new(ErrorCode::StoreFailed, format!("maximum {what} exceeded")));
        let (config, totals) = (&self.config, self.store.totals());
        let per_subject = config.max_msgs_per_subject;
        let oldest = self.store.subject_named(subject).filter(|s| per_subject > 0 && s.count as i64 >= per_subject);
        let oldest = oldest.map(|subject| subject.first);
        if oldest.is_some() && config.discard_new_per_subject && !rolls_up {
            return full("messages per subject");
        }
        if config.max_msgs > 0 && (totals.messages + earlier.messages) as i64 >= config.max_msgs && oldest.is_none() {
            return full("messages");
        }
        if config.max_bytes > 0 && (totals.bytes + earlier.bytes + size) as i64 > config.max_bytes {
            let message = oldest.and_then(|seq| self.store.message(seq));
            let parts = message.map(|m| (m.subject.len(), m.headers.len(), m.payload.len()));
            if parts.is_none_or(|(subject, headers, payload)| self.store.bytes_of(subject, headers, payload) < size) {
                return full("bytes");
            }
        }
        Ok(())
    }

    /// Stores a message that may be stored, and removes what has to give way.
    pub(super) fn keep(&mut self, heard: &Heard<'_>, wanted: Life, out: &mut Effects) -> u64 {
        if self.is_unwanted(heard.subject) {
            return self.store.pass_over(self.time_ns);
        }
        let marker_ttl = self.config.subject_delete_marker_ttl;
        let life = match wanted {
            Life::For(ns) if marker_ttl > ns && self.config.max_msgs_per_subject != 1 => Life::For(marker_ttl),
            life => life,
        };
        let previous = match &self.rules.republish {
            Some((transform, _)) if self.leads && transform.matches(heard.subject) => {
                Some(self.store.subject_named(heard.subject).map_or(0, |subject| subject.last))
            }
            _ => None,
        };
        let seq = match life {
            Life::For(ns) if life != wanted => {
                let mut headers = std::mem::take(&mut self.scratch.1);
                headers.clear();
                push_without(
                    &mut headers,
                    heard.headers,
                    |name| name == b"Nats-TTL",
                    |out| {
                        push_number(out, "Nats-TTL", (ns / SECOND_NS) as u64);
                    },
                );
                let seq = self.append(heard.subject, &headers, heard.payload);
                self.scratch.1 = headers;
                seq
            }
            _ => self.append(heard.subject, heard.headers, heard.payload),
        };
        if let Life::For(ns) = life {
            self.ends.insert((self.time_ns.saturating_add(ns), seq));
        }
        if let Some(previous) = previous {
            self.republish(seq, previous, out);
        }
        self.enforce_limits(heard.subject, out);
        seq
    }

    #[inline]
    pub(super) fn append(&mut self, subject: &[u8], headers: &[u8], payload: &[u8]) -> u64 {
        let seq = self.store.append(self.time_ns, subject, headers, payload);
        self.consumers.stored(subject, self.leads);
        seq
    }

    /// Publishes a stored message once more, where the configuration says.
    fn republish(&mut self, seq: u64, previous: u64, out: &mut Effects) {
        let Some((transform, headers_only)) = &self.rules.republish else { return };
        let Some(Message { subject, headers, payload, time_ns, .. }) = self.store.message(seq) else { return };
        let mut to = std::mem::take(&mut self.scratch.1);
        transform.apply(subject, &mut |bound| self.rng.below(bound), &mut to);
        let mut sending = out.sending(Address { account: self.setup.account, watch: 0 });
        sending.subject(|out| out.extend_from_slice(&to));
        sending.headers(|out| {
            push_with(out, headers, |out| {
                push_origin(out, &self.config.name, &Message { seq, time_ns, subject, headers, payload });
                push_number(out, "Nats-Last-Sequence", previous);
                if *headers_only {
                    push_number(out, "Nats-Msg-Size", payload.len() as u64);
                }
            });
        });
        if !headers_only {
            sending.payload(|out| out.extend_from_slice(payload));
        }
        drop(sending);
        self.scratch.1 = to;
    }
}

/// Header lines that say where a message comes from.
pub(super) fn push_origin(out: &mut Vec<u8>, stream: &str, message: &Message<'_>) {
    push_line(out, "Nats-Stream", stream.as_bytes());
    push_line(out, "Nats-Subject", message.subject);
    push_number(out, "Nats-Sequence", message.seq);
    out.extend_from_slice(b"Nats-Time-Stamp: ");
    push_time(out, message.time_ns);
    out.extend_from_slice(b"\r\n");
}
