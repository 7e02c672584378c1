//! A real stream with its files, beside the naive machine that says which entries it has to have.

use std::collections::BTreeMap;

use natsfleet_streams::entry::{Entry, Heard};
use natsfleet_streams::groups::{GroupId, PeerId, StateChunk};
use natsfleet_streams::store::{import, Export};
use natsfleet_streams::stream::{Effects, Setup, Stream, StreamConfig};

use super::blocks::FrailBlocks;
use super::node::Machine;
use crate::chance::Chance;

/// Bytes of a state that travel together.
const PIECE_BYTES: usize = 32 << 10;
/// Messages with the same id are there once.
const IDS: usize = 40;

/// A state on its way to a member.
#[derive(Debug)]
struct Given {
    index: u64,
    number: u32,
    export: Export,
    following: Option<Vec<u8>>,
}

/// See the module documentation.
#[derive(Debug)]
pub struct Kept {
    group: GroupId,
    files: FrailBlocks,
    /// While the process runs.
    stream: Option<Stream<FrailBlocks>>,
    /// What the machine was whenever the stream was written down.
    marks: BTreeMap<u64, Machine>,
    given: BTreeMap<PeerId, Given>,
}

/// Some lose messages by limits all the time, some are compressed.
fn config(group: GroupId) -> Result<StreamConfig, String> {
    let limits = ["", r#","max_msgs":150"#, r#","max_msgs_per_subject":20,"compression":"s2""#][group as usize % 3];
    StreamConfig::parse(&format!(r#"{{"name":"S","subjects":["s.>"],"duplicate_window":1000000000{limits}}}"#))
}

/// What clients publish: an entry with some messages.
pub fn entry(number: u64, now_ns: u64, chance: &mut Chance) -> Vec<u8> {
    let mut run = Vec::new();
    for _ in 0..=chance.below(3) {
        let subject = format!("s.{}", chance.below(12));
        let headers = match chance.below(3) {
            0 => format!("NATS/1.0\r\nNats-Msg-Id: {}\r\n\r\n", number as usize / 4 + chance.below(IDS)),
            _ => String::new(),
        };
        let mut payload = number.to_le_bytes().to_vec();
        payload.resize(8 + chance.below(300), 7);
        Heard { subject: subject.as_bytes(), headers: headers.as_bytes(), payload: &payload, ..Heard::default() }
            .write(&mut run);
    }
    let mut entry = Entry::new(now_ns as i64);
    entry.publishes(&run);
    entry.into_bytes()
}

impl Kept {
    /// An empty one.
    pub fn new(group: GroupId) -> Result<Self, String> {
        let marks = BTreeMap::from([(0, Machine::default())]);
        let mut kept = Self { group, files: FrailBlocks::default(), stream: None, marks, given: BTreeMap::new() };
        kept.open()?;
        Ok(kept)
    }

    /// The process starts: gives the machine that goes with what is on disk.
    pub fn open(&mut self) -> Result<Machine, String> {
        self.files.revive();
        let setup = Setup { name: "S".into(), account: 1, group: self.group, origin: 1, seed: 1, ..Setup::default() };
        let (stream, report) =
            Stream::open(setup, config(self.group)?, self.files.clone()).map_err(|damage| damage.to_string())?;
        let machine = self.marks.get(&report.applied).copied();
        let machine = machine.ok_or_else(|| format!("opened at {}, where nobody wrote it down", report.applied))?;
        if stream.running_hash() != machine.stream {
            return Err(format!("opened at {} as something else", report.applied));
        }
        if stream.is_damaged() {
            return Err(format!("messages are lost: {:?}", report.findings));
        }
        self.stream = Some(stream);
        Ok(machine)
    }

    /// The process ends.
    pub fn close(&mut self) {
        self.stream = None;
        self.given.clear();
    }

    /// Its files.
    pub fn files(&self) -> &FrailBlocks {
        &self.files
    }

    /// Does what an entry says; gives the running hash.
    pub fn apply(&mut self, index: u64, data: &[u8]) -> u64 {
        let Some(stream) = &mut self.stream else { return 0 };
        let mut effects = Effects::default();
        stream.apply(index, data, &mut effects);
        stream.running_hash()
    }

    /// Writes everything down; gives the entry up to which the log is not needed, unless the process dies over it.
    pub fn save(&mut self, now: Machine) -> Option<u64> {
        self.marks.insert(now.index, now);
        let needed = self.stream.as_mut()?.checkpoint().ok()?;
        self.marks = self.marks.split_off(&needed);
        Some(needed)
    }

    /// Everything that it holds, as bytes; None when some of it cannot be read.
    pub fn content(&mut self) -> Option<Vec<u8>> {
        let (stream, mut content) = (self.stream.as_mut()?, Vec::new());
        stream.archive(0, u64::MAX, usize::MAX, &mut content).ok()?;
        (!stream.is_damaged()).then_some(content)
    }

    /// The next piece of a state for another member. The first one is the machine. None when messages cannot be read.
    pub fn give(&mut self, to: PeerId, number: u32, now: Machine) -> Result<Option<StateChunk>, String> {
        if number == 0 {
            self.keep(to);
            self.marks.insert(now.index, now);
            let stream = self.stream.as_mut().ok_or("a closed stream is asked for its state")?;
            if stream.is_damaged() {
                return Ok(None);
            }
            let export = stream.export().map_err(|fault| fault.to_string())?;
            self.given.insert(to, Given { index: now.index, number: 1, export, following: None });
            return Ok(Some(StateChunk { number, index: now.index, last: false, data: now.bytes() }));
        }
        let (Some(given), Some(stream)) = (self.given.get_mut(&to), &mut self.stream) else {
            return Err(format!("piece {number} is wanted of a state that nobody gives"));
        };
        if given.number != number {
            return Err(format!("piece {number} is wanted, after {}", given.number));
        }
        let mut next = || stream.next_piece(&mut given.export, PIECE_BYTES);
        let piece = match given.following.take() {
            Some(piece) => Ok(Some(piece)),
            None => next(),
        };
        let pieces = piece.and_then(|piece| Ok((piece, next()?)));
        let (piece, following) = match pieces {
            Err(_) if stream.is_damaged() => return Ok(None),
            pieces => pieces.map_err(|fault| fault.to_string())?,
        };
        given.following = following;
        given.number += 1;
        let (index, last) = (given.index, given.following.is_none());
        if last {
            self.keep(to);
        }
        Ok(Some(StateChunk { number, index, last, data: piece.unwrap_or_default() }))
    }

    /// Nobody waits for a state any more.
    pub fn keep(&mut self, from: PeerId) {
        if let (Some(given), Some(stream)) = (self.given.remove(&from), &mut self.stream) {
            stream.end_export(given.export);
        }
    }
}

/// A state that comes: it takes the place of another one once it is whole.
#[derive(Debug, Default)]
pub struct Arriving {
    machine: Machine,
    files: FrailBlocks,
}

impl Arriving {
    /// A piece has come, in order.
    pub fn take(&mut self, number: u32, data: &[u8]) -> Result<(), String> {
        if number == 0 {
            let machine = Machine::read(data).ok_or("a state came that is none")?;
            *self = Self { machine, files: FrailBlocks::default() };
            return Ok(());
        }
        match import(&mut self.files, data) {
            Ok(true) => Ok(()),
            other => Err(format!("a piece of a state is none: {other:?}")),
        }
    }

    /// It is whole.
    pub fn finish(self, group: GroupId) -> Result<(Machine, Kept), String> {
        let marks = BTreeMap::from([(self.machine.index, self.machine)]);
        let mut kept = Kept { group, files: self.files, stream: None, marks, given: BTreeMap::new() };
        Ok((kept.open()?, kept))
    }
}
