//! What a leader knows of the others.

use std::collections::VecDeque;
use std::sync::Arc;

use super::edge::PeerId;
use super::members::Members;

/// Bytes on their way to one member that nobody has confirmed.
const WINDOW_BYTES: usize = 4 << 20;

/// How the leader sends to a member.
#[derive(Debug, Clone)]
pub enum Mode {
    /// It looks for the place where the logs agree, one message at a time.
    Probe { sent: bool },
    /// Entries follow each other without waiting.
    Stream,
    /// The member is too far behind: it gets the stream's state.
    Snapshot(Sending),
}

/// A state on its way.
#[derive(Debug, Clone)]
pub struct Sending {
    /// What it includes: known with chunk 0.
    pub index: u64,
    pub term: u64,
    pub members: Members,
    /// The chunk that is wanted from the stream, or on its way.
    pub number: u32,
    pub chunk: Option<(Arc<Vec<u8>>, bool)>,
    pub sent_ns: u64,
}

/// One other member.
#[derive(Debug, Clone)]
pub struct Progress {
    pub peer: PeerId,
    /// It has everything up to here on disk.
    pub matched: u64,
    /// What it gets next.
    pub next: u64,
    pub heard_ns: u64,
    /// It has confirmed `matched` since its node was last away.
    pub confirmed: bool,
    /// The last round that it answered.
    pub round: u64,
    /// The last commit that it was told.
    pub told: u64,
    pub mode: Mode,
    waiting: VecDeque<(u64, usize)>,
    waiting_bytes: usize,
}

impl Progress {
    /// Of a member that may have everything up to `last`.
    pub fn new(peer: PeerId, last: u64, now_ns: u64) -> Self {
        Self {
            peer,
            matched: 0,
            next: last + 1,
            heard_ns: now_ns,
            confirmed: false,
            round: 0,
            told: 0,
            mode: Mode::Probe { sent: false },
            waiting: VecDeque::new(),
            waiting_bytes: 0,
        }
    }

    /// Whether it may get entries now.
    pub fn is_open(&self) -> bool {
        match &self.mode {
            Mode::Probe { sent } => !sent,
            Mode::Stream => self.waiting_bytes < WINDOW_BYTES,
            Mode::Snapshot(_) => false,
        }
    }

    /// Entries up to `last` are on their way.
    pub fn sent(&mut self, last: u64, bytes: usize) {
        match &mut self.mode {
            Mode::Probe { sent } => *sent = true,
            Mode::Stream if last >= self.next => {
                self.next = last + 1;
                self.waiting.push_back((last, bytes));
                self.waiting_bytes += bytes;
            }
            _ => {}
        }
    }

    /// It has everything up to `matched`.
    pub fn took(&mut self, matched: u64) {
        self.confirmed = true;
        self.matched = self.matched.max(matched);
        self.next = self.next.max(self.matched + 1);
        while self.waiting.front().is_some_and(|(last, _)| *last <= self.matched) {
            self.waiting_bytes -= self.waiting.pop_front().map_or(0, |(_, bytes)| bytes);
        }
        if matches!(self.mode, Mode::Probe { .. }) {
            self.mode = Mode::Stream;
        }
    }

    /// It lacks what comes before `next`: try again from here.
    pub fn probe(&mut self, next: u64) {
        self.next = next.max(self.matched + 1);
        self.waiting.clear();
        self.waiting_bytes = 0;
        self.mode = Mode::Probe { sent: false };
    }

    /// The index that its snapshot needs the log to keep.
    pub fn snapshot_index(&self) -> Option<u64> {
        match &self.mode {
            Mode::Snapshot(sending) if sending.index > 0 => Some(sending.index),
            _ => None,
        }
    }
}

/// A read that waits until a majority has shown that this leader still leads.
#[derive(Debug, Clone, Copy)]
pub struct Read {
    pub ticket: u64,
    pub index: u64,
    pub round: u64,
}

/// A leader's own state.
#[derive(Debug, Clone, Default)]
pub struct Lead {
    pub others: Vec<Progress>,
    /// Its first entry: once that is committed, it may serve.
    pub start: u64,
    /// Counts what has to be answered to show that it leads.
    pub round: u64,
    pub reads: Vec<Read>,
    /// Whom it hands the group to, and until when it tries.
    pub heir: Option<(PeerId, u64)>,
    /// Everybody gets a message now, with or without entries.
    pub beat: bool,
    pub quorum_due_ns: u64,
    /// The next heartbeat; before that only commits are told.
    pub beat_due_ns: u64,
    /// Something happened last.
    pub busy_ns: u64,
}

impl Lead {
    /// One of the others.
    pub fn other(&mut self, peer: PeerId) -> Option<&mut Progress> {
        self.others.iter_mut().find(|progress| progress.peer == peer)
    }

    /// How far a member is; `mine` for the leader itself.
    pub fn of<T>(&self, peer: PeerId, mine: T, theirs: impl Fn(&Progress) -> T) -> T {
        self.others.iter().find(|progress| progress.peer == peer).map_or(mine, theirs)
    }

    /// Knows exactly the members, except `me`.
    pub fn know(&mut self, members: &Members, me: PeerId, last: u64, now_ns: u64) -> Vec<PeerId> {
        let gone = self.others.iter().filter(|progress| !members.contains(progress.peer));
        let gone = gone.filter(|progress| matches!(progress.mode, Mode::Snapshot(_))).map(|gone| gone.peer).collect();
        self.others.retain(|progress| members.contains(progress.peer));
        for peer in members.all().filter(|peer| *peer != me) {
            if self.other(peer).is_none() {
                self.others.push(Progress::new(peer, last, now_ns));
            }
        }
        gone
    }
}
