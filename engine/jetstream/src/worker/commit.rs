//! The Raft side of the worker loop: proposes entries, persists them and handles the resulting `Ready`.

use std::sync::Arc;
use std::time::Duration;

use natsfleet_driver::host;
use natsfleet_driver::steps::Activity;
use natsfleet_streams::entry;
use natsfleet_streams::raft::{
    CommittedEntry, Notice, PayloadPlan, PayloadPlanner, Ready, Role, SnapshotEvent, UnappliedEntry,
};
use natsfleet_streams::stream::PlanLimits;

use crate::exchange::events::unavailable;
use crate::interface::RoleName;
use crate::interface::{Incident, IncidentKind};
use crate::interface::{OperationReply, Reply, StreamEvent};
use crate::maintenance::checkpoints;
use crate::replicas::table::Replicas;
use crate::replicas::tasks::{Apply, Entry};
use crate::replication::{catch_up, leader_transfer, status};
use crate::scheduler::Event;
use crate::storage::wal::{describe_corruption, META};
use crate::worker::StreamWorker;

/// The worker blocks on a write that takes longer. Its heartbeats then stop, and other nodes take over its groups.
const STALL_MAX: Duration = Duration::from_secs(5);
/// A stream adds this much to one write only if its publishers are faster than the disk. Compaction leaves a block of this
/// size alone.
const PLAN_LIMITS: PlanLimits = PlanLimits { file_bytes_min: 2 << 20, message_bytes_min: 1 << 10 };

impl StreamWorker {
    /// Lets large writes run in the background. Without this, `commit` always waits for its fsync.
    pub(crate) fn enable_background_writes(&mut self) {
        let exchange = Arc::clone(&self.exchange);
        self.raft.files().enable_threads(move || exchange.wake_worker());
    }

    /// Like `commit`, but returns only when no write is in flight and no stream is busy or paused.
    pub(super) fn commit_and_wait(&mut self) {
        let is_unfinished = |Self { raft, replicas, .. }: &Self| {
            raft.is_writing() || replicas.has_unfinished() || !raft.paused().is_empty()
        };
        self.commit();
        while is_unfinished(self) && self.state != super::State::Halted {
            self.raft.files().has_write_ended(true);
            // A busy stream waits for a read on another thread.
            host::before_polling_again();
            self.run_jobs_before_commit();
            self.commit();
            self.run_jobs_after_commit();
        }
    }

    /// Writes all pending entries with one fsync, or leaves them for the next write if one is in flight. Applies the
    /// entries that are committed.
    pub(super) fn commit(&mut self) {
        let _step = Activity::Raft.enter();
        let is_stalled = self.raft.files().writing_for().is_some_and(|duration| duration > STALL_MAX);
        if self.raft.files().has_write_ended(is_stalled) {
            self.exchange.release_taken();
            self.stall_timer.on_write_end();
        }
        self.snapshots.remove_abandoned(&self.raft);
        self.proposer.propose_all(&mut self.raft, &mut self.replicas);
        let (now_ns, mut ready) = (self.clock.elapsed_ns(), std::mem::take(&mut self.ready));
        self.raft.set_paused(self.replicas.paused(), now_ns);
        self.raft.tick(now_ns);
        self.replicas.has_changed |= !self.raft.changed_groups().is_empty();
        self.send_notes();
        self.raft.take_early_packets(now_ns, &mut ready.packets);
        self.send_packets(&mut ready, now_ns);
        // Send output that does not depend on the fsync first.
        self.replicas.flush_outgoing(&self.exchange);
        let is_enabled = self.space.is_ample();
        self.raft.ready_with(now_ns, &mut ready, &mut BlockPlanner { replicas: &mut self.replicas, is_enabled });
        // Peers are waiting for acks of the entries just persisted.
        self.send_packets(&mut ready, now_ns);
        self.replicas.flush_outgoing(&self.exchange);
        let is_writing = self.raft.is_writing();
        if is_writing {
            self.stall_timer.on_writing(self.raft.writing_bytes());
        } else {
            self.exchange.release_taken();
            self.stall_timer.on_write_end();
        }
        if !self.raft.has_unsynced_removals() {
            self.lifecycle.delete_removed_files(&self.raft);
        }
        if let Some(stamp) = self.stamp.take_if(|_| self.raft.fault().is_none() && !is_writing) {
            // If this fails the old stamp stays, which at worst costs another rejoin.
            if let Err(error) = stamp.renew() {
                self.events.warn(format!("the stamp that reveals a copied store cannot be replaced: {error}"));
            }
        }
        let applied: usize = ready.committed.iter().map(|entry| entry.data.len()).sum();
        self.handle_ready(&mut ready);
        self.space.on_applied(&mut self.raft, &self.replicas, &mut self.checkpoints, applied as u64);
        self.ready = ready;
    }

