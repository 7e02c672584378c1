//! Log replication: the entries, heartbeats and snapshot chunks that leaders send.

use super::log::{Entry, RaftLog, Slot};
use super::message::{Append, Envelope, InstallSnapshot, Message, SyncTerms};
use super::progress::{LeaderState, Progress, ProgressState};
use super::replica::{RaftState, Replica};
use super::snapshot_transfer::start_snapshot;
use super::transport::Nodes;
use super::types::{GroupId, Notice, PeerId};
use super::wal_reads::{read_slots, WalReads};
use super::MultiRaft;
use crate::wal::{LogPosition, RecordReads, Wal, WalFiles};

/// Soft limit on entry bytes per message; the last entry may exceed it.
const MESSAGE_BYTES: usize = 512 << 10;
/// What flow control counts for an entry besides its payload.
const ENTRY_OVERHEAD_BYTES: usize = 16;
/// An unacknowledged chunk is resent after this many heartbeat intervals.
const CHUNK_RETRY_HEARTBEATS: u64 = 8;

/// The leader's fields needed to build messages.
#[derive(Clone, Copy)]
struct Sender {
    group: GroupId,
    me: PeerId,
    term: u64,
    commit: u64,
    min_matched: u64,
    sync: Option<SyncTerms>,
    now_ns: u64,
    heartbeat_ns: u64,
    /// Limit on the bytes in flight to a follower that is catching up.
    catch_up_share: usize,
}

impl Sender {
    fn send(&self, to: PeerId, message: Message, nodes: &mut Nodes) {
        nodes.send(&Envelope { group: self.group, from: self.me, to, term: self.term, message });
    }
}

impl<F: WalFiles> MultiRaft<F> {
    /// Sends pending entries to followers. They need not be durable locally, because the leader counts itself only
    /// after its fsync.
    pub(super) fn replicate(&mut self, now_ns: u64) {
        for &group in &self.dirty {
            let Some(replica) = self.replicas.get_mut(&group) else { continue };
            let Replica { me, term, commit, min_matched, log, state, durability, .. } = &mut **replica;
            let RaftState::Leader(leader_state) = state else {
                self.catch_up.set_lagging(group, 0);
                continue;
            };
            // A node that has lost its log is alive, but never answers under its earlier peer ID.
            let is_responding = |progress: &Progress| {
                progress.answered_ns.is_some_and(|at_ns| now_ns < at_ns + self.settings.election_timeout_ns)
            };
            let lagging = leader_state.followers.iter().filter(|progress| {
                progress.is_catching_up(*commit)
                    && is_responding(progress)
                    && self.nodes.is_alive(progress.peer.node, now_ns)
            });
            self.catch_up.set_lagging(group, lagging.count());
            let heartbeat_ns = self.settings.heartbeat_ns;
            let sender = Sender {
                group,
                me: *me,
                term: *term,
                commit: *commit,
                min_matched: *min_matched,
                sync: Some(durability.terms).filter(|terms| terms.interval_ns > 0 || durability.forced_to > *commit),
                now_ns,
                heartbeat_ns,
                catch_up_share: self.catch_up.share(),
            };
            let LeaderState { followers, round, send_heartbeat, .. } = &mut **leader_state;
            let send_heartbeat = std::mem::take(send_heartbeat);
            for progress in followers {
                let parts = (&mut self.wal, &mut self.wal_reads, &mut self.nodes);
                let result = send(&sender, progress, log, *round, send_heartbeat, parts);
                let needs_snapshot = result.is_err() || progress.next <= log.compacted();
                if needs_snapshot
                    && is_responding(progress)
                    && self.nodes.is_alive(progress.peer.node, now_ns)
                    && !matches!(progress.state, ProgressState::Snapshot(_))
                {
                    self.notices.extend(result.err());
                    start_snapshot(group, progress, &mut self.snapshots);
                }
            }
        }
    }
}

