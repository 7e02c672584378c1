//! A dead letter in the outbox, and the headers with which the target stores it.

use natsfleet_core::protocol::line_text;

use super::wire::{read_text, Batch};
use crate::api::LetterBackup;
use crate::backup::is_deliverable;
use crate::consumer::GiveUpRecord;
use crate::encoding::binary::{Reader, Writer};
use crate::encoding::headers::{fields, find_number, push_line, push_number};
use crate::encoding::times::format_time;
use crate::entry::InboundMessage;
use crate::store::{BlockStorage, Message, Store};

const HEADER_PREFIX: &[u8] = b"Natsfleet-Dead-Letter-";
const HOPS: &str = "Natsfleet-Dead-Letter-Hops";
/// A message that has been a dead letter this many times is not forwarded again.
const HOPS_MAX: u64 = 8;

/// Why a letter cannot be added to a batch.
pub(super) enum Unsendable {
    Looped,
    Unreadable(String),
}

#[derive(Debug)]
struct Content {
    headers: Vec<u8>,
    payload: Vec<u8>,
}

/// A message that a consumer gave up.
#[derive(Debug)]
pub(super) struct Letter {
    pub(super) id: u64,
    pub(super) seq: u64,
    pub(super) consumer: String,
    pub(super) deliveries: u32,
    reason: String,
    detail: String,
    subject: Vec<u8>,
    /// The message's timestamp; 0 if it is lost.
    time_ns: i64,
    /// Outlives the message if a limit or a purge removes it. A replica of an earlier release that failed to read the
    /// message has no copy, so replicated decisions must not depend on it.
    copy: Option<Content>,
}

/// Replaces control characters, so that the text cannot end a header line.
fn header_value(text: &[u8]) -> String {
    String::from_utf8_lossy(text).replace(char::is_control, " ")
}

impl Letter {
    pub(super) fn new(
        id: u64,
        consumer: String,
        record: &GiveUpRecord<'_>,
        may_copy: bool,
        store: &mut Store<impl BlockStorage>,
    ) -> Self {
        let GiveUpRecord { seq, deliveries, .. } = *record;
        let subject = store.subject_of(seq).and_then(|subject| store.subject(subject));
        let subject = subject.map(|subject| subject.name().to_vec()).unwrap_or_default();
        // Without a copy, the letter holds the message in the stream. No entry may read a message from the tier.
        let may_copy = may_copy && seq > store.uploaded_seq();
        let message = store.pinned(seq);
        let time_ns = message.as_ref().map_or(0, |message| message.time_ns);
        let copy = message
            .filter(|_| may_copy)
            .map(|message| Content { headers: message.headers.to_vec(), payload: message.payload.to_vec() });
        let (reason, detail) = (header_value(record.reason), header_value(record.detail));
        Self { id, seq, consumer, deliveries, reason, detail, subject, time_ns, copy }
    }

    pub(super) fn to_backup(&self, target: &str) -> LetterBackup {
        LetterBackup {
            id: self.id,
            target: target.into(),
            seq: self.seq,
            consumer: self.consumer.clone(),
            deliveries: self.deliveries,
            reason: self.reason.clone(),
            detail: self.detail.clone(),
            subject: self.subject.clone(),
            time_ns: self.time_ns,
            has_copy: self.copy.is_some(),
            headers: self.copy.as_ref().map(|copy| copy.headers.clone()).unwrap_or_default(),
            payload: self.copy.as_ref().map(|copy| copy.payload.clone()).unwrap_or_default(),
        }
    }

    /// Returns `None` if no stream could have had the letter's message.
    pub(super) fn from_backup(saved: LetterBackup) -> Option<Self> {
        let LetterBackup { id, seq, consumer, deliveries, subject, time_ns, has_copy, headers, payload, .. } = saved;
        if !is_deliverable(&Message { seq, time_ns, subject: &subject, headers: &headers, payload: &payload }) {
            return None;
        }
        let (reason, detail) = (header_value(saved.reason.as_bytes()), header_value(saved.detail.as_bytes()));
        let copy = has_copy.then_some(Content { headers, payload });
        Some(Self { id, seq, consumer, deliveries, reason, detail, subject, time_ns, copy })
    }

    /// Estimates the memory that the letter takes besides its copy.
    pub(super) fn own_bytes(&self) -> usize {
        size_of::<Self>() + self.consumer.len() + self.reason.len() + self.detail.len() + self.subject.len()
    }

    pub(super) fn copied_bytes(&self) -> usize {
        self.copy.as_ref().map_or(0, |copy| copy.headers.len() + copy.payload.len())
    }

    pub(super) fn drop_copy(&mut self) {
        self.copy = None;
    }

