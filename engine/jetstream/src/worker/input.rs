//! Takes the messages of an iteration, and lets several workers parse the acks and pull requests of their streams.
//!
//! A stream gets its messages in the order of their arrival. Only the order between streams changes.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use natsfleet_core::role_link::stream_input::{runs, KIND_BITS};
use natsfleet_driver::StreamExchange;
use natsfleet_streams::stream::InboundKind;

use crate::replicas::tasks::{ConsumerInput, InputRun};
use crate::worker::StreamWorker;

/// The runs that wait, by group. The first of each is for the stream's consumers.
type Waiting = BTreeMap<u32, VecDeque<InputRun>>;

impl StreamWorker {
    /// Passes all messages to their streams.
    pub(super) fn take_input(&mut self, intake: Vec<Vec<u8>>) {
        if self.replicas.threads() == 1 {
            for messages in intake {
                self.dispatch(&messages);
                self.exchange.recycle(messages);
            }
            return;
        }
        let buffers: Vec<Arc<Vec<u8>>> = intake.into_iter().map(Arc::new).collect();
        let mut waiting = Waiting::new();
        for buffer in &buffers {
            self.sort_runs(buffer, &mut waiting);
        }
        self.dispatch_waiting(&mut waiting);
        for messages in buffers.into_iter().filter_map(Arc::into_inner) {
            self.exchange.recycle(messages);
        }
    }

    /// Adds the runs for consumers to `waiting`, with the publishes that follow them, and dispatches the others.
    fn sort_runs(&mut self, buffer: &Arc<Vec<u8>>, waiting: &mut Waiting) {
        let mut end = 0;
        for (tag, batch) in runs(buffer) {
            let range = end..end + batch.len();
            end = range.end;
            if self.conversions.defer(tag, batch) {
                continue;
            }
            let group = tag >> KIND_BITS;
            match InboundKind::from_tag(tag) {
                Some(InboundKind::Publish) if !waiting.contains_key(&group) => self.publish(group, batch),
                Some(
                    kind @ (InboundKind::Publish | InboundKind::Ack | InboundKind::Pull | InboundKind::FlowControl),
                ) => {
                    waiting.entry(group).or_default().push_back(InputRun { kind, buffer: Arc::clone(buffer), range });
                }
                // No stream sees the effect of a packet before the commit.
                Some(InboundKind::Packet) => self.dispatch_run(tag, batch),
                _ => {
                    self.dispatch_waiting(waiting);
                    self.dispatch_run(tag, batch);
                }
            }
        }
    }

    /// Alternates between the input for consumers, which all workers share, and publishes, which need the node's quotas.
    fn dispatch_waiting(&mut self, waiting: &mut Waiting) {
        while !waiting.is_empty() {
            let mut tasks = Vec::new();
            for (&group, queue) in waiting.iter_mut() {
                let count = queue.iter().take_while(|run| run.kind != InboundKind::Publish).count();
                tasks.push(ConsumerInput {
                    group,
                    now_ns: self.replicas.now().timer_ns,
                    runs: queue.drain(..count).collect(),
                });
            }
            self.replicas.handle_consumer_input(tasks);
            for (&group, queue) in waiting.iter_mut() {
                let count = queue.iter().take_while(|run| run.kind == InboundKind::Publish).count();
                for run in queue.drain(..count) {
                    self.publish(group, run.records());
                }
            }
            waiting.retain(|_, queue| !queue.is_empty());
        }
    }
}
