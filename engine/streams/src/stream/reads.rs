//! Gets, stream info and the captures of backups, which continue over several steps if they are long.
//!
//! No entry is applied while a read is unfinished, so its answer describes one moment. No read starts while an entry waits,
//! so reads and entries take turns. A get that needs the tier is [parked](super::parked_reads) and holds up nothing.

use std::collections::VecDeque;
use std::sync::Arc;

use super::captures::CaptureDraft;
use super::parked_reads::ParkedReads;
use super::Stream;
use crate::api::{ApiError, ConsumerBackup, Effects, InfoRequest, Query, QueryReply, SavedPosition, StreamView};
use crate::consumer::StateDraft;
use crate::entry::InboundMessage;
use crate::query::{DirectGet, Freshness, GetRequest, InfoDetails, MessageSearch};
use crate::store::{BlockStorage, Halt, Step, Unfinished, Unreadable, MESSAGE_WORK};

/// A read first gets a step divided by this, because many reads may arrive together.
const FIRST_ATTEMPTS_PER_STEP: u64 = 8;

/// The result of a query that [`Stream::start_query`] has left unfinished.
#[derive(Debug)]
struct QueryAnswer {
    request_id: u64,
    result: Result<QueryReply, ApiError>,
}

/// A query that may be long, with its progress.
#[derive(Debug)]
pub(super) enum Lookup {
    Info(InfoRequest, InfoDetails),
    Message(GetRequest, MessageSearch),
    Consumers(ConsumerBackups),
    Capture(CaptureDraft),
}

/// A copy of a direct get request, with the progress of its answer.
#[derive(Debug)]
pub(super) struct LongGet {
    subject: Vec<u8>,
    reply: Vec<u8>,
    headers: Vec<u8>,
    payload: Vec<u8>,
    freshness: Freshness,
    pub(super) progress: DirectGet,
}

impl LongGet {
    pub(super) fn request(&self) -> InboundMessage<'_> {
        let Self { subject, reply, headers, payload, .. } = self;
        InboundMessage { tag: 0, subject, reply, headers, payload }
    }
}

#[derive(Debug)]
pub(super) enum Read {
    Query { request_id: u64, lookup: Box<Lookup> },
    Get(Box<LongGet>),
}

