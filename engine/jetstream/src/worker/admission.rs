//! Admits publishes, dead letters and scheduled messages to their streams, as far as space and quotas allow.

use natsfleet_core::protocol::error_codes::ErrorCode;
use natsfleet_core::role_link::stream_input::{self, records, Record};
use natsfleet_core::role_link::trace::TraceContext;
use natsfleet_driver::steps::Activity;
use natsfleet_streams::entry::InboundMessage;
use natsfleet_streams::stream::{dead_letter_prefixes, has_dead_letters, ApiError, DueSchedules, InboundKind, Storage};

use crate::replicas::quotas::Writer;
use crate::replication::leader_transfer;
use crate::storage::reserve::DISK_FULL;
use crate::worker::new_subjects::low_memory_error;
use crate::worker::StreamWorker;

/// A leader refuses publishes while more than this waits behind an entry that needs an unreadable message.
const BACKLOG_BYTES_MAX: usize = 1 << 20;
/// Near a quota, the messages in flight are counted for each batch, unless their entries are larger than this.
const COUNTED_BYTES_MAX: usize = 1 << 20;
/// No stored message is larger than its intake record by this factor.
const STORED_FACTOR_MAX: usize = 2;

impl StreamWorker {
    pub(super) fn publish(&mut self, group: u32, batch: &[u8]) {
        let _step = Activity::Publish.enter_for(group);
        if !self.replicas.memory.is_low_for(group) {
            return self.publish_within_limits(group, batch);
        }
        let admitted = self.reject_new_subjects(group, batch);
        if !admitted.is_empty() {
            self.publish_within_limits(group, &admitted);
        }
    }

    fn publish_within_limits(&mut self, group: u32, batch: &[u8]) {
        // Near a limit, each message is checked.
        let bytes = self.estimate_size(group, batch);
        let rejection = self.check_publish(group, bytes).or_else(|| self.check_in_flight(group, batch));
        if let Some(rejection) = rejection {
            let (admitted, refused) = batch.split_at(self.admit_by_message(group, batch));
            if !admitted.is_empty() {
                self.propose_publishes(group, admitted);
            }
            return self.reject_unless_freeing(group, refused, &rejection);
        }
        self.propose_publishes(group, batch);
    }

    /// The length of a batch is close to the stored size of its messages, unless they add to counters or commit others.
    fn estimate_size(&self, group: u32, batch: &[u8]) -> u64 {
        match self.replicas.get(group).map(|replica| replica.stream()) {
            Some(stream) if stream.config().allow_msg_counter || stream.staged_bytes() > 0 => stream.batch_size(batch),
            _ => batch.len() as u64,
        }
    }

    pub(super) fn publish_traced(&mut self, group: u32, batch: &[u8]) {
        for (trace, record) in records(batch).filter_map(TraceContext::detach) {
            let Record { tag, subject, reply, headers, payload } = record;
            let message = InboundMessage { tag, subject, reply, headers, payload };
            let rejection = self.check_publish(group, record.bytes() as u64);
            let accepted = self
                .replicas
                .update(group, |stream, out| stream.trace_publish(trace, &message, rejection.as_ref(), out));
            if let Some(record) = accepted.flatten() {
                self.publish(group, &record);
            }
        }
    }

    /// Rejects publishes, except for the markers with which clients delete keys and objects in a full account, and
    /// for the changes of a site's record.
    #[cold]
    fn reject_unless_freeing(&mut self, group: u32, batch: &[u8], rejection: &ApiError) {
        let Some(stream) = self.replicas.get(group).map(|replica| replica.stream()) else {
            return self.replicas.reject_publishes(group, batch, rejection);
        };
        let is_account_full = rejection.is(ErrorCode::AccountLimitsExceeded);
        let (mut markers, mut others) = (Vec::new(), Vec::new());
        for record @ Record { subject, headers, payload, .. } in records(batch) {
            let message = InboundMessage { subject, headers, payload, ..InboundMessage::default() };
            let is_exempt = (is_account_full && stream.frees_space(&message)) || stream.replaces_site_record(&message);
            record.push(if is_exempt { &mut markers } else { &mut others });
        }
        self.replicas.reject_publishes(group, &others, rejection);
        if !markers.is_empty() {
            self.propose_publishes(group, &markers);
        }
    }

    /// Returns an error if a batch exceeds a quota together with the stream's publishes that are not stored yet.
    fn check_in_flight(&self, group: u32, batch: &[u8]) -> Option<ApiError> {
        let stream = self.replicas.get(group).filter(|replica| replica.is_leader())?.stream();
        let (account, config, quotas) = (stream.setup().account, stream.config(), self.replicas.quotas());
        let check = |bytes| quotas.check(account, config.num_replicas, config.storage, bytes, Writer::Publisher);
        check((STORED_FACTOR_MAX * (batch.len() + COUNTED_BYTES_MAX + stream.staged_bytes())) as u64)?;
        check(stream.batch_size(batch) + self.count_in_flight(group)?)
    }

    /// Returns what a stream's admitted publishes will add to it, unless too many are in flight to count them. The
    /// entries that `check_write` counts as waiting are left out.
    #[cold]
    fn count_in_flight(&self, group: u32) -> Option<u64> {
        let replica = self.replicas.get(group)?;
        let entries = || {
            let logged = self.raft.unapplied(group).map(|entry| entry.data.as_slice());
            replica.open_bytes().into_iter().chain(logged).chain(self.replicas.queued_entries(group))
        };
        let add = |bytes: usize, entry: &[u8]| Some(bytes + entry.len()).filter(|&sum| sum <= COUNTED_BYTES_MAX);
        entries().try_fold(0, add).map(|_| replica.stream().growth_by(entries()))
    }

