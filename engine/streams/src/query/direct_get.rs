//! Direct get: any replica returns stored messages without a JSON envelope.

use natsfleet_core::subjects::permissions::ReadScope;

use super::gaps::Gap;
use super::{Gaps, GetRequest, MessageSearch};
use crate::api::{supports_api_level, StreamContext};
use crate::encoding::headers::{push_line, push_number, push_status_line, push_with, PublishHeaders};
use crate::encoding::times::push_time;
use crate::entry::InboundMessage;
use crate::store::MESSAGE_WORK;
use crate::store::{
    BlockStorage, Filter, Halt, LastPerSubject, MatchCount, Message, Step, Store, TimeSearch, Unfinished, Unreadable,
};

/// Maximum subjects in a `multi_last` result.
const SUBJECTS_MAX: usize = 1024;
/// The default and the largest `max_bytes` of a batch response.
const BYTES_MAX: i64 = 64 << 20;
/// While a `multi_last` waits, so many of its next messages are fetched from the tier.
const FETCHED_AHEAD_MAX: usize = 16;
/// Sending this many bytes counts as one unit of work.
const BYTES_PER_UNIT: u64 = 64;

const BAD_REQUEST: &str = "408 Bad Request";
const NOT_FOUND: &str = "404 Message Not Found";
const CHANGED: &str = "503 Messages Changed";

/// Whether an answer reflects every acknowledged write. Other answers have a `Natsfleet-Stale` header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Freshness {
    /// The answer is linearizable.
    Current,
    /// The replica has no leader.
    NoLeader,
    /// A mirror answers under the name of its origin.
    Mirror,
}

impl Freshness {
    /// Returns the freshness of the answer that a replica of `stream` with this freshness gives.
    pub(crate) fn of_answer(self, request: &InboundMessage<'_>, stream: &str) -> Self {
        if split_subject(request.subject).0 == stream.as_bytes() {
            self
        } else {
            Self::Mirror
        }
    }

    fn push_header(self, out: &mut Vec<u8>) {
        let reason: &[u8] = match self {
            Self::Current => return,
            Self::NoLeader => b"no-leader",
            Self::Mirror => b"mirror",
        };
        push_line(out, "Natsfleet-Stale", reason);
    }
}

/// Why a call ends without the whole answer.
enum Failure {
    Status(&'static str),
    Halt(Halt),
}

impl From<&'static str> for Failure {
    fn from(status: &'static str) -> Self {
        Self::Status(status)
    }
}

impl From<Unreadable> for Failure {
    fn from(unreadable: Unreadable) -> Self {
        Self::Halt(unreadable.into())
    }
}

impl From<Gap> for Failure {
    fn from(gap: Gap) -> Self {
        Self::Status(gap.status())
    }
}

impl From<Unfinished> for Failure {
    fn from(_: Unfinished) -> Self {
        Self::Halt(Halt::Unfinished)
    }
}

/// Progress through a batch response.
#[derive(Debug, Default)]
struct BatchPosition {
    /// The number of messages that the request selects.
    total: u64,
    sent: u64,
    bytes: i64,
    last_seq: u64,
}

impl BatchPosition {
    fn push_headers(&self, out: &mut Vec<u8>) {
        push_number(out, "Nats-Num-Pending", self.total.saturating_sub(self.sent));
        push_number(out, "Nats-Last-Sequence", self.last_seq);
    }
}

/// How far the answer to a direct get has come.
#[derive(Debug, Default)]
pub(crate) struct DirectGet {
    search: MessageSearch,
    filter: Option<Filter>,
    count: MatchCount,
    latest: LastPerSubject,
    position: BatchPosition,
    /// The last sequence that a `multi_last` considers, once that is known.
    up_to: Option<u64>,
}

impl DirectGet {
    /// Lets the get go on after the stream has changed. Unless it has sent a message, it starts again.
    pub(crate) fn prepare_for_changes(&mut self) {
        if self.position.sent == 0 {
            *self = Self::default();
        }
    }

