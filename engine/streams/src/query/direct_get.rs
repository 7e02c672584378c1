//! Direct get: any replica returns stored messages without a JSON envelope.

use super::message_get::find_message;
use super::{with_read_check, GetRequest};
use crate::api::StreamContext;
use crate::encoding::headers::{push_line, push_number, push_with};
use crate::encoding::times::{parse_time, push_time};
use crate::entry::InboundMessage;
use crate::store::{BlockStorage, Filter, Message, Store};

/// Maximum subjects in a `multi_last` result.
const SUBJECTS_MAX: usize = 1024;
/// Default `max_bytes` of a batch response.
const BYTES_MAX: u64 = 64 << 20;

/// Progress through a batch response.
struct BatchPosition {
    pending: u64,
    last_seq: u64,
}

/// Responds to a direct get request with messages or a status.
pub(crate) fn direct_get(
    inbound: &InboundMessage<'_>,
    store: &mut Store<impl BlockStorage>,
    ctx: &mut StreamContext<'_>,
) {
    let reply = inbound.reply;
    if reply.is_empty() {
        return;
    }
    let result = with_read_check(store, |store| Responder { store, ctx, reply }.serve(inbound));
    if let Err(status) = result.unwrap_or(Err("500 Storage Unavailable")) {
        send_status(ctx, reply, status, None);
    }
}

/// Serves one request.
struct Responder<'a, 'c, B: BlockStorage> {
    store: &'a mut Store<B>,
    ctx: &'a mut StreamContext<'c>,
    reply: &'a [u8],
}

impl<B: BlockStorage> Responder<'_, '_, B> {
    fn serve(&mut self, inbound: &InboundMessage<'_>) -> Result<(), &'static str> {
        let subject = requested_subject(inbound.subject);
        let body = inbound.payload.trim_ascii();
        if body.is_empty() && subject.is_empty() {
            return Err("408 Empty Request");
        }
        let request = match body {
            b"" => GetRequest::default(),
            body => serde_json::from_slice(body).map_err(|_| "408 Malformed Request")?,
        };
        let selectors = validate_selectors(&request)?;
        if !subject.is_empty() {
            if selectors > 0 || request.batch > 0 || !request.multi_last.is_empty() {
                return Err("408 Bad Request");
            }
            let seq = self.store.last_matching(subject);
            return self.send_found(seq, &request);
        }
        if !request.multi_last.is_empty() {
            return self.send_multi_last(&request);
        }
        if selectors == 0 {
            return Err(if request.batch > 0 { "408 Bad Request" } else { "408 Empty Request" });
        }
        if request.batch > 0 {
            return self.send_batch(&request);
        }
        let seq = find_message(self.store, &request);
        self.send_found(seq, &request)
    }

    fn send_found(&mut self, seq: Option<u64>, request: &GetRequest) -> Result<(), &'static str> {
        let size = seq.and_then(|seq| self.send_message(seq, request.no_hdr, None));
        size.map(|_| ()).ok_or("404 Message Not Found")
    }

