//! Repairs a replica's unreadable messages from the other replicas (`docs/design/storage.md#repair`).
//!
//! The caller keeps a [`Repair`] for a stream while [`Stream::needs_repair`] holds, calls [`Repair::poll`] when it is
//! due and carries out the [`Action`]s. It passes requests from other nodes to [`answer`], and their responses to
//! [`Repair::on_response`]. Messages may be lost, repeated or reordered.

mod inquiry;
#[cfg(test)]
mod tests;
mod wire;

use crate::store::{BlockStorage, RepairedBlock, SeqSet, Store, Unreadable, SEQUENCE_MAX};
use crate::stream::{Effects, Stream};
use inquiry::{Inquiry, Progress};
use wire::{Request, Response};

/// Interval of retries after an error of the operating system, and of the checks for timeouts.
const RETRY_NS: u64 = 100_000_000;
const WRITE_RETRY_NS: u64 = 500_000_000;
/// Nothing is declared lost sooner than this, so that a file which is just being copied into place is not given up.
const LOSS_DELAY_NS: u64 = 500_000_000;
/// A leader whose reads have failed for this long hands over to a replica that can read.
const READ_ERRORS_NS: u64 = 1_000_000_000;
/// An entry waits for a read error to pass until this much time has gone by, or this much is queued behind it.
const STALL_NS_MAX: u64 = 60_000_000_000;
const BACKLOG_BYTES_MAX: usize = 128 << 20;
/// The pause after handing over. It doubles each time, so that damage cannot keep a group electing.
const HANDOVER_PAUSE_NS: u64 = 10_000_000_000;
/// Limits of one response, of the copies that wait for the disk, and of the messages in one declaration.
const RESPONSE_BYTES: usize = 1 << 20;
const RESPONSE_SEQS_MAX: usize = 8192;
const COPIED_BYTES_MAX: usize = 64 << 20;
const LOSS_SEQS_MAX: usize = 16_384;
/// Stands for a mirror's next copy in a request. A replica whose swap has stopped at damage answers that it is corrupt.
const NEXT_COPY_SEQ: u64 = SEQUENCE_MAX;

/// Another member of the stream's group.
#[derive(Debug, Clone, Copy)]
pub struct Peer {
    /// Its node.
    pub node: u32,
    /// Whether it is a voter.
    pub is_voter: bool,
    /// Whether Raft hears from it. A follower knows that only of its leader.
    pub is_reachable: bool,
}

/// What Raft knows about the stream's group.
#[derive(Debug, Clone, Default)]
pub struct GroupView {
    /// The local replica's term.
    pub term: u64,
    /// Whether the local replica leads, and has been given all entries of earlier terms.
    pub is_leader: bool,
    /// The other voters, and on the leader all other members.
    pub peers: Vec<Peer>,
}

/// What the caller of [`Repair::poll`] must do or report.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Send a request to a node, for [`answer`].
    Send {
        /// The receiver.
        node: u32,
        /// The request.
        request: Vec<u8>,
    },
    /// Transfer leadership to this node.
    HandOver(u32),
    /// Damage or a read error was found.
    Found(String),
    /// A block is durably repaired.
    Repaired(RepairedBlock),
    /// An entry has declared these messages lost.
    Lost(SeqSet),
    /// Replace the stream: open its files anew, call [`Stream::examine_indexes`], and apply the log up to
    /// [`Stream::last_committed`] of the old one. The request is repeated until then.
    Reopen,
}

/// The repair of one replica.
#[derive(Debug)]
pub struct Repair {
    inquiry: Inquiry,
    started_ns: u64,
    due_ns: u64,
    read_due_ns: u64,
    write_due_ns: u64,
    has_write_failed: bool,
    read_error_since_ns: Option<u64>,
    is_round_complete: bool,
    /// The messages proposed as lost in this round.
    declared: SeqSet,
    /// A peer whose copy did not match the index, so that one of the two has diverged.
    mismatched: Option<u32>,
    wants_rebuild: bool,
    /// The messages for which a replay of the log was requested, and whether that request is still open.
    replayed: SeqSet,
    wants_replay: bool,
    handover_due_ns: u64,
    handover_pause_ns: u64,
}

