//! The steps that stream workers run in parallel: handling the input for consumers, applying entries and delivering messages.

use std::ops::Range;
use std::sync::Arc;

use natsfleet_driver::steps::Activity;
use natsfleet_streams::stream::{Digest, Effects, InboundKind, Stream};

use crate::clock::Now;
use crate::replicas::replica::Replica;
use crate::replicas::workers::Task;
use crate::storage::stream_files::StreamFiles;

/// Consecutive messages of one kind for one stream, in the buffer in which they have arrived.
pub(crate) struct InputRun {
    pub kind: InboundKind,
    pub buffer: Arc<Vec<u8>>,
    pub range: Range<usize>,
}

impl InputRun {
    pub(crate) fn records(&self) -> &[u8] {
        &self.buffer[self.range.clone()]
    }
}

/// Passes acks, pull requests and flow control responses to the consumers of a stream.
pub(crate) struct ConsumerInput {
    pub group: u32,
    pub now_ns: i64,
    pub runs: Vec<InputRun>,
}

impl Task for ConsumerInput {
    fn group(&self) -> u32 {
        self.group
    }

    fn bytes(&self) -> usize {
        self.runs.iter().map(|run| run.range.len()).sum()
    }

    /// Never pauses, because the size of the input bounds its work.
    fn run(&mut self, replica: &mut Replica, _work: u64, effects: &mut Effects) {
        let _step = Activity::ConsumerInput.enter_for(self.group);
        for run in &self.runs {
            replica.stream_mut().handle_run(run.kind, run.records(), self.now_ns, effects);
        }
    }
}

/// A committed entry of a stream.
pub(crate) struct Entry {
    pub index: u64,
    pub data: Arc<Vec<u8>>,
}

/// Applies consecutive entries of a stream, except those that it has applied before, or does one step of a long one.
pub(crate) struct Apply {
    pub group: u32,
    pub now: Now,
    pub entries: Vec<Entry>,
    /// The size of the entries that earlier steps have left.
    pub backlog_bytes: usize,
    /// The digests that the entries have produced.
    pub digests: Vec<Digest>,
}

impl Task for Apply {
    fn group(&self) -> u32 {
        self.group
    }

    fn bytes(&self) -> usize {
        self.backlog_bytes + self.entries.iter().map(|entry| entry.data.len()).sum::<usize>()
    }

    fn run(&mut self, replica: &mut Replica, work: u64, effects: &mut Effects) {
        let _step = Activity::Apply.enter_for(self.group);
        replica.set_time(self.now, effects);
        let stream = replica.stream_mut();
        let work_before = stream.store().work();
        let (step, mut known) = (stream.store().begin_step(work), stream.applied());
        let mut collect_digest = |stream: &Stream<StreamFiles>| {
            if let Some(digest) =
                stream.last_scan().filter(|digest| (known + 1..=stream.applied()).contains(&digest.entry))
            {
                known = digest.entry;
                self.digests.push(digest);
            }
        };
        for Entry { index, data } in &self.entries {
            if stream.applied() < *index {
                stream.apply_within(step, *index, data, effects);
                collect_digest(stream);
            }
        }
        stream.continue_applying(step, effects);
        collect_digest(stream);
        replica.step_work = replica.stream().store().work().saturating_sub(work_before);
        replica.replay_work += replica.step_work;
    }
}

/// Delivers messages to the consumers of a stream, if this node leads it.
pub(super) struct Deliver {
    pub group: u32,
    pub now_ns: i64,
    pub expected_bytes: usize,
    /// The budget was spent before the stream's ready consumers had their turn.
    pub is_skipped: bool,
}

impl Task for Deliver {
    fn group(&self) -> u32 {
        self.group
    }

    fn bytes(&self) -> usize {
        self.expected_bytes
    }

    fn run(&mut self, replica: &mut Replica, work: u64, effects: &mut Effects) {
        let _step = Activity::Deliver.enter_for(self.group);
        replica.deliver(work, self.now_ns, effects);
        self.is_skipped = work == 0 && replica.stream().has_ready_consumers();
    }
}