/// Sends one follower as much as flow control allows. The error identifies an unreadable WAL range.
fn send<F: WalFiles>(
    sender: &Sender,
    progress: &mut Progress,
    log: &RaftLog,
    round: u64,
    mut send_heartbeat: bool,
    (wal, wal_reads, nodes): (&mut Wal<F>, &mut WalReads, &mut Nodes),
) -> Result<(), Notice> {
    let is_alive = nodes.is_alive(progress.peer.node, sender.now_ns);
    if let (ProgressState::Snapshot(snapshot), true) = (&mut progress.state, is_alive) {
        let due_ns = snapshot.sent_ns + CHUNK_RETRY_HEARTBEATS * sender.heartbeat_ns;
        if let Some((data, last)) = snapshot.chunk.as_ref().filter(|_| snapshot.sent_ns == 0 || sender.now_ns >= due_ns)
        {
            let chunk = InstallSnapshot {
                index: snapshot.index,
                index_term: snapshot.term,
                members: snapshot.members.clone(),
                number: snapshot.number,
                last: *last,
                data: data.clone(),
            };
            snapshot.sent_ns = sender.now_ns.max(1);
            sender.send(progress.peer, Message::InstallSnapshot(chunk), nodes);
        }
    }
    if !is_alive || !(log.compacted() + 1..=log.last_index()).contains(&progress.next) {
        progress.reads = None;
    }
    // If the next entry is compacted, heartbeats refer to the compacted index instead.
    let is_behind = progress.next <= log.compacted();
    let limit = if progress.is_catching_up(sender.commit) { sender.catch_up_share } else { usize::MAX };
    while send_heartbeat || !is_behind && is_alive && progress.window(limit) > 0 && progress.next <= log.last_index() {
        let prev = if is_behind { log.compacted() } else { progress.next - 1 };
        let mut append = Append {
            prev,
            prev_term: log.term(prev).unwrap_or(0),
            commit: sender.commit,
            matched: progress.matched,
            min_matched: sender.min_matched,
            round,
            entries: Vec::new(),
            sync: sender.sync,
        };
        if is_alive && !is_behind {
            let slots = next_slots(log, prev, progress.window(limit).min(MESSAGE_BYTES));
            append.entries = take_entries(slots, &mut progress.reads, sender.group, (wal, wal_reads))?;
        }
        if append.entries.is_empty() && !send_heartbeat {
            break;
        }
        let bytes = append.entries.iter().map(|entry| entry.data.len() + ENTRY_OVERHEAD_BYTES).sum();
        progress.sent_commit = sender.commit;
        progress.record_sent(prev + append.entries.len() as u64, bytes);
        sender.send(progress.peer, Message::Append(append), nodes);
        send_heartbeat = false;
    }
    Ok(())
}

/// Iterates over the entries after `prev`, up to the one that reaches `bytes_max`.
fn next_slots(log: &RaftLog, prev: u64, bytes_max: usize) -> impl Iterator<Item = &Slot> + Clone {
    (prev + 1..).map_while(|index| log.slot(index)).scan(0, move |bytes, slot| {
        let before = std::mem::replace(bytes, *bytes + slot.bytes as usize + ENTRY_OVERHEAD_BYTES);
        (before < bytes_max).then_some(slot)
    })
}

/// Returns those of the entries that are in memory, up to the first that is not. If that is the very first, another
/// thread reads them all, and the group is processed again when it has.
fn take_entries<'a, F: WalFiles>(
    slots: impl Iterator<Item = &'a Slot> + Clone,
    reads: &mut Option<RecordReads>,
    group: GroupId,
    (wal, wal_reads): (&mut Wal<F>, &mut WalReads),
) -> Result<Vec<Entry>, Notice> {
    let is_loaded = |slot: &Slot, reads: &Option<RecordReads>| {
        slot.data.is_some() || reads.as_ref().is_some_and(|reads| reads.covers(slot.position))
    };
    let Some(first) = slots.clone().next() else { return Ok(Vec::new()) };
    if !is_loaded(first, reads) && reads.as_ref().is_none_or(RecordReads::has_ended) {
        let started = reads.insert(read_slots(wal, slots.clone()));
        wal_reads.for_followers.extend((!started.has_ended()).then(|| (group, started.clone())));
    }
    if !is_loaded(first, reads) {
        return Ok(Vec::new());
    }
    let reads = reads.take();
    let entries = slots.take_while(|slot| is_loaded(slot, &reads)).map(|slot| {
        let data = slot.data.clone().or_else(|| wal.read_from(reads.as_ref()?, slot.position, slot.bytes));
        let LogPosition { segment, offset } = slot.position;
        let corrupt =
            || Notice::Corrupt { segment, from: offset.into(), to: u64::from(offset) + u64::from(slot.bytes) };
        Ok(Entry { term: slot.term, entry_type: slot.entry_type, data: data.ok_or_else(corrupt)? })
    });
    entries.collect()
}