impl Read {
    /// Returns the size of a direct get. The control plane limits the queries.
    pub(super) fn request_bytes(&self) -> usize {
        match self {
            Self::Query { .. } => 0,
            Self::Get(get) => get.subject.len() + get.reply.len() + get.headers.len() + get.payload.len(),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Reads {
    pub(super) unfinished: VecDeque<Read>,
    pub(super) parked: ParkedReads,
    answers: Vec<QueryAnswer>,
}

impl Reads {
    pub(super) fn answer(&mut self, request_id: u64, result: Result<QueryReply, ApiError>) {
        self.answers.push(QueryAnswer { request_id, result });
    }
}

impl<B: BlockStorage> Stream<B> {
    /// Returns whether a read waits for [`Stream::continue_applying`].
    #[inline]
    pub fn is_reading(&self) -> bool {
        !self.reads.unfinished.is_empty()
    }

    /// Returns whether [`Stream::take_answer`] has a result for any query.
    pub fn has_answers(&self) -> bool {
        !self.reads.answers.is_empty()
    }

    /// Returns whether a query is unfinished, or waits for the tier.
    pub fn has_query(&self, id: u64) -> bool {
        let mut reads = self.reads.unfinished.iter().chain(self.reads.parked.iter());
        reads.any(|read| matches!(read, Read::Query { request_id, .. } if *request_id == id))
    }

    /// Takes the result of a long query if it has finished.
    pub fn take_answer(&mut self, request_id: u64) -> Option<Result<QueryReply, ApiError>> {
        let at = self.reads.answers.iter().position(|answer| answer.request_id == request_id)?;
        Some(self.reads.answers.swap_remove(at).result)
    }

    /// Begins the first step of a read.
    pub(super) fn begin_read(&self) -> Step {
        self.store().begin_step(self.contents.step_work().div_ceil(FIRST_ATTEMPTS_PER_STEP))
    }

    /// Fails while the first message, whose time is part of the state, is being loaded.
    pub(super) fn await_first_message(&mut self, step: Step) -> Result<(), Unfinished> {
        let first_seq = self.store().totals().first_seq;
        self.contents.store_mut().await_message(first_seq, step)
    }

    /// Like [`Stream::query`], but returns `None` if the query is long. Its result then comes from
    /// [`Stream::take_answer`].
    pub fn start_query(&mut self, query: Query, request_id: u64, now_ns: i64) -> Option<Result<QueryReply, ApiError>> {
        let mut lookup = match query {
            Query::Info(request) => Lookup::Info(request, InfoDetails::default()),
            Query::Message { seq, last_by_subj, next_by_subj, start_time, no_hdr } => {
                match self.message_lookup(GetRequest::single(seq, last_by_subj, next_by_subj, &start_time, no_hdr)) {
                    Ok(lookup) => lookup,
                    Err(error) => return Some(Err(error)),
                }
            }
            Query::ConsumerStates { after, limit } => Lookup::Consumers(ConsumerBackups::new(after, limit)),
            Query::Capture { id, with_consumers, subjects_filter } => {
                match self.begin_capture(id, subjects_filter, with_consumers) {
                    Ok(draft) => Lookup::Capture(draft),
                    Err(error) => return Some(Err(error)),
                }
            }
            _ => return Some(self.query(query, now_ns)),
        };
        self.store().end_disk_wait();
        let result = self.advance_lookup(&mut lookup, self.begin_read()).ok();
        if result.is_none() {
            // The answer to a query is no message.
            self.keep_read(Read::Query { request_id, lookup: Box::new(lookup) }, &mut Effects::default());
        }
        result
    }

    /// Keeps a read whose first step has ended.
    fn keep_read(&mut self, read: Read, out: &mut Effects) {
        match self.store_mut().take_awaited_seq() {
            Some(seq) => self.park(read, seq, out),
            None => self.reads.unfinished.push_back(read),
        }
    }

    /// Returns the result of a lookup, however long that takes.
    pub(super) fn finish_lookup(&mut self, mut lookup: Lookup) -> Result<QueryReply, ApiError> {
        loop {
            if let Ok(result) = self.advance_lookup(&mut lookup, Step::UNLIMITED) {
                return result;
            }
        }
    }

    pub(super) fn message_lookup(&self, request: Result<GetRequest, ApiError>) -> Result<Lookup, ApiError> {
        self.stall().map_or(Ok(()), Err)?;
        self.check_complete()?;
        Ok(Lookup::Message(request?, MessageSearch::default()))
    }

    fn advance_lookup(&mut self, lookup: &mut Lookup, step: Step) -> Result<Result<QueryReply, ApiError>, Unfinished> {
        match lookup {
            Lookup::Info(request, details) => {
                if !request.subjects_filter.is_empty() {
                    if let Err(error) = self.check_subject_listing(&request.subjects_filter) {
                        return Ok(Err(error));
                    }
                }
                self.await_first_message(step)?;
                details.advance(self.store(), request, step)?;
                let view = std::mem::take(details).into_view(request, self.state());
                let dead_letters = self.dead_letters.outbox().describe(None);
                let copy = self.contents.describe_copy(self.env.config(), self.env.format());
                Ok(Ok(QueryReply::Info(Box::new(StreamView { dead_letters, copy, tier: self.tier_view(), ..view }))))
            }
            Lookup::Message(request, search) => Ok(search
                .answer(self.sourcing.store_with_gaps(&mut self.contents), request, step)?
                .map(QueryReply::Message)),
            Lookup::Consumers(page) => Ok(Ok(QueryReply::ConsumerStates(page.advance(self, step)?))),
            Lookup::Capture(draft) => Ok(Ok(QueryReply::Capture(Box::new(self.advance_capture(draft, step)?)))),
        }
    }

    /// Answers a direct get from a replica of the given freshness, and returns the freshness of the answer. A long answer
    /// leaves the stream [reading](Stream::is_reading).
    ///
    /// Sends nothing if the first step needs an unreadable message. The caller may try again or must refuse the request.
    pub fn direct_get(
        &mut self,
        request: &InboundMessage<'_>,
        freshness: Freshness,
        out: &mut Effects,
    ) -> Result<Freshness, Unreadable> {
        self.try_direct_get(request, freshness, false, out).map(|answered| answered.unwrap_or(freshness))
    }

    /// Like [`Stream::direct_get`], but with `may_repeat` it returns `None` if the first message is being loaded. The caller
    /// then repeats the request, so entries need not wait for the disk, and the request can wait for a repair.
    pub fn try_direct_get(
        &mut self,
        request: &InboundMessage<'_>,
        freshness: Freshness,
        may_repeat: bool,
        out: &mut Effects,
    ) -> Result<Option<Freshness>, Unreadable> {
        self.stall().map_or(Ok(()), Err)?;
        if let Some(status) = self.refuse_get(request).filter(|_| !request.reply.is_empty()) {
            let ctx = self.env.context(out);
            ctx.out.send(ctx.address(), request.reply, b"", status, b"");
            return Ok(Some(freshness));
        }
        self.store().end_disk_wait();
        let (mut progress, step, sent_bytes) = (DirectGet::default(), self.begin_read(), out.outgoing.len());
        let readable = self.sourcing.store_with_gaps(&mut self.contents);
        match progress.advance((request, freshness), step, readable, &mut self.env.context(out)) {
            Ok(freshness) => Ok(Some(freshness)),
            Err(Halt::Unreadable(cause)) => Err(cause),
            Err(Halt::Unfinished) if may_repeat && self.store().awaits_disk() && out.outgoing.len() == sent_bytes => {
                self.store_mut().take_awaited_seq();
                Ok(None)
            }
            Err(Halt::Unfinished) => {
                let [subject, reply, headers, payload] =
                    [request.subject, request.reply, request.headers, request.payload].map(<[u8]>::to_vec);
                let get = LongGet { subject, reply, headers, payload, freshness, progress };
                self.keep_read(Read::Get(Box::new(get)), out);
                Ok(Some(freshness.of_answer(request, &self.config().name)))
            }
        }
    }

    fn advance_get(&mut self, get: &mut LongGet, step: Step, out: &mut Effects) -> Result<(), Unfinished> {
        let LongGet { subject, reply, headers, payload, freshness, progress } = get;
        let (request, ctx) = (InboundMessage { tag: 0, subject, reply, headers, payload }, &mut self.env.context(out));
        match progress.advance((&request, *freshness), step, self.sourcing.store_with_gaps(&mut self.contents), ctx) {
            Ok(_) => {}
            Err(Halt::Unreadable(cause)) => ctx.out.send(ctx.address(), reply, b"", cause.refusal(), b""),
            Err(Halt::Unfinished) => return Err(Unfinished),
        }
        Ok(())
    }

    /// Advances the unfinished reads in the order of their arrival.
    pub(super) fn continue_reads(&mut self, step: Step, out: &mut Effects) -> Result<(), Unfinished> {
        while let Some(mut read) = self.reads.unfinished.pop_front() {
            let advanced = self.store().check_step(step).and_then(|()| match &mut read {
                Read::Get(get) => self.advance_get(get, step, out),
                Read::Query { request_id, lookup } => {
                    let result = self.advance_lookup(lookup, step)?;
                    self.reads.answer(*request_id, result);
                    Ok(())
                }
            });
            match self.store_mut().take_awaited_seq() {
                Some(seq) => self.park(read, seq, out),
                None => advanced.inspect_err(|_| self.reads.unfinished.push_front(read))?,
            }
        }
        Ok(())
    }
}

/// A page of consumers, as far as it is collected.
#[derive(Debug)]
pub(super) struct ConsumerBackups {
    /// The name after which the page starts.
    after: String,
    limit: usize,
    complete: Vec<ConsumerBackup>,
    /// The state of the next consumer.
    draft: StateDraft,
}

impl ConsumerBackups {
    pub(super) fn new(after: String, limit: Option<usize>) -> Self {
        Self { after, limit: limit.unwrap_or(usize::MAX), complete: Vec::new(), draft: StateDraft::default() }
    }

    /// Does one step, and returns the page after the last one.
    pub(super) fn advance(
        &mut self,
        stream: &Stream<impl BlockStorage>,
        step: Step,
    ) -> Result<Vec<ConsumerBackup>, Unfinished> {
        let after = self.complete.last().map_or(&self.after, |last| &last.name).clone();
        for consumer in stream.contents.consumers().iter_after(&after).take(self.limit - self.complete.len()) {
            stream.store().check_step(step)?;
            let mut state = consumer.collect_state(&mut self.draft, stream.store(), step, stream.env.clock())?;
            stream.store().add_work(MESSAGE_WORK);
            stream.dead_letters.outbox().extend_backup(&consumer.name, &mut state);
            let state = SavedPosition(Arc::new(consumer.with_passed_over(state)));
            self.complete.push(ConsumerBackup { name: consumer.name.clone(), config: consumer.config.clone(), state });
        }
        Ok(std::mem::take(&mut self.complete))
    }
}