    /// Returns the length of the first messages of a batch that the stream can accept.
    #[cold]
    fn admit_by_message(&mut self, group: u32, batch: &[u8]) -> usize {
        let in_flight = self.count_in_flight(group).unwrap_or_else(|| self.raft.buffered_bytes(group) as u64);
        let (mut rest, mut admitted, mut bytes) = (batch, 0, in_flight);
        while let Some((record, replica)) = stream_input::decode_record(&mut rest).zip(self.replicas.get(group)) {
            let Record { subject, headers, payload, .. } = record;
            let message = InboundMessage { subject, headers, payload, ..InboundMessage::default() };
            bytes += replica.stream().publish_size(&message);
            if self.check_publish(group, bytes).is_some() {
                break;
            }
            admitted = batch.len() - rest.len();
        }
        admitted
    }

    fn propose_publishes(&mut self, group: u32, batch: &[u8]) {
        let is_entry_full = self.replicas.publish(group, batch);
        if is_entry_full {
            self.proposer.propose(&mut self.raft, &mut self.replicas, group);
        }
    }

    /// Dead letters need the same space and quota as publishes. Receipts need none.
    pub(super) fn receive_dead_letters(&mut self, group: u32, batch: &[u8]) {
        let now_ns = self.replicas.now().timer_ns;
        for Record { payload, .. } in records(batch) {
            let refused_index = self.find_refused_letter(group, payload);
            let lack_of_memory = refused_index.map(|_| low_memory_error());
            let mut rejection =
                has_dead_letters(payload).then(|| self.check_publish(group, payload.len() as u64).or(lack_of_memory));
            let mut admitted = payload;
            if rejection.as_ref().and_then(Option::as_ref).is_some_and(|error| !error.is(ErrorCode::StoreFailed)) {
                // The origin may share the quota, and frees its part only as letters are stored.
                let fits = |part: &&[u8]| self.check_publish(group, part.len() as u64).is_none();
                let prefixes = dead_letter_prefixes(payload).take(refused_index.unwrap_or(usize::MAX));
                if let Some(part) = prefixes.take_while(fits).last() {
                    (admitted, rejection) = (part, None);
                }
            }
            let message = InboundMessage { payload: admitted, ..InboundMessage::default() };
            self.replicas.update(group, |stream, out| match rejection.flatten() {
                Some(error) => stream.reject_dead_letters(payload, &error, out),
                None => stream.handle_inbound(InboundKind::DeadLetter, message, now_ns, out),
            });
        }
    }

    /// Scheduled messages wait while their stream would reject a publish.
    pub(super) fn propose_schedules(&mut self, group: u32, due: DueSchedules) {
        let lack_of_memory = self.check_scheduled_subjects(group, &due);
        let rejection = self.check_publish(group, due.records.len() as u64).or(lack_of_memory);
        self.replicas.update(group, |stream, effects| match rejection {
            None => effects.propose.extend(due.records),
            Some(_) if due.is_retry => {}
            Some(ApiError { description, .. }) => {
                self.events.warn(format!("the schedules of stream {} are delayed: {description}", stream.setup().name))
            }
        });
    }

    pub(super) fn check_publish(&mut self, group: u32, bytes: u64) -> Option<ApiError> {
        self.check_write(group, bytes, Writer::Publisher)
    }

    /// Returns an error if the stream cannot accept `bytes` of messages now.
    pub(super) fn check_write(&mut self, group: u32, bytes: u64, writer: Writer) -> Option<ApiError> {
        let replica = self.replicas.get(group).filter(|replica| replica.is_leader())?;
        // The remaining WAL space is reserved for acks and for operations that free space.
        let space_error = self.raft.space_error().filter(|_| !replica.is_in_memory()).map(ToString::to_string);
        let stall = (replica.stream().backlog_bytes() > BACKLOG_BYTES_MAX).then(|| replica.stream().stall()).flatten();
        let fault = replica.stream().write_error().map(ToString::to_string).or(space_error);
        let fault = fault.or(stall.map(|cause| cause.to_string()));
        let (account, config) = (replica.stream().setup().account, replica.stream().config());
        let (storage, bypasses_wal) = (config.storage, replica.is_in_memory());
        let waiting = (replica.queued_bytes() + replica.stream().backlog_bytes()) as u64;
        let mut rejection =
            self.replicas.quotas().check(account, config.num_replicas, storage, bytes + waiting, writer);
        if rejection.is_none() && storage == Storage::Memory {
            let unapplied = waiting + self.raft.buffered_bytes(group) as u64;
            rejection = self.replicas.memory.check(bytes + unapplied, |text| self.events.warn(text));
        }
        if rejection.is_some() || bypasses_wal {
            return rejection;
        }
        let has_space = self.space.admit(&mut self.raft, &self.replicas, &mut self.checkpoints, bytes);
        let lacks_quorum = self.raft.lacks_disk_space(group, self.clock.elapsed_ns());
        if !has_space && !lacks_quorum {
            leader_transfer::start(self, group, 0);
        }
        fault
            .or_else(|| (!has_space || lacks_quorum).then(|| DISK_FULL.into()))
            .map(|reason| ApiError::new(ErrorCode::StoreFailed, reason))
    }
}