/// Answers another node's request. `stream` is `None` if this node has no usable replica now, and `term` is its term.
pub fn answer<B: BlockStorage>(stream: Option<&mut Stream<B>>, term: u64, request: &[u8]) -> Option<Vec<u8>> {
    let request = Request::decode(request)?;
    let mut response = Response { id: request.id, ..Response::default() };
    // A replica in another term may hold another history.
    let Some(stream) = stream.filter(|_| term == request.term) else {
        return Some(Response { covered: request.seqs, ..response }.encode());
    };
    response.applied = stream.applied();
    let store = stream.store_mut();
    for seq in request.seqs.iter().take(RESPONSE_SEQS_MAX) {
        if response.messages.len() >= RESPONSE_BYTES {
            break;
        }
        response.covered.insert(seq);
        if seq == NEXT_COPY_SEQ && store.has_damaged_next_copy() {
            response.corrupt.insert(seq);
            continue;
        }
        if seq > store.totals().last_seq {
            response.unreached.insert(seq);
            continue;
        }
        match store.message(seq) {
            Ok(Some(message)) => response.push_message(&message),
            Ok(None) => match store.removed_message(seq) {
                Some(message) => response.push_message(&message),
                None => response.removed.insert(seq),
            },
            Err(Unreadable { system_error: None, .. }) => response.corrupt.insert(seq),
            Err(Unreadable { system_error: Some(_), .. }) => {}
        }
    }
    Some(response.encode())
}

/// Replaces damaged messages with those of `replayed`, another instance of the same replica.
pub fn copy_from<B: BlockStorage, R: BlockStorage>(stream: &mut Stream<B>, replayed: &mut Stream<R>) {
    for seq in stream.store().corrupt().clone().iter() {
        if let Ok(Some(message)) = replayed.store_mut().message(seq) {
            // Without the copy, the message is declared lost.
            let _accepted = stream.store_mut().accept_copy(message);
        }
    }
}

impl Repair {
    /// Starts a repair. `seed` must differ from that of the stream's earlier repairs, also across restarts.
    pub fn new(seed: u64, now_ns: u64) -> Self {
        Self {
            inquiry: Inquiry::new(seed >> 1),
            started_ns: now_ns,
            due_ns: now_ns,
            read_due_ns: now_ns + RETRY_NS,
            write_due_ns: now_ns,
            has_write_failed: false,
            read_error_since_ns: None,
            is_round_complete: false,
            declared: SeqSet::default(),
            mismatched: None,
            wants_rebuild: false,
            replayed: SeqSet::default(),
            wants_replay: false,
            handover_due_ns: now_ns,
            handover_pause_ns: HANDOVER_PAUSE_NS,
        }
    }

    /// Returns when `poll` is next due.
    pub fn due_ns(&self) -> u64 {
        self.due_ns
    }

    /// Returns whether this follower cannot be repaired by record, and must be rebuilt from its leader.
    pub fn wants_rebuild(&self) -> bool {
        self.wants_rebuild
    }

    /// Returns true once if messages are about to be declared lost that the local log may still hold. The caller should
    /// then replay the log onto the last checkpoint, without writing files, and pass the result to [`copy_from`].
    pub fn take_replay_request(&mut self) -> bool {
        std::mem::take(&mut self.wants_replay)
    }

    /// Returns whether a snapshot may replace the files of `peer`: it holds no message that `stream` cannot read.
    pub fn permits_snapshot<B: BlockStorage>(&self, stream: &Stream<B>, peer: &Peer, now_ns: u64) -> bool {
        let corrupt = stream.store().corrupt();
        corrupt.is_empty() || self.is_exempt(peer, now_ns) || self.inquiry.holds_none_of(peer.node, corrupt)
    }

    /// A new member on an earlier release cannot be asked, but has nothing either.
    fn is_exempt(&self, peer: &Peer, now_ns: u64) -> bool {
        !peer.is_voter && self.inquiry.lacks_support(peer, now_ns)
    }

    /// Takes the messages in a response from `node`. `poll` is due afterwards.
    pub fn on_response<B: BlockStorage>(&mut self, stream: &mut Stream<B>, node: u32, response: &[u8]) {
        let Some(mut response) = Response::decode(response) else { return };
        if stream.has_started_over_since(response.applied) {
            response.mark_unreached();
        }
        if !self.inquiry.on_response(node, &response) {
            return;
        }
        for message in response.messages() {
            if stream.store_mut().accept_copy(message).is_err() {
                self.mismatched = Some(node);
            }
        }
        self.due_ns = 0;
    }

