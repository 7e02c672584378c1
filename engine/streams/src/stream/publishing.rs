//! The leader's part in publishing: the records that precede publishes, and those that fire schedules.

use super::Stream;
use crate::api::Effects;
use crate::publish::{due_records, fired_subjects, BatchLimits, OpenBatches};
use crate::retention::Loading;
use crate::store::BlockStorage;

/// Target size of the scheduled messages in one entry.
const FIRING_BYTES_MAX: usize = 256 << 10;

/// Scheduled messages for the caller to propose, if the stream may store that many bytes.
#[derive(Debug)]
pub struct DueSchedules {
    /// For [`crate::entry::EntryBuilder::push_records`].
    pub records: Vec<u8>,
    /// The previous records were not applied.
    pub is_retry: bool,
}

impl DueSchedules {
    /// Iterates over the subjects of the messages, before the stream's transform.
    pub fn subjects(&self) -> impl Iterator<Item = &[u8]> {
        fired_subjects(&self.records)
    }
}

impl<B: BlockStorage> Stream<B> {
    /// Returns the records that must precede `publishes` in an entry of format 2 or later; usually none. `elsewhere`
    /// counts the open batches of the node's other streams.
    pub fn prepare_publishes(&mut self, publishes: &[u8], limits: BatchLimits, elsewhere: OpenBatches) -> Vec<u8> {
        self.publisher.prepare(publishes, limits, elsewhere, &self.ingest, self.env.config())
    }

    /// Counts the open batches, on the leader only.
    pub fn open_batches(&self) -> OpenBatches {
        if self.env.is_leader() {
            self.publisher.open_batches()
        } else {
            OpenBatches::default()
        }
    }

    /// Call with each [`Stream::tick`]. Schedules whose records are dropped are returned again later.
    pub fn due_schedules(&mut self, now_ns: i64) -> Option<DueSchedules> {
        self.schedules_due_ns().filter(|&due_ns| due_ns <= now_ns)?;
        let is_retry = self.leader.is_firing();
        // A retry carries one message, which may fit a quota that the whole set exceeded.
        let time_ns = self.env.clock().to_ageing(now_ns);
        let records = due_records(&mut self.contents, time_ns, if is_retry { 1 } else { FIRING_BYTES_MAX });
        self.leader.firing_load.record(records.is_ok(), now_ns);
        let records = records.ok()?;
        self.leader.begin_firing(now_ns);
        (!records.is_empty()).then_some(DueSchedules { records, is_retry })
    }

    /// Runs after a leadership change.
    pub(super) fn resume_publishing(&mut self, now_ns: i64, out: &mut Effects) {
        self.publisher.on_leader_change(&mut self.env.context(out));
        self.announce_backward_step(now_ns, out);
    }

    pub(super) fn schedules_due_ns(&self) -> Option<i64> {
        let config = self.env.config();
        if !config.allow_msg_schedules
            || config.sealed
            || self.is_busy()
            || self.leader.has_ended_output(config)
            || self.contents.loading() != Loading::Idle
            || !self.env.is_leader()
        {
            return None;
        }
        Some(self.leader.firing_due_ns(self.env.clock().ageing_due_ns(self.contents.schedules().due_ns()?)))
    }
}