    /// Sends the last message of each matching subject, in sequence order.
    fn send_multi_last(&mut self, request: &GetRequest) -> Result<(), &'static str> {
        let up_to = match (&request.up_to_time, request.up_to_seq) {
            (Some(time), _) => {
                let time_ns = parse_time(time).ok_or("408 Malformed Request")?;
                self.store.seq_at(time_ns).map_or(self.store.totals().last_seq, |seq| seq - 1)
            }
            (None, 0) => self.store.totals().last_seq,
            (None, seq) => seq,
        };
        let filter = Filter::new(request.multi_last.iter().map(String::as_bytes));
        let mut found = self.store.last_per_subject(&filter, up_to);
        if found.len() > SUBJECTS_MAX {
            return Err("413 Too Many Results");
        }
        found.retain(|&seq| seq >= request.seq);
        if found.is_empty() {
            return Err("404 No Results");
        }
        let position = self.send_all(&found, found.len() as u64, request);
        send_status(self.ctx, self.reply, "204 EOB", Some((position, Some(up_to))));
        Ok(())
    }

    /// Sends a batch of matching messages, then an end-of-batch status.
    fn send_batch(&mut self, request: &GetRequest) -> Result<(), &'static str> {
        let subjects = Some(request.next_by_subj.as_bytes()).filter(|subject| !subject.is_empty());
        let mut filter = Filter::new(subjects);
        let start = match &request.start_time {
            Some(time) => self.store.seq_at(parse_time(time).ok_or("408 Malformed Request")?),
            None => Some(request.seq),
        };
        let start = start.ok_or("404 Message Not Found")?;
        let total = self.store.count(&mut filter, start);
        let mut found = Vec::new();
        let mut next = self.store.next(&mut filter, start);
        while let Some(seq) = next.filter(|_| (found.len() as u64) < request.batch) {
            found.push(seq);
            next = self.store.next(&mut filter, seq + 1);
        }
        if found.is_empty() {
            return Err("404 Message Not Found");
        }
        let position = self.send_all(&found, total, request);
        send_status(self.ctx, self.reply, "204 EOB", Some((position, None)));
        Ok(())
    }

    /// Sends messages up to the request's `batch` and `max_bytes`, and returns where it stopped.
    fn send_all(&mut self, found: &[u64], total: u64, request: &GetRequest) -> BatchPosition {
        let mut position = BatchPosition { pending: total, last_seq: 0 };
        let mut bytes_left = if request.max_bytes > 0 { request.max_bytes } else { BYTES_MAX };
        let limit = if request.batch > 0 { request.batch as usize } else { found.len() };
        for &seq in found.iter().take(limit) {
            position.pending = position.pending.saturating_sub(1);
            let size = self.send_message(seq, request.no_hdr, Some(&position)).unwrap_or(0);
            position.last_seq = seq;
            if size >= bytes_left {
                break;
            }
            bytes_left -= size;
        }
        position
    }

    fn send_message(&mut self, seq: u64, omit_headers: bool, position: Option<&BatchPosition>) -> Option<u64> {
        let address = self.ctx.address();
        let message = self.store.message(seq)?;
        let mut builder = self.ctx.out.begin_message(address);
        builder.subject(|out| out.extend_from_slice(self.reply));
        if !omit_headers {
            builder.headers(|out| {
                push_with(out, message.headers, |out| {
                    push_origin(out, &self.ctx.config.name, &message);
                    if let Some(position) = position {
                        push_number(out, "Nats-Num-Pending", position.pending);
                        push_number(out, "Nats-Last-Sequence", position.last_seq);
                    }
                });
            });
        }
        builder.payload(|out| out.extend_from_slice(message.payload));
        Some((message.headers.len() + message.payload.len()) as u64)
    }
}

fn send_status(ctx: &mut StreamContext<'_>, to: &[u8], status: &str, position: Option<(BatchPosition, Option<u64>)>) {
    let mut builder = ctx.out.begin_message(ctx.address());
    builder.subject(|out| out.extend_from_slice(to));
    builder.headers(|out| {
        out.extend_from_slice(b"NATS/1.0 ");
        out.extend_from_slice(status.as_bytes());
        out.extend_from_slice(b"\r\n");
        if let Some((position, up_to)) = position {
            push_number(out, "Nats-Num-Pending", position.pending);
            push_number(out, "Nats-Last-Sequence", position.last_seq);
            if let Some(up_to) = up_to {
                push_number(out, "Nats-UpTo-Sequence", up_to);
            }
        }
        out.extend_from_slice(b"\r\n");
    });
}

/// Writes the headers with a message's stream, subject, sequence and timestamp.
pub(crate) fn push_origin(out: &mut Vec<u8>, stream: &str, message: &Message<'_>) {
    push_line(out, "Nats-Stream", stream.as_bytes());
    push_line(out, "Nats-Subject", message.subject);
    push_number(out, "Nats-Sequence", message.seq);
    out.extend_from_slice(b"Nats-Time-Stamp: ");
    push_time(out, message.time_ns);
    out.extend_from_slice(b"\r\n");
}

/// Extracts `<subject>` from `$JS.API.DIRECT.GET.<stream>.<subject>`.
fn requested_subject(subject: &[u8]) -> &[u8] {
    let marker = b"DIRECT.GET.";
    let start =
        subject.windows(marker.len()).position(|window| window == marker).map_or(subject.len(), |at| at + marker.len());
    let rest = subject.get(start..).unwrap_or(&[]);
    let dot = memchr::memchr(b'.', rest).map_or(rest.len(), |dot| dot + 1);
    rest.get(dot..).unwrap_or(&[])
}

/// Rejects mutually exclusive fields and returns the number of selectors.
fn validate_selectors(request: &GetRequest) -> Result<usize, &'static str> {
    let (by_seq, by_time) = (request.seq > 0, request.start_time.is_some());
    let (by_last, by_next) = (!request.last_by_subj.is_empty(), !request.next_by_subj.is_empty());
    let multi = !request.multi_last.is_empty();
    let conflicts = (by_seq && (by_last || by_time))
        || (by_time && by_last)
        || (by_last && (by_next || request.batch > 0 || multi))
        || (by_next && multi)
        || (request.up_to_seq > 0 && request.up_to_time.is_some());
    if conflicts {
        return Err("408 Bad Request");
    }
    Ok([by_seq, by_time, by_last, by_next].into_iter().filter(|&by| by).count())
}