    /// Does a bounded amount of work. `out` takes the output of resumed entries, and the proposal of a loss.
    pub fn poll<B: BlockStorage>(
        &mut self,
        stream: &mut Stream<B>,
        view: &GroupView,
        now_ns: u64,
        out: &mut Effects,
    ) -> Vec<Action> {
        let mut actions = Vec::new();
        self.due_ns = now_ns + RETRY_NS;
        if now_ns >= self.read_due_ns {
            self.read_due_ns = now_ns + RETRY_NS;
            stream.retry_indexes();
            stream.store_mut().retry_reads();
        }
        stream.store_mut().copy_damaged_from_tier();
        self.read_error_since_ns = stream.store().read_error().map(|_| self.read_error_since_ns.unwrap_or(now_ns));
        if !stream.must_reopen() {
            let lacked_subjects = stream.store().check_index().is_err();
            self.work_on_files(stream.store_mut(), now_ns, &mut actions);
            if lacked_subjects {
                stream.recount_pending();
            }
        } else if !stream.store().lacks_index() && now_ns >= self.write_due_ns {
            self.write_due_ns = now_ns + WRITE_RETRY_NS;
            actions.push(Action::Reopen);
        }
        let applied = stream.applied();
        stream.resume(out);
        if stream.applied() > applied {
            self.due_ns = now_ns;
        }
        actions.extend(stream.store_mut().take_findings().into_iter().map(Action::Found));
        actions.extend(Some(stream.take_losses()).filter(|seqs| !seqs.is_empty()).map(Action::Lost));
        if self.inquiry.renew(now_ns) {
            self.declared = SeqSet::default();
        }
        let has_room = stream.store().copied_bytes() < COPIED_BYTES_MAX;
        let mut wanted = if has_room { stream.store().unreadable() } else { SeqSet::default() };
        // The answers say how far each peer has applied the log.
        stream.replay_mismatch().into_iter().for_each(|seq| wanted.insert(seq));
        if stream.store().has_damaged_next_copy() {
            wanted.insert(NEXT_COPY_SEQ);
        }
        let progress = self.inquiry.advance(&wanted, view, now_ns);
        self.is_round_complete = matches!(progress, Progress::Complete);
        match progress {
            Progress::Ask(node, request) => actions.push(Action::Send { node, request: request.encode() }),
            Progress::Waiting => {}
            Progress::Complete => self.conclude(stream, view, now_ns, out, &mut actions),
        }
        // Only a follower is rebuilt, and only while something is wrong with it.
        self.wants_rebuild &= !view.is_leader && (stream.is_corrupt() || stream.stall().is_some());
        actions
    }

    /// Examines or replaces at most one block.
    fn work_on_files<B: BlockStorage>(&mut self, store: &mut Store<B>, now_ns: u64, actions: &mut Vec<Action>) {
        let blocks = store.repairable_blocks(self.is_round_complete).into_iter();
        for block in blocks.filter(|_| now_ns >= self.write_due_ns).collect::<Vec<_>>() {
            match store.repair_block(block) {
                Ok(None) => {}
                Ok(Some(repaired)) => {
                    (self.due_ns, self.has_write_failed) = (now_ns, false);
                    return actions.push(Action::Repaired(repaired));
                }
                Err(error) => {
                    self.write_due_ns = now_ns + WRITE_RETRY_NS;
                    if !std::mem::replace(&mut self.has_write_failed, true) {
                        actions.push(Action::Found(format!("block {block} cannot be repaired yet: {error}")));
                    }
                }
            }
        }
        if store.examine_next() {
            self.due_ns = now_ns;
        }
    }

    /// Decides what to do about the messages that nobody supplied in this round.
    fn conclude<B: BlockStorage>(
        &mut self,
        stream: &mut Stream<B>,
        view: &GroupView,
        now_ns: u64,
        out: &mut Effects,
        actions: &mut Vec<Action>,
    ) {
        let mut reachable = view.peers.iter().filter(|peer| peer.is_voter && peer.is_reachable);
        let source = reachable.clone().find(|peer| self.needs_state_of(stream, peer, view, now_ns));
        if !view.is_leader {
            self.wants_rebuild = source.is_some();
            return;
        }
        let cannot_read = self.read_error_since_ns.is_some_and(|since_ns| now_ns >= since_ns + READ_ERRORS_NS);
        let reader = reachable.find(|peer| cannot_read && self.inquiry.has_supplied(peer.node));
        if let Some(successor) = source.or(reader).filter(|_| now_ns >= self.handover_due_ns) {
            self.handover_due_ns = now_ns.saturating_add(self.handover_pause_ns);
            self.handover_pause_ns = self.handover_pause_ns.saturating_mul(2);
            actions.push(Action::HandOver(successor.node));
        }
        if source.is_none() && self.has_no_better_replay(stream, view, now_ns) {
            stream.accept_mismatch(out);
            self.due_ns = now_ns;
        }
        if source.is_none() && self.has_no_better_next_copy(stream, view, now_ns) {
            stream.give_up_next_copy(out);
            self.due_ns = now_ns;
        }
        if source.is_none() && !stream.must_reopen() && now_ns >= self.started_ns + LOSS_DELAY_NS {
            self.declare_loss(stream, view, now_ns, out);
        }
    }

