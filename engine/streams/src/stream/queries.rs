//! Read-only queries: stream info, consumer info and message get.

use natsfleet_core::protocol::error_codes::ErrorCode;

use super::reads::{ConsumerBackups, Lookup};
use super::Stream;
use crate::api::{ApiError, ConsumerView, Effects, Query, QueryReply, StreamState};
use crate::backup::{iter_messages, push_entries, Sequences};
use crate::dead_letters::dead_letter_subjects;
use crate::entry::{records_of, InboundMessages, RecordKind};
use crate::query::{stream_state, GetRequest, InfoDetails};
use crate::store::{BlockStorage, Message, Moment, Step, Unreadable};

impl<B: BlockStorage> Stream<B> {
    /// Runs a query of the control plane to its end. See also [`Stream::start_query`].
    pub fn query(&mut self, query: Query, now_ns: i64) -> Result<QueryReply, ApiError> {
        let mut unused = Effects::default();
        let ctx = &mut self.env.context(&mut unused);
        Ok(match query {
            Query::Info(request) => self.finish_lookup(Lookup::Info(request, InfoDetails::default()))?,
            Query::Message { seq, last_by_subj, next_by_subj, start_time, no_hdr } => {
                let request = GetRequest::single(seq, last_by_subj, next_by_subj, &start_time, no_hdr);
                self.finish_lookup(self.message_lookup(request)?)?
            }
            Query::Config {} => QueryReply::Config(Box::new(self.config().clone())),
            Query::Sequences { first, last, limit, capture } => {
                let moment = self.store_mut().moment(capture, first)?;
                QueryReply::Sequences(Sequences::of_store(self.store(), moment, (first, last), limit).encode())
            }
            Query::Capture { id, with_consumers, subjects_filter } => {
                self.finish_lookup(Lookup::Capture(self.begin_capture(id, subjects_filter, with_consumers)?))?
            }
            Query::CapturedConsumers { capture, limit } => {
                QueryReply::CapturedConsumers(self.take_captured_consumers(capture, limit)?)
            }
            Query::Sources { like } => QueryReply::Sources(self.sourcing.views(like.as_ref(), now_ns)),
            Query::ConsumerStates { after, limit } => {
                self.finish_lookup(Lookup::Consumers(ConsumerBackups::new(after, limit)))?
            }
            Query::Consumer { name } => {
                let (consumers, ctx) = self.contents.consumer_context(now_ns, ctx);
                let mut view = consumers.by_name(name.as_bytes()).ok_or(ErrorCode::ConsumerNotFound)?.view(&ctx);
                view.dead_letters = self.dead_letters.outbox().describe(Some(&name));
                QueryReply::Consumer(Box::new(view))
            }
            Query::ConsumerDefinitions { after, limit } => {
                let page = self.contents.consumers().iter_after(&after).take(limit);
                QueryReply::ConsumerDefinitions(page.map(|consumer| consumer.definition(ctx.setup)).collect())
            }
            Query::LastConsumerDeletion {} => {
                QueryReply::LastConsumerDeletion(self.contents.consumers().last_deletion_ns)
            }
            Query::Consumers { names, .. } => {
                let names = names.unwrap_or_else(|| self.contents.consumers().names().map(str::to_string).collect());
                let (consumers, ctx) = self.contents.consumer_context(now_ns, ctx);
                let views = names.iter().filter_map(|name| {
                    let consumer = consumers.by_name(name.as_bytes())?;
                    let mut view = consumer.view(&ctx);
                    (view.blocking_keys, view.trend) =
                        (consumer.blocking_keys(ctx.store), consumer.trend(now_ns, ctx.clock));
                    view.dead_letters = self.dead_letters.outbox().describe(Some(name));
                    Some(view)
                });
                QueryReply::Consumers(views.collect())
            }
        })
    }

    /// Does one step of the count that a view lacks, and renews the view after the last one. The view of a consumer that
    /// has been deleted stays as it is, without pending messages.
    pub fn continue_view(&mut self, view: &mut ConsumerView, now_ns: i64) {
        match self.query(Query::Consumer { name: view.name.clone() }, now_ns) {
            Ok(QueryReply::Consumer(current)) if current.watch == view.watch => {
                *view = ConsumerView { reset_seq: view.reset_seq, ..*current };
            }
            _ => view.is_counting = false,
        }
    }

    /// Returns the `state` of stream info without options.
    pub fn state(&mut self) -> StreamState {
        let mut state = stream_state(self.contents.store_mut());
        state.consumer_count = self.visible_consumers();
        state.clock_lag = self.env.clock().lag_ns;
        if self.contents.was_purged() {
            state.first_seq = self.contents.store().totals().first_seq;
        }
        state
    }