    /// Responds with messages or a status. Takes the replica's freshness and returns the answer's. This call sends nothing
    /// if it needs a message that cannot be read.
    pub(crate) fn advance(
        &mut self,
        (inbound, freshness): (&InboundMessage<'_>, Freshness),
        step: Step,
        (store, gaps): (&mut Store<impl BlockStorage>, Gaps<'_>),
        ctx: &mut StreamContext<'_>,
    ) -> Result<Freshness, Halt> {
        let (reply, (_, subject)) = (inbound.reply, split_subject(inbound.subject));
        let freshness = freshness.of_answer(inbound, &ctx.config.name);
        if reply.is_empty() {
            return Ok(freshness);
        }
        let scope = ReadScope::find(inbound.headers).filter(|&scope| scope != ReadScope::ALL);
        let start = ctx.out.outgoing.len();
        let mut responder = Responder { store, gaps, ctx, step, reply, freshness, scope };
        let request = parse_request(inbound, subject).map_err(Failure::from);
        match request.and_then(|request| responder.serve(&request, subject, self)) {
            Ok(()) => {}
            Err(Failure::Status(status)) => responder.send_status(status, |_| {}),
            Err(Failure::Halt(Halt::Unfinished)) => return Err(Halt::Unfinished),
            Err(Failure::Halt(unreadable)) => {
                ctx.out.outgoing.truncate(start);
                return Err(unreadable);
            }
        }
        Ok(freshness)
    }
}

impl Unreadable {
    /// Returns the header block that refuses a direct get for this reason.
    pub fn refusal(&self) -> &'static [u8] {
        match self.system_error {
            None => b"NATS/1.0 503 Message Damaged\r\n\r\n",
            Some(_) => b"NATS/1.0 500 Storage Unavailable\r\n\r\n",
        }
    }
}

/// Serves one request.
struct Responder<'a, 'c, B: BlockStorage> {
    store: &'a mut Store<B>,
    gaps: Gaps<'a>,
    ctx: &'a mut StreamContext<'c>,
    step: Step,
    reply: &'a [u8],
    freshness: Freshness,
    /// Set unless the requester may read every subject.
    scope: Option<ReadScope<'a>>,
}

impl<B: BlockStorage> Responder<'_, '_, B> {
    fn serve(&mut self, request: &GetRequest, subject: &[u8], progress: &mut DirectGet) -> Result<(), Failure> {
        self.check_filters(request, subject)?;
        if !request.multi_last.is_empty() {
            return self.send_multi_last(request, progress);
        }
        if request.batch != 0 {
            return self.send_batch(request, progress);
        }
        let seq = match subject {
            [] => progress.search.advance(self.store, request, self.step).map_err(Failure::Halt)?,
            subject => progress.search.last.advance(self.store, subject, self.step)?,
        };
        let key = if subject.is_empty() { request.last_by_subj.as_bytes() } else { subject };
        let is_for_copied_key = self.gaps.is_copy && !key.is_empty();
        if is_for_copied_key && seq.is_none() {
            self.gaps.check_absent(key)?;
        }
        let seq = seq.ok_or(NOT_FOUND)?;
        self.prepare_read(seq)?;
        if is_for_copied_key {
            self.gaps.check_last(&self.store.message(seq)?.ok_or(NOT_FOUND)?)?;
        }
        self.send_message(seq, request.no_hdr, None).map(drop)
    }

    /// Rejects a filter that selects no readable subject, so that the answer does not reveal whether a message exists.
    fn check_filters(&self, request: &GetRequest, subject: &[u8]) -> Result<(), &'static str> {
        let Some(scope) = self.scope else { return Ok(()) };
        let named = [&request.last_by_subj, &request.next_by_subj].into_iter().chain(&request.multi_last);
        let mut filters = named.map(String::as_bytes).chain([subject, b">"]).filter(|filter| !filter.is_empty());
        filters.all(|filter| scope.may_allow(filter)).then_some(()).ok_or_else(|| scope.rejection())
    }

    /// Fails if the requester may not read a message, and while that is being loaded.
    fn prepare_read(&mut self, seq: u64) -> Result<(), Failure> {
        if let Some(scope) = self.scope {
            self.store.await_index_of(seq, self.step)?;
            if self.store.subject_name_of(seq).is_some_and(|subject| !scope.allows(subject)) {
                return Err(scope.rejection().into());
            }
        }
        Ok(self.store.await_payload(seq, self.step)?)
    }

