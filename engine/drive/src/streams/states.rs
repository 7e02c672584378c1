//! States of streams on their way: to members that are too far behind for entries, and from a leader to this node.

use std::collections::{BTreeMap, VecDeque};

use natsfleet_streams::groups::{PeerId, Snapshot, StateChunk};
use natsfleet_streams::store::{import, Export, StorageFault};
use natsfleet_streams::stream::Stream;

use super::block_files::{BlockFiles, StreamFiles};
use super::keeper::Keeper;
use super::meta::META;
use super::Event;

/// Bytes of a state that travel together.
pub(super) const PIECE_BYTES: usize = 1 << 20;
/// So many states are given at the same time, the others wait: each has two pieces in memory.
const GIVEN_MAX: usize = 8;
/// How long a state that could not be read or written rests before it is tried again.
const RETRY_NS: u64 = 1_000_000_000;

/// A state that another member gets.
struct Given {
    index: u64,
    number: u32,
    export: Export,
    /// The piece after the last one: only with it is known whether there is one.
    following: Option<Vec<u8>>,
}

/// See the module documentation.
#[derive(Default)]
pub(super) struct States {
    given: BTreeMap<(u32, PeerId), Given>,
    /// Who waits for one.
    wanted: VecDeque<(u32, PeerId)>,
    rest_until_ns: u64,
    /// Files of states that come.
    taken: BTreeMap<u32, BlockFiles>,
}

/// Copies the present state of a stream into empty files.
pub(super) fn copy(from: &mut Stream<StreamFiles>, to: &mut BlockFiles) -> Result<(), StorageFault> {
    let mut export = from.export()?;
    let copied = loop {
        match from.next_piece(&mut export, PIECE_BYTES) {
            Ok(Some(piece)) => {
                if let Err(fault) = import(to, &piece) {
                    break Err(fault);
                }
            }
            Ok(None) => break Ok(()),
            Err(fault) => break Err(fault),
        }
    };
    from.end_export(export);
    copied
}

impl Keeper {
    /// Does what the log asks for about states.
    pub(super) fn follow_state(&mut self, snapshot: Snapshot) {
        match snapshot {
            Snapshot::Wanted { group: META, to, number } => self.give_meta(to, number),
            Snapshot::Wanted { group, to, number: 0 } => {
                self.end_state(group, to);
                self.states.wanted.push_back((group, to));
            }
            Snapshot::Wanted { group, to, .. } => self.give_piece(group, to),
            Snapshot::Dropped { group: META, to } => self.meta.drop_state(to),
            Snapshot::Dropped { group, to } => self.end_state(group, to),
            Snapshot::Arrived { group: META, index, number, last, data } => {
                self.take_meta((index, number), last, &data);
            }
            // Nobody has opened it yet.
            Snapshot::Arrived { group, .. } if !self.streams.contains_key(&group) => {
                self.groups.refuse_state(group, self.elapsed_ns());
            }
            Snapshot::Arrived { group, index, number, last, data } => {
                let stored = self.store_piece(group, number, &data);
                let stored = stored.and_then(|()| if last { self.put_in_place(group, index) } else { Ok(()) });
                let now_ns = self.elapsed_ns();
                match stored {
                    Ok(()) => self.groups.took_chunk(group, number, now_ns),
                    Err(text) => {
                        self.states.taken.remove(&group);
                        self.folders.abandon(group);
                        let text = format!("a state of group {group} that came could not be taken: {text}");
                        self.outbox.put([Event::Found(text)]);
                        self.groups.refuse_state(group, now_ns);
                    }
                }
            }
        }
    }

    /// When there are states to begin that had to wait.
    pub(super) fn states_due_ns(&self) -> Option<u64> {
        let waits = !self.states.wanted.is_empty() && self.states.given.len() < GIVEN_MAX;
        waits.then_some(self.states.rest_until_ns)
    }

    /// Begins to give states, as many as may be on their way.
    pub(super) fn give_states(&mut self) {
        while self.states_due_ns().is_some_and(|due_ns| due_ns <= self.elapsed_ns()) {
            let (Some((group, to)), now_ns) = (self.states.wanted.pop_front(), self.elapsed_ns()) else { return };
            let Some(hosted) = self.streams.get_mut(&group) else { continue };
            let voters = self.groups.view(group, now_ns).map_or(0, |view| view.voters.len());
            if hosted.stream.is_damaged() && voters > 1 {
                // Another member leads soon, and gives what this one cannot read.
                self.retry_state(group, to, &StorageFault::Failed("messages cannot be read here".into()));
                continue;
            }
            let index = hosted.stream.applied();
            match hosted.stream.export() {
                Ok(export) => {
                    self.states.given.insert((group, to), Given { index, number: 0, export, following: None });
                    self.give_piece(group, to);
                }
                Err(fault) => self.retry_state(group, to, &fault),
            }
        }
    }

