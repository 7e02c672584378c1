//! Reads the retained messages of new subscriptions from their stream, a page at a time.

use std::collections::VecDeque;

use crate::mqtt::headers::parse_number;
use crate::mqtt::session::host::{Host, Parts, Token};
use crate::mqtt::session::store::{Attempt, Failure, RETAINED_STREAM};
use crate::protocol::header_fields;
use crate::subjects::reserved::MQTT_RETAINED_PREFIX;

const PAGE_MESSAGES: usize = 1024;
const PAGE_BYTES: usize = 512 << 10;

/// A retained message for one subscription.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Retained {
    /// The subscription's number.
    pub number: u32,
    pub seq: u64,
    /// The packet identifier with which an earlier connection sent the message.
    pub resent_id: Option<u16>,
}

/// The read for one subject of a subscription, or for one message that is sent again.
#[derive(Debug)]
struct Read {
    number: u32,
    subject: Box<[u8]>,
    /// The last sequence read.
    seq: u64,
    /// How many of the messages that matched at the start are left. Later ones also arrive live.
    left: Option<u64>,
    resent: Option<Retained>,
}

/// The current page request.
#[derive(Debug, Clone, Copy)]
struct Page {
    attempt: Attempt,
    /// The last sequence in this page, which the next message refers to.
    last_seq: u64,
}

#[derive(Debug, Default)]
pub(super) struct RetainedReads {
    reads: VecDeque<Read>,
    page: Option<Page>,
    page_number: u64,
}

impl RetainedReads {
    pub fn is_empty(&self) -> bool {
        self.reads.is_empty()
    }

    pub fn push(&mut self, number: u32, subject: &[u8]) {
        self.reads.push_back(Read { number, subject: subject.into(), seq: 0, left: None, resent: None });
    }

    /// Reads a message that was in flight. It is not found if the topic has a newer one by now.
    pub fn push_resent(&mut self, message: Retained) {
        let (subject, seq) = (b">"[..].into(), message.seq.saturating_sub(1));
        self.reads.push_back(Read { number: message.number, subject, seq, left: Some(0), resent: Some(message) });
    }

    /// Repeats the current page request, or starts the next one if `has_room`.
    pub fn advance(&mut self, host: &mut impl Host, has_room: bool) -> Result<(), Failure> {
        let Some(read) = self.reads.front().filter(|_| has_room || self.page.is_some()) else { return Ok(()) };
        let page = self.page.get_or_insert_with(|| Page { attempt: Attempt::new(host), last_seq: 0 });
        if page.attempt.is_due(host, "reading retained messages")? {
            let filter = String::from_utf8_lossy(&[MQTT_RETAINED_PREFIX, &read.subject].concat()).into_owned();
            let batch = if read.resent.is_some() { 1 } else { PAGE_MESSAGES };
            let request = serde_json::json!({
                "seq": read.seq.saturating_add(1), "next_by_subj": filter, "batch": batch, "max_bytes": PAGE_BYTES,
            });
            let (subject, payload) =
                (format!("{}DIRECT.GET.{RETAINED_STREAM}", host.store().api_prefix), request.to_string());
            (self.page_number, page.last_seq) = (self.page_number + 1, 0);
            let message = Parts { subject: subject.as_bytes(), headers: &[], payload: payload.as_bytes() };
            let has_receiver = host.request(message, Some(Token::Page(self.page_number)));
            page.attempt.sent(host, has_receiver);
        }
        Ok(())
    }

    /// Handles one response. Returns the message and its subject if it is the next one. A response that follows a
    /// lost one is ignored, so that the page is requested again.
    pub fn on_response<'a>(
        &mut self,
        page_number: u64,
        headers: &'a [u8],
    ) -> Result<Option<(Retained, &'a [u8])>, Failure> {
        let current = self.reads.front_mut().zip(self.page.as_mut()).filter(|_| page_number == self.page_number);
        let Some((read, page)) = current else { return Ok(None) };
        let find =
            |header: &[u8]| header_fields(headers).filter(|(name, _)| *name == header).last().map(|(_, value)| value);
        let number = |header| find(header).and_then(parse_number::<u64>);
        let status = headers.get(b"NATS/1.0".len()..).and_then(|rest| rest.split(|&byte| byte == b'\r').next());
        let is_next = number(b"Nats-Last-Sequence").unwrap_or(0) == page.last_seq;
        let pending = number(b"Nats-Num-Pending").unwrap_or(0);
        match status.unwrap_or(&[]).trim_ascii() {
            [] if is_next => {
                let Some((seq, subject)) = number(b"Nats-Sequence").zip(find(b"Nats-Subject")) else { return Ok(None) };
                (page.last_seq, read.seq) = (seq, seq);
                read.left = Some(read.left.map_or(pending, |left| left.saturating_sub(1)));
                let message = read.resent.unwrap_or(Retained { number: read.number, seq, resent_id: None });
                return Ok(Some(message)
                    .filter(|_| message.seq == seq)
                    .zip(subject.strip_prefix(MQTT_RETAINED_PREFIX)));
            }
            [b'2', b'0', b'4', ..] if is_next && pending > 0 && read.left != Some(0) => self.page = None,
            [b'2', b'0', b'4', ..] | [b'4', b'0', b'4', ..] if is_next => {
                self.page = None;
                self.reads.pop_front();
            }
            [] | [b'2' | b'5', ..] | [b'4', b'0', b'4', ..] => {}
            status => {
                return Err(Failure(format!("cannot read retained messages: {}", String::from_utf8_lossy(status))));
            }
        }
        Ok(None)
    }
}