    /// Returns the first sequence at or after a time, which may not be assigned yet.
    fn seq_from(&mut self, time_ns: i64, search: &mut TimeSearch) -> Result<u64, Failure> {
        let found = search.advance(self.store, time_ns, self.step).map_err(Failure::Halt)?;
        Ok(found.unwrap_or(self.store.totals().last_seq.saturating_add(1)))
    }

    /// Sends the last message of each matching subject, in sequence order.
    fn send_multi_last(&mut self, request: &GetRequest, progress: &mut DirectGet) -> Result<(), Failure> {
        let up_to = match (progress.up_to, request.up_to_time_ns, request.up_to_seq) {
            (Some(known), ..) => known,
            (None, Some(time_ns), _) => self.seq_from(time_ns, &mut progress.search.time)? - 1,
            (None, None, 0) => self.store.totals().last_seq,
            (None, None, seq) => seq,
        };
        progress.up_to = Some(up_to);
        let DirectGet { filter, latest, position, .. } = progress;
        let filter = filter.get_or_insert_with(|| Filter::new(request.multi_last.iter().map(String::as_bytes)));
        self.gaps.check_values(filter, self.store)?;
        let found = latest.advance(self.store, filter, (up_to, SUBJECTS_MAX), self.step)?;
        if found.len() > SUBJECTS_MAX {
            return Err("413 Too Many Results".into());
        }
        if found.is_empty() {
            return Err("404 No Results".into());
        }
        position.total = found.range(request.seq..).count() as u64;
        // Only the headers tell the subjects apart, so `no_hdr` does not apply.
        let sent =
            self.send_all(position, request, false, |_, from| Ok(found.range(from.max(request.seq)..).next().copied()));
        match sent {
            // The message was removed while the get waited for the tier, and its subject may well have another.
            Err(Failure::Status(NOT_FOUND)) => return Err(CHANGED.into()),
            Err(Failure::Halt(Halt::Unfinished)) if self.store.uploaded_seq() > 0 => {
                for &seq in found.range(position.last_seq + 1..).take(FETCHED_AHEAD_MAX) {
                    self.store.is_fetched(seq);
                }
                return sent;
            }
            _ => sent?,
        }
        self.send_status("204 EOB", |out| {
            position.push_headers(out);
            push_number(out, "Nats-UpTo-Sequence", up_to);
        });
        Ok(())
    }

    /// Sends a batch of matching messages, then an end-of-batch status. A negative `batch` only counts them.
    fn send_batch(&mut self, request: &GetRequest, progress: &mut DirectGet) -> Result<(), Failure> {
        let (DirectGet { search, filter, count, position, .. }, step) = (progress, self.step);
        let subjects = Some(request.next_by_subj.as_bytes()).filter(|subject| !subject.is_empty());
        let filter = filter.get_or_insert_with(|| Filter::new(subjects));
        // Without a subject, the request is for a range of sequences and not for keys.
        if subjects.is_some() {
            self.gaps.check_values(filter, self.store)?;
        }
        let mut start = 0;
        if position.sent == 0 {
            start =
                request.start_time_ns.map_or(Ok(request.seq), |time_ns| self.seq_from(time_ns, &mut search.time))?;
            position.total = count.advance(self.store, filter, start, step)?;
        }
        match position.total {
            _ if request.batch < 0 => {}
            0 => return Err(NOT_FOUND.into()),
            _ => self.send_all(position, request, request.no_hdr, |store, from| {
                store.next_in_steps(filter, start.max(from), step)
            })?,
        }
        self.send_status("204 EOB", |out| position.push_headers(out));
        Ok(())
    }

