//! Connects scrubbing, repairs and rebuilds with the rest of the worker.

use natsfleet_driver::steps::Activity;
use natsfleet_streams::raft::Role;

use crate::maintenance::checkpoints;
use crate::maintenance::repairs::Remedy;
use crate::replication::leader_transfer;
use crate::scheduler::{Event, Wait};
use crate::worker::StreamWorker;

impl StreamWorker {
    pub(super) fn handle_scrub_message(&mut self, sender: &[u8], message: &[u8]) {
        let _step = Activity::Repair.enter();
        let can_send = self.exchange.accepts_packets();
        if self.repairs.handle_message(&self.raft, &mut self.replicas, sender, message, can_send) {
            return;
        }
        for group in self.scrubber.handle_message(&self.raft, &mut self.replicas, sender, message) {
            let reason = if self.replicas.damaged.contains(&group) {
                "its content differs from that of the other replicas"
            } else if self.repairs.wanting_rebuild().any(|other| other == group) {
                "its content is damaged, and the other replicas cannot supply the single messages"
            } else {
                continue;
            };
            if self.lifecycle.rebuild(&mut self.raft, &mut self.replicas, &mut self.snapshots, group, reason) {
                self.replicas.damaged.remove(&group);
                self.repairs.restart(group);
            }
        }
    }

    /// Returns whether a newly elected replica has yet to apply entries of earlier terms.
    pub(super) fn must_wait_to_lead(&self, group: u32) -> bool {
        let follower = self.replicas.get(group).filter(|replica| !replica.is_leader());
        follower.is_some_and(|replica| replica.stream().is_busy() || replica.stream().stall().is_some())
    }

    /// Lets an elected replica lead, if it has had to wait and need not any longer.
    pub(super) fn lead_if_caught_up(&mut self, group: u32) {
        let is_waiting = self.replicas.get(group).is_some_and(|replica| !replica.is_leader() && !replica.is_stopped);
        if is_waiting && self.raft.role(group) == Some(Role::Leader) && !self.must_wait_to_lead(group) {
            self.handle_role_change(group, Role::Leader);
        }
    }

    /// Does a step of a stream's repair if one is due. Returns what the next one waits for.
    pub(super) fn repair(&mut self, group: u32) -> Option<Wait> {
        if self.repairs.due_ns(group) <= self.clock.elapsed_ns() {
            let _step = Activity::Repair.enter_for(group);
            for remedy in self.repairs.advance(&mut self.raft, &mut self.replicas, group) {
                match remedy {
                    Remedy::HandOver(node) => leader_transfer::start(self, group, node),
                    Remedy::Reopen => {
                        self.lifecycle.reopen(&mut self.raft, &mut self.replicas, &mut self.snapshots, group)
                    }
                }
            }
            let has_ended = self.replicas.end_repair(group);
            // The resumed entries may have erased messages or freed blocks.
            checkpoints::on_applied(self, group, 0);
            let stream = self.replicas.get_mut(group).map(|replica| replica.stream_mut());
            if stream
                .is_some_and(|stream| stream.take_accepted_mismatch() || stream.store().repair_awaits_checkpoints())
            {
                self.checkpoints.enqueue([group]);
            }
            self.lead_if_caught_up(group);
            if has_ended {
                self.repairs.restart(group);
                return None;
            }
        }
        Some(Event::Io(group).or_until(self.repairs.due_ns(group)))
    }

    /// Asks again for the rebuilds that have not happened yet.
    pub(super) fn retry_rebuilds(&mut self) {
        let unrepairable = self.repairs.wanting_rebuild();
        for group in self.scrubber.request_rebuilds(&self.raft, &mut self.replicas, unrepairable) {
            leader_transfer::start(self, group, 0);
        }
        self.lifecycle.rebuild_diverged(&mut self.raft, &mut self.replicas, &mut self.snapshots);
    }
}