    fn send_packets(&mut self, ready: &mut Ready, now_ns: u64) {
        let choose_path = |node, packet: &[u8]| self.raft.choose_path(node, packet, now_ns);
        self.peers.send_packets(&mut self.replicas, &self.exchange, &mut self.node_clock, ready, choose_path);
    }

    fn handle_ready(&mut self, ready: &mut Ready) {
        for snapshot in ready.snapshots.drain(..) {
            match snapshot {
                SnapshotEvent::ChunkRequested { group: META, to, number } => {
                    self.meta.send_chunk(&mut self.raft, to, number)
                }
                SnapshotEvent::Aborted { group: META, to } => self.meta.drop_snapshot(to),
                SnapshotEvent::ChunkReceived { group: META, index, number, last, data } => {
                    self.meta.receive_chunk(&mut self.raft, (index, number), last, &data);
                }
                _ => self.handle_snapshot_event(snapshot),
            }
        }
        for (group, file) in ready.payload_files.drain(..) {
            if let Some(replica) = self.replicas.get_mut(group) {
                replica.stream_mut().confirm_block(file);
            }
        }
        for CommittedEntry { group, index, term, data } in ready.committed.drain(..) {
            if group == META {
                let replaced = self.meta.on_committed(index, term);
                self.events.fail_requests(replaced);
                self.events.push([StreamEvent::MetaEntryCommitted { index, data: data.to_vec() }]);
                continue;
            }
            if !entry::is_supported(&data) {
                self.apply_queued(&[]);
                self.state = super::State::Halted;
                return self.events.report_incident(group, Incident { index, ..IncidentKind::UnknownFormat.bare() });
            }
            if self.can_apply(group, index, &data) {
                self.replicas.queue_entry(group, Entry { index, data });
            }
        }
        let granted = self.replicas.take_granted();
        self.apply_queued(&granted);
        self.direct_gets.report_readable(&self.raft, &self.replicas, &mut ready.readable_changed);
        for (group, role) in ready.roles.drain(..) {
            // The next `Ready` reports that a stopped replica has stepped down.
            if role != Role::Leader || !self.replicas.get(group).is_some_and(|replica| replica.is_stopped) {
                self.handle_role_change(group, role);
            }
        }
        granted.into_iter().for_each(|group| self.lead_if_caught_up(group));
        ready.leaving.drain(..).for_each(|group| leader_transfer::start(self, group, 0));
        ready.advanced.drain(..).for_each(|group| self.scheduler.wake(Event::Advanced(group)));
        for (_, request_id, index) in ready.reads.drain(..) {
            self.events
                .respond(request_id, index.map(|_| Reply::Operation(OperationReply::Done(()))).ok_or_else(unavailable));
        }
        self.checkpoints.enqueue(ready.needs_checkpoint.drain(..));
        self.events.push(ready.members.drain(..).map(|change| {
            let nodes = change.voters.iter().map(|peer| peer.node).collect();
            StreamEvent::MembershipChanged { group: change.group, change_id: change.change_id, nodes }
        }));
        ready.notices.drain(..).for_each(|notice| self.handle_notice(&notice));
    }

    /// Applies the queued entries, after a step of each unfinished stream whose turn has come.
    fn apply_queued(&mut self, granted: &[u32]) {
        let all_applied = self.replicas.apply_queued(granted);
        // This goes before checkpoints are started, because a snapshot cannot begin while its stream writes one.
        granted.iter().for_each(|&group| self.end_step(group));
        for applied in all_applied {
            self.scrubber.on_applied(&self.raft, &mut self.replicas, &applied);
            let Apply { group, entries, .. } = applied;
            let bytes = entries.iter().map(|entry| entry.data.len()).sum();
            checkpoints::on_applied(self, group, bytes);
            self.replicas.recycle_buffers(entries);
        }
    }

    /// Stops the group at an entry that its stream cannot apply. A restart tries again, with a later release perhaps.
    fn can_apply(&mut self, group: u32, index: u64, data: &[u8]) -> bool {
        let Some(replica) = self.replicas.get_mut(group).filter(|replica| replica.stream().applied() < index) else {
            return true;
        };
        if replica.is_stopped {
            return false;
        }
        let Err(reason) = replica.stream().check_entry(data) else { return true };
        replica.is_stopped = true;
        self.raft.stop(group, index - 1, self.clock.elapsed_ns());
        self.direct_gets.remove(&mut self.replicas, group);
        self.events.report_incident(group, Incident { index, reason, ..IncidentKind::Stopped.bare() });
        self.events.report_incident(group, IncidentKind::Unreadable.bare());
        false
    }