    /// Returns whether the replay has stopped at a mismatch that every peer has stopped at too, or does not reach.
    fn has_no_better_replay<B: BlockStorage>(&self, stream: &Stream<B>, view: &GroupView, now_ns: u64) -> bool {
        let Some(seq) = stream.replay_mismatch() else { return false };
        let (applied, is_overdue) = (stream.applied(), now_ns >= self.started_ns + STALL_NS_MAX);
        view.peers.iter().filter(|peer| !self.is_exempt(peer, now_ns)).all(|peer| {
            let answers = self.inquiry.answers(peer.node).filter(|answers| answers.covered.contains(seq));
            answers.is_some_and(|answers| answers.applied == applied || (answers.applied < applied && is_overdue))
        })
    }

    /// Returns whether the swap has stopped at damage, and every peer's has too or is not reached. It is not enough that a
    /// peer has applied the same entries, because it may be in the middle of a swap that succeeds.
    fn has_no_better_next_copy<B: BlockStorage>(&self, stream: &Stream<B>, view: &GroupView, now_ns: u64) -> bool {
        if !stream.store().has_damaged_next_copy() {
            return false;
        }
        let is_overdue = now_ns >= self.started_ns + STALL_NS_MAX;
        view.peers.iter().filter(|peer| !self.is_exempt(peer, now_ns)).all(|peer| {
            let Some(answers) = self.inquiry.answers(peer.node) else { return false };
            let has_stopped = answers.failed.contains(NEXT_COPY_SEQ) && answers.applied <= stream.applied();
            let is_behind = answers.covered.contains(NEXT_COPY_SEQ) && answers.applied < stream.applied();
            has_stopped || (is_behind && is_overdue)
        })
    }

    /// Returns whether single messages cannot make this replica equal to `peer`, so that it needs all of its state.
    fn needs_state_of<B: BlockStorage>(&self, stream: &Stream<B>, peer: &Peer, view: &GroupView, now_ns: u64) -> bool {
        let (corrupt, applied) = (stream.store().corrupt(), stream.applied());
        let is_unusable = self.mismatched == Some(peer.node) || self.inquiry.lacks_support(peer, now_ns);
        if stream.has_diverged() || (is_unusable && (!corrupt.is_empty() || stream.stall().is_some())) {
            return true;
        }
        let Some(answers) = self.inquiry.answers(peer.node) else { return false };
        let is_overdue = stream.backlog_bytes() > BACKLOG_BYTES_MAX
            || self.read_error_since_ns.is_some_and(|since_ns| now_ns >= since_ns + STALL_NS_MAX);
        // The peer has applied the entry that waits here, with a message that it no longer has.
        let is_past = |cause: Unreadable| {
            (cause.system_error.is_none() || is_overdue)
                && answers.applied > applied
                && answers.failed.contains(cause.seq)
        };
        // The leader has removed a message that this replica still has after the same entries.
        let has_extra =
            !view.is_leader && answers.applied <= applied && !answers.removed.intersection(corrupt).is_empty();
        let cannot_repeat = stream.replay_mismatch().is_some() || stream.store().has_damaged_next_copy();
        stream.stall().is_some_and(is_past) || has_extra || (cannot_repeat && answers.applied > applied)
    }

    /// Proposes the loss of the messages that are damaged here and that every other replica has failed to supply.
    fn declare_loss<B: BlockStorage>(
        &mut self,
        stream: &mut Stream<B>,
        view: &GroupView,
        now_ns: u64,
        out: &mut Effects,
    ) {
        let (mut failed, mut applied_max) =
            (stream.store().corrupt().clone().without(&self.declared), stream.applied());
        for peer in view.peers.iter().filter(|peer| !self.is_exempt(peer, now_ns)) {
            let Some(answers) = self.inquiry.answers(peer.node) else { return };
            (failed, applied_max) = (failed.intersection(&answers.failed), applied_max.max(answers.applied));
        }
        let store = stream.store_mut();
        if failed.clone().without(&self.replayed).next_from(store.checkpointed_seq() + 1).is_some() {
            self.replayed.add_all(&failed);
            self.wants_replay = true;
            return;
        }
        store.drop_caches();
        let uploaded_seq = store.uploaded_seq();
        // An object has the earlier ones.
        let is_damaged = |seq: &u64| {
            *seq > uploaded_seq && matches!(store.message(*seq), Err(Unreadable { system_error: None, .. }))
        };
        let lost: SeqSet = failed.iter().take(LOSS_SEQS_MAX).filter(is_damaged).collect();
        if !lost.is_empty() {
            stream.propose_loss(&lost, applied_max, out);
            self.declared.add_all(&lost);
            self.due_ns = now_ns;
        }
    }
}
