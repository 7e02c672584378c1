//! Ordinary publishes, which ask for nothing but to be stored, perhaps under a message ID.
//!
//! Most runs consist of them. The stream's settings are examined once for the run, and each message only for what can
//! differ between messages. This module never rejects one: whatever it does not store goes through [`super::admission`].

use natsfleet_core::imports::imported_batch_reply;
use natsfleet_core::subjects::reserved::mqtt_original;

use super::admission::{HEADERS_BYTES_MAX, RECORD_BYTES_MAX};
use super::fast_batch::is_fast_batch;
use super::validation::{check_message_size, check_totals, StagedTotals};
use super::Ingest;
use crate::api::{Discard, StreamContext};
use crate::encoding::headers::{fields, Ttl};
use crate::entry::InboundMessage;
use crate::retention::Contents;
use crate::store::BlockStorage;

/// What an ordinary publish asks for.
struct Request<'a> {
    msg_id: Option<&'a [u8]>,
}

impl<'a> Request<'a> {
    /// Returns `None` if the publish may ask for more.
    #[inline]
    fn of(message: &InboundMessage<'a>) -> Option<Self> {
        if is_fast_batch(message.reply) || mqtt_original(message.subject).is_some() {
            return None;
        }
        if message.headers.is_empty() {
            return Some(Self { msg_id: None });
        }
        Self::of_headers(message)
    }

    fn of_headers(message: &InboundMessage<'a>) -> Option<Self> {
        let has_status = !message.headers.starts_with(b"NATS/1.0\r");
        if has_status || imported_batch_reply(message.reply, message.headers).is_some() {
            return None;
        }
        let mut msg_id = None;
        for (name, value) in fields(message.headers) {
            if name == b"Nats-Msg-Id" && msg_id.is_none() && !value.is_empty() {
                msg_id = Some(value);
            } else if name.starts_with(b"Nats-") {
                return None;
            }
        }
        Some(Self { msg_id })
    }
}

/// Returns whether a message is within all limits, without credit for one that it may replace.
#[inline]
fn fits(message: &InboundMessage<'_>, contents: &Contents<impl BlockStorage>, ctx: &StreamContext<'_>) -> bool {
    let size = contents.size_of(message);
    if size > RECORD_BYTES_MAX || message.headers.len() > HEADERS_BYTES_MAX {
        return false;
    }
    if check_message_size(message, ctx).is_err() {
        return false;
    }
    ctx.config.discard != Discard::New
        || check_totals(contents.store(), ctx.config, message.subject, size, false, StagedTotals::none()).is_ok()
}

/// Stores a publish if it is ordinary, fits and is no duplicate, and returns its sequence. Otherwise nothing changes.
#[inline]
pub(super) fn try_store(
    message: &InboundMessage<'_>,
    ingest: &mut Ingest,
    contents: &mut Contents<impl BlockStorage>,
    ctx: &mut StreamContext<'_>,
) -> Option<u64> {
    let Request { msg_id } = Request::of(message)?;
    if !fits(message, contents, ctx) || msg_id.is_some_and(|id| ingest.dedupe.find(id).is_some()) {
        return None;
    }
    let seq = ingest.store_message(message, Ttl::StreamDefault, contents, ctx);
    ingest.remember_id(msg_id, seq, message, contents, ctx);
    Some(seq)
}
