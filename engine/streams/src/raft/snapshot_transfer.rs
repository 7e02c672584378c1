//! Snapshot transfer to followers that are too far behind for log replication.

use std::sync::Arc;

use super::log::EntryId;
use super::message::{Append, InstallSnapshot, Message};
use super::progress::{CatchUp, Progress, ProgressState};
use super::replica::{Context, IncomingSnapshot, Replica};
use super::types::{GroupId, PeerId, SnapshotChunk, SnapshotEvent};

impl Context<'_> {
    /// Notifies the stream that the snapshots for `peers` are no longer needed.
    pub fn abort_snapshots(&mut self, group: GroupId, peers: Vec<PeerId>) {
        self.snapshots.extend(peers.into_iter().map(|to| SnapshotEvent::Aborted { group, to }));
    }
}

/// Chunk number in a `SnapshotAck` that asks the leader to restart the transfer.
const RESTART: u32 = u32::MAX;

/// Switches a follower to the snapshot state and requests chunk 0 from the stream.
pub fn start_snapshot(group: GroupId, progress: &mut Progress, events: &mut Vec<SnapshotEvent>) {
    progress.state = ProgressState::Snapshot(Box::default());
    let copies = progress.catch_up.map_or(0, |catch_up| catch_up.copies);
    progress.catch_up = Some(CatchUp { copies, ..CatchUp::default() });
    events.push(SnapshotEvent::ChunkRequested { group, to: progress.peer, number: 0 });
}

impl Replica {
    /// Tells a follower that needs a snapshot which entries of its own log are committed. They may have the only intact
    /// copy of a message, which it can supply once it has applied them (`docs/design/storage.md#repair`).
    pub(super) fn announce_compacted_commit(&mut self, to: PeerId, its_last: EntryId, ctx: &mut Context<'_>) {
        let shared = self.log.find_compacted_match(its_last).filter(|shared| shared.index < self.log.compacted());
        let (Some(EntryId { index: prev, term: prev_term }), commit) = (shared, self.commit) else { return };
        let progress = self.leader_state_mut().and_then(|leader_state| leader_state.progress_mut(to));
        // An append would make the follower abandon a snapshot that has begun.
        let Some(matched) = progress.filter(|progress| progress.snapshot_index().is_none()).map(|one| one.matched)
        else {
            return;
        };
        let append =
            Append { prev, prev_term, commit, matched, min_matched: 0, round: 0, entries: Vec::new(), sync: None };
        self.send(to, Message::Append(append), ctx);
    }

    /// Queues a chunk supplied by the stream.
    pub fn send_snapshot_chunk(&mut self, to: PeerId, chunk: SnapshotChunk, now_ns: u64) {
        let SnapshotChunk { number, index, last, data } = chunk;
        let (term, members) = (self.log.term(index), self.members_at(index).clone());
        let committed = index <= self.commit;
        let Some(progress) = self.leader_state_mut().and_then(|leader_state| leader_state.progress_mut(to)) else {
            return;
        };
        let ProgressState::Snapshot(snapshot) = &mut progress.state else { return };
        if snapshot.number != number || snapshot.chunk.is_some() {
            return;
        }
        if number == 0 {
            let Some(term) = term.filter(|_| committed && index > 0) else { return };
            (snapshot.index, snapshot.term, snapshot.members) = (index, term, members);
            if let Some(catch_up) = &mut progress.catch_up {
                (catch_up.copies, catch_up.advanced_ns) = (catch_up.copies.saturating_add(1), now_ns);
            }
        }
        snapshot.chunk = Some((Arc::new(data), last));
        snapshot.sent_ns = 0;
    }

    /// Records the size of a follower's snapshot for its status.
    pub fn set_snapshot_bytes(&mut self, to: PeerId, bytes: u64) {
        let progress = self.leader_state_mut().and_then(|leader_state| leader_state.progress_mut(to));
        if let Some(catch_up) = progress.and_then(|progress| progress.catch_up.as_mut()) {
            catch_up.total_bytes = bytes;
        }
    }

    /// Returns the follower to probing, because the stream cannot complete the snapshot.
    pub fn restart_snapshot(&mut self, to: PeerId) {
        let progress = self.leader_state_mut().and_then(|leader_state| leader_state.progress_mut(to));
        if let Some(progress) = progress.filter(|progress| matches!(progress.state, ProgressState::Snapshot(_))) {
            progress.become_probe(progress.next);
        }
    }