    fn handle_notice(&mut self, notice: &Notice) {
        self.reencryption.on_notice(notice);
        match *notice {
            Notice::WriteFailed(_) | Notice::Resumed => self.space.report_failure(&self.raft),
            Notice::Recovered { group, last } => {
                self.events.report_incident(group, Incident { last, ..IncidentKind::Recovered.bare() })
            }
            Notice::UnsyncedTail { group } => _ = self.lifecycle.unsynced.insert(group),
            Notice::Diverged { group: META } => self.events.report_incident(META, IncidentKind::Diverged.bare()),
            Notice::Diverged { group } => {
                self.lifecycle.diverged.insert(group);
                self.lifecycle.rebuild_diverged(&mut self.raft, &mut self.replicas, &mut self.snapshots);
            }
            Notice::CatchUpGivenUp { group, node, cause } => {
                self.events.warn(catch_up::describe_give_up(&self.replicas, group, node, cause))
            }
            Notice::Restarted { .. } => self.scrubber.restart_all(&self.replicas),
            Notice::Quarantined { .. } => {
                self.events.report_incident(
                    META,
                    Incident {
                        reason: describe_corruption(notice).unwrap_or_default(),
                        path: "log/quarantine".into(),
                        ..IncidentKind::Quarantined.bare()
                    },
                );
            }
            _ => self.events.push(describe_corruption(notice).map(|text| StreamEvent::StorageWarning { text })),
        }
    }

    pub(super) fn handle_role_change(&mut self, group: u32, role: Role) {
        let _step = Activity::RoleChange.enter_for(group);
        let role = if role == Role::Leader && self.must_wait_to_lead(group) { Role::Follower(None) } else { role };
        let is_leader = role == Role::Leader;
        if !is_leader {
            leader_transfer::on_stepped_down(self, group);
        }
        if group == META {
            if !is_leader {
                let request_ids = self.meta.take_pending_requests();
                self.events.fail_requests(request_ids);
            }
            if let Role::Follower(Some(_)) = role {
                self.meta.on_following(&mut self.raft);
            }
        } else if let Some(replica) = self.replicas.get(group) {
            if is_leader && self.node_clock.observe_stored(replica.stream().time_ns()) {
                self.decide_time();
            }
            if is_leader {
                self.report_term(group, role);
                self.replicas.set_leader(group, true);
                let format = self.proposer.format;
                self.replicas.update(group, |stream, effects| stream.propose_conversion(format, effects));
                self.resume_converted(group);
            } else {
                self.replicas.set_leader(group, false);
                self.report_term(group, role);
            }
            self.scrubber.restart(&self.replicas, group);
        } else {
            // `open_stream` reports the role.
            return;
        }
        let leader = status::leader(&self.raft, Some(role));
        let role = match role {
            Role::Leader => RoleName::Leader,
            Role::Follower(_) => RoleName::Follower,
            Role::NonMember => RoleName::NonMember,
        };
        self.events.push([StreamEvent::RoleChanged { group, role, leader, term: self.raft.term(group) }]);
    }
}

/// Decides when a WAL write puts payloads into files that become the streams' blocks, by asking each stream.
/// See `docs/design/storage.md#payload-files`.
struct BlockPlanner<'a> {
    replicas: &'a mut Replicas,
    /// The free disk space allows payload files.
    is_enabled: bool,
}

impl PayloadPlanner for BlockPlanner<'_> {
    fn bytes_min(&self) -> usize {
        if self.is_enabled {
            PLAN_LIMITS.file_bytes_min
        } else {
            usize::MAX
        }
    }

    fn prepare(&mut self, group: u32, entries: &[UnappliedEntry<'_>]) {
        if let Some(replica) = self.replicas.get_mut(group).filter(|replica| !replica.is_stopped) {
            replica.stream_mut().draft_blocks(entries, PLAN_LIMITS);
        }
    }

    fn plan(&mut self, group: u32, entries: &[UnappliedEntry<'_>]) -> Vec<PayloadPlan> {
        let replica = self.replicas.get_mut(group).filter(|replica| !replica.is_stopped);
        replica.map_or_else(Vec::new, |replica| replica.stream_mut().plan_blocks(entries, PLAN_LIMITS))
    }
}