    /// Reads one message. `Ok(None)` means that the stream does not have it.
    pub fn message(&mut self, seq: u64) -> Result<Option<Message<'_>>, Unreadable> {
        self.contents.store_mut().message(seq)
    }

    /// Counts the stored messages.
    pub fn messages(&self) -> u64 {
        self.contents.store().totals().messages
    }

    /// Counts the consumers that the API lists.
    pub fn visible_consumers(&self) -> usize {
        // A watcher can expire just before its deletion is applied.
        self.contents.consumers().visible_count().saturating_sub(self.early_commands.deleted_watchers())
    }

    /// Counts the consumers, including the direct consumers of mirrors and sources.
    pub fn total_consumers(&self) -> usize {
        self.contents.consumers().names().len()
    }

    /// Returns what a message of these lengths adds to the stream's bytes.
    #[inline]
    pub fn message_size(&self, subject: usize, headers: usize, payload: usize) -> u64 {
        self.contents.store().message_size(subject, headers, payload)
    }

    /// Returns what a batch of publishes adds to the stream's bytes if all are stored and none is removed.
    pub fn batch_size(&self, batch: &[u8]) -> u64 {
        InboundMessages::new(batch).map(|message| self.publish_size(&message)).sum()
    }

    /// Returns whether the stream has a message on the subject under which it would store a publish.
    pub fn has_subject_of_publish(&self, subject: &[u8]) -> bool {
        self.store().subject_by_name(&self.publisher.stored_subject(subject)).is_some()
    }

    /// Returns how many dead letters of a batch come before the first one whose subject the stream lacks, if there is one.
    pub fn find_letter_with_new_subject(&self, batch: &[u8]) -> Option<usize> {
        dead_letter_subjects(batch).position(|subject| self.store().subject_by_name(subject).is_none())
    }

    /// Returns whether the entries of a backup have a subject that the stream lacks.
    pub fn restores_new_subject(&self, entries: &[u8]) -> bool {
        let mut stored = iter_messages(entries).filter(|message| !message.subject.is_empty());
        stored.any(|message| self.store().subject_by_name(message.subject).is_none())
    }

    /// Like `batch_size`, for one publish. It includes a counter's total, and the atomic batch that the publish commits.
    pub fn publish_size(&self, message: &crate::entry::InboundMessage<'_>) -> u64 {
        self.publisher.growth(message, self.store(), self.config())
    }

    /// Returns the length of the intake records in the open atomic batches.
    pub fn staged_bytes(&self) -> usize {
        self.publisher.staged_bytes()
    }

    /// Returns the most that the publishes in entries that are not applied yet can add to the stream's bytes.
    pub fn growth_by<'a>(&self, entries: impl Iterator<Item = &'a [u8]>) -> u64 {
        let batches = entries.flat_map(records_of).filter(|(kind, _)| *kind == RecordKind::Publishes);
        let max_bytes = u64::try_from(self.config().max_bytes).ok().filter(|&bytes| bytes > 0).unwrap_or(u64::MAX);
        let room = max_bytes.saturating_sub(self.store().totals().bytes);
        batches.map(|(_, batch)| self.batch_size(batch)).sum::<u64>().min(room)
    }

    /// Returns whether a message deletes a key or an object, and removes at least as many bytes as it adds.
    pub fn frees_space(&self, message: &crate::entry::InboundMessage<'_>) -> bool {
        let size = self.message_size(message.subject.len(), message.headers.len(), message.payload.len());
        crate::publish::removed_by_marker(self.contents.store(), self.config(), message)
            .is_some_and(|bytes| bytes >= size)
    }

    /// Returns whether a message replaces the record of an enrolled site. A hub must be able to revoke a site while its
    /// storage is full. Any account can have a stream of this name, so that holds only up to a size.
    pub fn replaces_site_record(&self, message: &crate::entry::InboundMessage<'_>) -> bool {
        const STREAM: &str = "$EDGE_sites";
        const RECORD_BYTES_MAX: usize = 16 << 10;
        const STREAM_BYTES_MAX: u64 = 32 << 20;
        let is_record_stream = self.config().name == STREAM && self.config().max_msgs_per_subject == 1;
        let is_small = message.headers.len() + message.payload.len() <= RECORD_BYTES_MAX
            && self.store().totals().bytes <= STREAM_BYTES_MAX;
        is_record_stream
            && is_small
            && self.stall().is_none()
            && self.store().subject_by_name(message.subject).is_some()
    }

    /// Appends messages `from..=to` until `out` holds about `bytes`. Returns the next sequence, or 0 when done. After
    /// an error, `out` holds the messages before the unreadable one.
    pub fn archive(&mut self, from: u64, to: u64, bytes: usize, out: &mut Vec<u8>) -> Result<u64, Unreadable> {
        push_entries(self.contents.store_mut(), Moment::Now, (from, to), bytes, Step::UNLIMITED, out)
    }

    /// Like [`Stream::archive`], but also returns after one step, and if the next message is being loaded. With a
    /// `capture`, it reads the messages of that.
    pub fn archive_step(
        &mut self,
        capture: Option<u64>,
        seqs: (u64, u64),
        bytes: usize,
        out: &mut Vec<u8>,
    ) -> Result<u64, ApiError> {
        let moment = self.store_mut().moment(capture, seqs.0)?;
        self.store().end_disk_wait();
        let step = self.store().begin_step(self.contents.step_work());
        Ok(push_entries(self.contents.store_mut(), moment, seqs, bytes, step, out)?)
    }

    /// Returns why the last [`Stream::archive_step`] has stopped, if it waits for the tier.
    pub fn take_unfetched(&mut self) -> Option<Unreadable> {
        let seq = self.store_mut().take_awaited_seq()?;
        Some(self.store().describe_unfetched(seq))
    }

    /// Lets a capture give up its messages before `seq`.
    pub fn pass_capture(&mut self, id: u64, seq: u64) {
        self.store_mut().pass_capture(id, seq);
    }
}