    /// Sends messages up to the request's `batch` and `max_bytes`. A message that the requester may not read ends the batch
    /// with an error.
    fn send_all(
        &mut self,
        position: &mut BatchPosition,
        request: &GetRequest,
        omit_headers: bool,
        mut next_from: impl FnMut(&mut Store<B>, u64) -> Result<Option<u64>, Unfinished>,
    ) -> Result<(), Failure> {
        let bytes_max = if request.max_bytes == 0 { BYTES_MAX } else { request.max_bytes.min(BYTES_MAX) };
        let count_max = u64::try_from(request.batch).ok().filter(|&batch| batch > 0).unwrap_or(u64::MAX);
        while let Some(from) = position.last_seq.checked_add(1) {
            let Some(seq) = next_from(self.store, from)? else { break };
            self.prepare_read(seq)?;
            position.sent += 1;
            let size = self.send_message(seq, omit_headers, Some(position))?;
            (position.last_seq, position.bytes) = (seq, position.bytes + size);
            if position.bytes >= bytes_max || position.sent == count_max {
                break;
            }
            self.store.add_work(MESSAGE_WORK + size as u64 / BYTES_PER_UNIT);
            self.store.check_step(self.step)?;
        }
        Ok(())
    }

    /// Sends a message and returns the size that counts towards `max_bytes`.
    fn send_message(&mut self, seq: u64, omit_headers: bool, position: Option<&BatchPosition>) -> Result<i64, Failure> {
        let address = self.ctx.address();
        let message = self.store.message(seq)?.ok_or(NOT_FOUND)?;
        let mut builder = self.ctx.out.begin_message(address);
        builder.subject(|out| out.extend_from_slice(self.reply));
        if !omit_headers {
            builder.headers(|out| {
                push_with(out, message.headers, |out| {
                    push_origin(out, &self.ctx.config.name, &message);
                    if let Some(position) = position {
                        position.push_headers(out);
                    }
                    self.freshness.push_header(out);
                });
            });
        } else if self.freshness != Freshness::Current {
            builder.headers(|out| push_with(out, b"", |out| self.freshness.push_header(out)));
        }
        builder.payload(|out| out.extend_from_slice(message.payload));
        Ok((message.subject.len() + message.headers.len() + message.payload.len()) as i64)
    }

    fn send_status(&mut self, status: &str, push_headers: impl FnOnce(&mut Vec<u8>)) {
        let mut builder = self.ctx.out.begin_message(self.ctx.address());
        builder.subject(|out| out.extend_from_slice(self.reply));
        builder.headers(|out| {
            push_status_line(out, status);
            push_headers(out);
            self.freshness.push_header(out);
            out.extend_from_slice(b"\r\n");
        });
    }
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

/// Extracts `<stream>` and `<subject>` from `$JS.API.DIRECT.GET.<stream>.<subject>`.
fn split_subject(subject: &[u8]) -> (&[u8], &[u8]) {
    let marker = b".API.DIRECT.GET.";
    let start =
        subject.windows(marker.len()).position(|window| window == marker).map_or(subject.len(), |at| at + marker.len());
    let mut parts = subject.get(start..).unwrap_or(&[]).splitn(2, |&byte| byte == b'.');
    (parts.next().unwrap_or(&[]), parts.next().unwrap_or(&[]))
}

/// Decodes and validates a request. `subject` is the part of the request subject after the stream name.
fn parse_request(inbound: &InboundMessage<'_>, subject: &[u8]) -> Result<GetRequest, &'static str> {
    let api_level = PublishHeaders::parse(inbound.headers).api_level;
    if api_level.is_some_and(|level| !level.is_empty() && !supports_api_level(level)) {
        return Err("412 Required Api Level");
    }
    let request: GetRequest = match inbound.payload {
        [] => GetRequest::default(),
        body => serde_json::from_slice(body).map_err(|_| "408 Malformed Request")?,
    };
    let is_multi = !request.multi_last.is_empty();
    let selects = is_multi || request.has_selector();
    let upper_bounds = usize::from(request.up_to_seq > 0) + usize::from(request.up_to_time_ns.is_some());
    let is_invalid = match subject {
        [] if !selects => return Err("408 Empty Request"),
        [] => {
            request.has_conflicting_selectors()
                || upper_bounds > 1
                || (!request.last_by_subj.is_empty() && (request.batch > 0 || is_multi))
                || (!request.next_by_subj.is_empty() && is_multi)
        }
        _ => selects || request.batch != 0 || upper_bounds > 0,
    };
    if is_invalid {
        return Err(BAD_REQUEST);
    }
    Ok(request)
}