    fn retry_state(&mut self, group: u32, to: PeerId, fault: &StorageFault) {
        self.end_state(group, to);
        let now_ns = self.elapsed_ns();
        self.states.rest_until_ns = now_ns + RETRY_NS;
        self.groups.restart_state(group, to, now_ns);
        let text = format!("the state of group {group} cannot be given to node {}: {fault}", to.node);
        self.outbox.put([Event::Found(text)]);
        // It may have found messages that it cannot read.
        self.settle(group);
    }

    /// Gives the next piece of a state that is on its way.
    fn give_piece(&mut self, group: u32, to: PeerId) {
        let Some(given) = self.states.given.get_mut(&(group, to)) else { return };
        let Some(hosted) = self.streams.get_mut(&group) else { return };
        let mut read = || hosted.stream.next_piece(&mut given.export, PIECE_BYTES);
        let piece = match given.following.take() {
            Some(piece) => Ok(Some(piece)),
            None => read(),
        };
        let (piece, following) = match piece.and_then(|piece| Ok((piece, read()?))) {
            Ok(pieces) => pieces,
            Err(fault) => return self.retry_state(group, to, &fault),
        };
        let last = following.is_none();
        let chunk = StateChunk { number: given.number, index: given.index, last, data: piece.unwrap_or_default() };
        (given.following, given.number) = (following, given.number + 1);
        self.groups.send_chunk(group, to, chunk, self.elapsed_ns());
        if last {
            self.end_state(group, to);
        }
    }

    /// A state is given no more, or not at all.
    fn end_state(&mut self, group: u32, to: PeerId) {
        self.states.wanted.retain(|wanted| *wanted != (group, to));
        if let (Some(given), Some(hosted)) = (self.states.given.remove(&(group, to)), self.streams.get_mut(&group)) {
            hosted.stream.end_export(given.export);
        }
    }

    /// A stream goes, and with it what is on its way.
    pub(super) fn drop_states(&mut self, group: u32) {
        self.states.given.retain(|(of, _), _| *of != group);
        self.states.wanted.retain(|(of, _)| *of != group);
        self.states.taken.remove(&group);
    }

    fn store_piece(&mut self, group: u32, number: u32, piece: &[u8]) -> Result<(), String> {
        if !self.has_room_for_snapshot() {
            return Err(super::space::DISK_FULL.into());
        }
        if number == 0 {
            let files = self.folders.begin(group).map_err(|error| error.to_string())?;
            self.states.taken.insert(group, files);
        }
        let files = self.states.taken.get_mut(&group).ok_or("its beginning is missing")?;
        match import(files, piece) {
            Ok(true) => Ok(()),
            Ok(false) => Err("a piece is none".into()),
            Err(fault) => Err(fault.to_string()),
        }
    }

    /// A state is whole: it takes the place of what the stream had.
    fn put_in_place(&mut self, group: u32, index: u64) -> Result<(), String> {
        self.states.taken.remove(&group);
        let Some(hosted) = self.streams.get_mut(&group) else { return Err("its stream is gone".into()) };
        let (setup, config) = (hosted.stream.setup().clone(), hosted.stream.config().clone());
        let files = self.folders.replace(group).map_err(|error| error.to_string())?;
        let opened = Stream::open(setup, config, StreamFiles::Disk(files)).map_err(|damage| damage.to_string());
        let opened = opened.and_then(|(stream, _)| match stream.applied() == index {
            true => Ok(stream),
            false => Err(format!("it reaches to entry {}, not {index}", stream.applied())),
        });
        match opened {
            Ok(stream) => {
                (hosted.stream, hosted.entry, hosted.logged_bytes) = (stream, None, 0);
                hosted.is_damaged = false;
                self.settle(group);
                self.folders.keep(group).map_err(|error| error.to_string())
            }
            Err(damage) => {
                self.folders.take_back(group).map_err(|error| error.to_string())?;
                Err(damage)
            }
        }
    }
}