    /// Returns whether the message is neither in the stream nor in the outbox.
    pub(super) fn lacks_content(&self, store: &Store<impl BlockStorage>) -> bool {
        self.copy.is_none() && !store.contains(self.seq)
    }

    /// Returns whether `push_to` would not wait for the disk. Otherwise the message is being loaded.
    pub(super) fn is_loaded(&self, store: &mut Store<impl BlockStorage>) -> bool {
        self.copy.is_some() || store.await_message_aside(self.seq).is_ok()
    }

    /// Appends the letter to a batch, as the target will store it.
    pub(super) fn push_to(
        &self,
        batch: &mut Vec<u8>,
        origin: &str,
        store: &mut Store<impl BlockStorage>,
    ) -> Result<(), Unsendable> {
        if let Some(copy) = &self.copy {
            return self.encode(batch, origin, self.time_ns, &copy.headers, Some(&copy.payload));
        }
        match store.message(self.seq).map_err(|unreadable| Unsendable::Unreadable(unreadable.to_string()))? {
            Some(message) => self.encode(batch, origin, message.time_ns, message.headers, Some(message.payload)),
            None => self.encode(batch, origin, self.time_ns, b"", None),
        }
    }

    fn encode(
        &self,
        batch: &mut Vec<u8>,
        origin: &str,
        time_ns: i64,
        original: &[u8],
        payload: Option<&[u8]>,
    ) -> Result<(), Unsendable> {
        let hops = find_number(original, HOPS).unwrap_or(0);
        if hops >= HOPS_MAX {
            return Err(Unsendable::Looped);
        }
        let headers = &mut b"NATS/1.0\r\n".to_vec();
        push_original(headers, original);
        push_line(headers, "Natsfleet-Dead-Letter-Stream", origin.as_bytes());
        push_line(headers, "Natsfleet-Dead-Letter-Consumer", header_value(self.consumer.as_bytes()).as_bytes());
        push_line(headers, "Natsfleet-Dead-Letter-Subject", header_value(&self.subject).as_bytes());
        push_number(headers, "Natsfleet-Dead-Letter-Sequence", self.seq);
        if time_ns != 0 {
            push_line(headers, "Natsfleet-Dead-Letter-Time", format_time(time_ns).as_bytes());
        }
        push_number(headers, "Natsfleet-Dead-Letter-Deliveries", self.deliveries.into());
        push_line(headers, "Natsfleet-Dead-Letter-Reason", self.reason.as_bytes());
        if !self.detail.is_empty() {
            push_line(headers, "Natsfleet-Dead-Letter-Detail", self.detail.as_bytes());
        }
        if payload.is_none() {
            push_line(headers, "Natsfleet-Dead-Letter-Content", b"removed");
        }
        push_number(headers, HOPS, hops + 1);
        headers.extend_from_slice(b"\r\n");
        let (subject, payload) = (&self.subject, payload.unwrap_or_default());
        Batch::push(batch, self.id, &InboundMessage { subject, headers, payload, ..InboundMessage::default() });
        Ok(())
    }

    pub(super) fn save(&self, out: &mut Writer<'_>) {
        out.u64(self.id);
        out.u64(self.seq);
        out.string(self.consumer.as_bytes());
        out.u32(self.deliveries);
        out.string(self.reason.as_bytes());
        out.string(self.detail.as_bytes());
        out.string(&self.subject);
        out.u64(self.time_ns as u64);
        out.u8(self.copy.is_some().into());
        if let Some(copy) = &self.copy {
            out.string(&copy.headers);
            out.string(&copy.payload);
        }
    }

    pub(super) fn restore(rest: &mut Reader<'_>) -> Option<Self> {
        Some(Self {
            id: rest.u64()?,
            seq: rest.u64()?,
            consumer: read_text(rest)?.into(),
            deliveries: rest.u32()?,
            reason: read_text(rest)?.into(),
            detail: read_text(rest)?.into(),
            subject: rest.string()?.into(),
            time_ns: rest.i64()?,
            copy: match rest.u8()? {
                0 => None,
                _ => Some(Content { headers: rest.string()?.into(), payload: rest.string()?.into() }),
            },
        })
    }
}

/// Copies a message's headers. `Nats-*` headers are renamed, so that they act neither on the target nor on a stream
/// that sources it. Dead letter headers are dropped, so that a publisher cannot forge them.
fn push_original(out: &mut Vec<u8>, original: &[u8]) {
    for (name, value) in fields(original) {
        let start = name.trim_ascii_start().get(..HEADER_PREFIX.len());
        if start.is_some_and(|start| start.eq_ignore_ascii_case(HEADER_PREFIX)) {
            continue;
        }
        let (prefix, name) = name.strip_prefix(b"Nats-").map_or(("", name), |rest| ("Natsfleet-Original-", rest));
        line_text::push_line(out, &[prefix.as_bytes(), name, b": ", value]);
    }
}