    pub(super) fn handle_snapshot_ack(&mut self, from: PeerId, index: u64, number: u32, ctx: &mut Context<'_>) {
        let (group, commit) = (self.group, self.commit);
        let Some(progress) = self.leader_state_mut().and_then(|leader_state| leader_state.progress_mut(from)) else {
            return;
        };
        (progress.last_contact_ns, progress.answered_ns) = (ctx.now_ns, Some(ctx.now_ns));
        let ProgressState::Snapshot(snapshot) = &mut progress.state else { return };
        if snapshot.index == index && number == RESTART {
            progress.become_probe(progress.next);
            return ctx.abort_snapshots(group, vec![from]);
        }
        if snapshot.index != index || snapshot.number != number {
            return;
        }
        let Some((data, is_last)) = snapshot.chunk.take() else { return };
        if is_last {
            progress.finish_snapshot(index);
        } else {
            snapshot.number += 1;
            ctx.snapshots.push(SnapshotEvent::ChunkRequested { group, to: from, number: snapshot.number });
        }
        progress.catch_up.iter_mut().for_each(|catch_up| catch_up.copied_bytes += data.len() as u64);
        progress.record_advance(commit, ctx.now_ns);
    }

    pub(super) fn handle_install_snapshot(&mut self, leader: PeerId, chunk: InstallSnapshot, ctx: &mut Context<'_>) {
        let InstallSnapshot { index, index_term, members, number, last, data } = chunk;
        if index <= self.commit {
            // The log has caught up in the meantime. Committed entries always match the leader's.
            return self.send(leader, Message::AppendAccepted { matched: self.commit, round: 0 }, ctx);
        }
        // A leader that begins again at the same index can have other files, so the two transfers must not be mixed.
        let leader_term = self.term;
        let checksum = natsfleet_checksum::crc32c(&data);
        let current = self.incoming_snapshot.as_ref().filter(|incoming| {
            let is_other_content = incoming.number == number && incoming.checksum != checksum;
            (incoming.leader, incoming.leader_term, incoming.index) == (leader, leader_term, index) && !is_other_content
        });
        match current {
            Some(incoming) if incoming.number == number => {
                if !incoming.busy {
                    self.send(leader, Message::SnapshotAck { index, number }, ctx);
                }
                return;
            }
            Some(incoming) if incoming.number + 1 == number && !incoming.busy => {}
            _ if number == 0 => {}
            Some(incoming) if number <= incoming.number + 1 => return,
            // This process missed the start of the transfer, or a late duplicate of chunk 0 has rewound it.
            _ => return self.send(leader, Message::SnapshotAck { index, number: RESTART }, ctx),
        }
        self.incoming_snapshot = Some(Box::new(IncomingSnapshot {
            leader,
            leader_term,
            index,
            term: index_term,
            members,
            number,
            checksum,
            last,
            busy: true,
        }));
        let data = Arc::unwrap_or_clone(data);
        ctx.snapshots.push(SnapshotEvent::ChunkReceived { group: self.group, index, number, last, data });
    }

    /// Acknowledges a chunk that the stream has stored. After the last one, the snapshot is installed.
    pub fn ack_snapshot_chunk(&mut self, number: u32, ctx: &mut Context<'_>) {
        let Some(incoming) =
            self.incoming_snapshot.as_mut().filter(|incoming| incoming.number == number && incoming.busy)
        else {
            return;
        };
        incoming.busy = false;
        let IncomingSnapshot { leader, index, last, .. } = **incoming;
        if let Some(incoming) = self.incoming_snapshot.take_if(|_| last) {
            // No entries were delivered during the transfer, so the stream is exactly at `index`.
            (self.applying_index, self.checkpoint) = (index, index);
            if index < self.log.last_index() && self.log.term(index) == Some(incoming.term) {
                // The later entries arrived while the chunk was stored, and their leader may count on this replica.
                (self.commit, self.hard_state_dirty) = (self.commit.max(index), true);
            } else if index > self.commit {
                self.log.reset(index, incoming.term);
                self.members = vec![(index, incoming.members)];
                (self.commit, self.logged, self.stable) = (index, index, index);
                self.hard_state_dirty = true;
            }
        }
        self.send(leader, Message::SnapshotAck { index, number }, ctx);
    }
}
