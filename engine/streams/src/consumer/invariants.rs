//! The rules that a consumer's state obeys between calls. Tests, simulators and fuzzers check them.

use std::collections::BTreeSet;

use super::pending::{PendingEntry, PARKED};
use super::pull::NEVER;
use super::{Consumer, Consumers};
use crate::api::AckPolicy;
use crate::store::{BlockStorage, Store};

impl Consumer {
    fn check_invariants(&self, store: &Store<impl BlockStorage>, is_leader: bool) -> Result<(), &'static str> {
        let require = |holds: bool, rule| holds.then_some(()).ok_or(rule);
        let (position, leader) = (&self.position, &self.leader);
        let all_pending = |holds: &dyn Fn(&PendingEntry) -> bool| position.pending.iter().all(|entry| holds(&entry));
        let (floor, committed, delivered) = (position.ack_floor, position.committed, position.delivered);

        require(floor.stream <= committed.stream, "the ack floor is at or below the last logged delivery")?;
        require(
            committed.stream <= delivered.stream && committed.consumer <= delivered.consumer,
            "the log holds no delivery that has not happened",
        )?;
        require(position.pending.is_consistent(), "pending messages are in order and counted correctly")?;
        require(
            position.policy != AckPolicy::None || position.pending.first().is_none(),
            "a consumer without acks has no pending messages",
        )?;
        require(
            all_pending(&|entry| floor.stream < entry.seq && entry.seq <= delivered.stream),
            "a pending message is above the ack floor and has been delivered",
        )?;
        require(
            all_pending(&|entry| !entry.is_committed() || store.contains(entry.seq)),
            "a message that the log has as pending is in the stream",
        )?;
        require(
            all_pending(&|entry| !position.exhausted.contains(&entry.seq)),
            "a message that reached max_deliver is not pending",
        )?;
        require(
            all_pending(&|entry| entry.unrecorded <= entry.attempts),
            "a message has at least as many deliveries as wait for the log",
        )?;
        let is_waiting = |seq| {
            floor.stream < seq && seq <= committed.stream && store.contains(seq) && !position.is_unacknowledged(seq)
        };
        require(
            position.passed_over.iter().all(|passed_over| passed_over.iter().all(is_waiting)),
            "a message that was passed over is in the stream, above the ack floor, and has no delivery in the log",
        )?;
        require(
            leader.key_search.iter().all(|search| search.queues.is_consistent()),
            "the queues of the keys are counted correctly and within their limits",
        )?;
        require(store.confirms(&self.filter, self.tally), "the tally of matching messages is true")?;
        if !is_leader {
            return require(
                delivered == committed && all_pending(&|entry| entry.unrecorded == 0 && !entry.ack_proposed),
                "a follower's state is that of the log",
            );
        }
        let waits_forever = |entry: &PendingEntry| entry.sent_ns.saturating_add(entry.wait_ns(&self.config)) == PARKED;
        require(
            leader.sweep.is_some() || all_pending(&|entry| !entry.is_forgotten() || waits_forever(entry)),
            "a pending message has a timer, waits for redelivery, or its ack waits for the log",
        )?;
        require(
            leader.ack_due_ns != NEVER || (leader.sweep.is_none() && !leader.is_expiring),
            "the consumer's timer continues unfinished work on the ack waits",
        )?;
        require(
            leader.is_expiring || all_pending(&|entry| leader.ack_due_ns <= entry.due_ns),
            "the consumer's timer covers every ack wait",
        )?;
        let queue: BTreeSet<u64> = leader.redeliveries.iter().copied().collect();
        require(
            all_pending(&|entry| !entry.queued || entry.ack_proposed || queue.contains(&entry.seq)),
            "a message that is marked for redelivery is in the queue, unless it has been acknowledged since",
        )
    }
}

impl Consumers {
    /// Returns the first rule that a consumer breaks. It visits all pending messages.
    pub(crate) fn check_invariants(&self, store: &Store<impl BlockStorage>, is_leader: bool) -> Result<(), String> {
        self.iter_after("").try_for_each(|consumer| {
            consumer.check_invariants(store, is_leader).map_err(|rule| format!("consumer {:?}: {rule}", consumer.name))
        })
    }
}
