//! Checkpoints: what a store needs to go on after a restart without reading its blocks.
//!
//! A state file names every subject and every block, and says which messages of a block are left. Where the messages of a full
//! block are stands in an index file of its own, written once. There are two state files, written in turn; the older one
//! counts when the newer is damaged, and so the log keeps what came after the older one.
//!
//! `[mark][u64 number][store][extra][u32 checksum]`

use super::compact;
use super::files::{Blocks, Name, StorageFault};
use super::record::{self, BLOCK_HEAD};
use super::segment::{Apart, Segment, SLOTS_MAX};
use super::subjects::{Subjects, NONE};
use super::{packed, Layout, Store, Totals};
use crate::entry::{push_string, Reader};
use crate::formats;

const MARK: &[u8; 8] = formats::STATE.bytes;
/// How the slots of a segment are told.
const IN_FILE: u8 = 0;
const IN_FILE_WITH_GAPS: u8 = 1;
const HERE: u8 = 2;
const HERE_APART: u8 = 3;

/// What was found when a store was opened.
#[derive(Debug, Default)]
pub struct Opened {
    /// What the caller saved with the checkpoint; None when there was nothing at all yet.
    pub extra: Option<Vec<u8>>,
    /// What is not as it should be.
    pub findings: Vec<String>,
}

impl<B: Blocks> Store<B> {
    /// Opens what the last whole checkpoint describes; `StorageFault::Failed` says what is damaged.
    pub fn open(blocks: B, layout: Layout) -> Result<(Self, Opened), StorageFault> {
        let damaged = |why: &str| StorageFault::Failed(why.into());
        let files = blocks.list()?;
        let mut opened = Opened::default();
        if files.is_empty() {
            return Ok((Self::empty(blocks, layout), opened));
        }
        let mut images: Vec<(u64, Vec<u8>)> = Vec::new();
        for &(name, length) in files.iter().filter(|(name, _)| matches!(name, Name::State(_))) {
            match read_image(&blocks, name, length)? {
                Some(image) => images.push(image),
                None => opened.findings.push(format!("{name} is damaged")),
            }
        }
        images.sort_unstable_by_key(|(number, _)| *number);
        let (number, image) = images.pop().ok_or_else(|| damaged("there are blocks, but no whole state file"))?;
        let mut store = Self::empty(blocks, layout);
        store.checkpoints = number + 1;
        let packed =
            files.iter().filter_map(|(name, _)| if let Name::Packed(block) = name { Some(*block) } else { None });
        store.packed = packed.collect();
        let mut rest = Reader(&image);
        store.restore(&mut rest, &mut opened.findings).ok_or_else(|| damaged("the state file does not make sense"))?;
        opened.extra = Some(rest.string().ok_or_else(|| damaged("the state file ends early"))?.to_vec());
        store.let_go_of_the_rest(&files);
        store.take_unavailable().map_or(Ok((store, opened)), Err)
    }

    /// Writes down everything with `extra` of the caller. Afterwards the last but one checkpoint is not needed any more.
    pub fn checkpoint(&mut self, extra: &[u8]) -> Result<(), StorageFault> {
        match self.layout.in_memory {
            true => Ok(()),
            false => self.write_checkpoint(extra),
        }
    }

    pub(super) fn write_checkpoint(&mut self, extra: &[u8]) -> Result<(), StorageFault> {
        self.write_out();
        self.compact();
        if let Some(fault) = &self.trouble {
            return Err(fault.clone());
        }
        let written = if self.writes { self.segments.len() - 1 } else { self.segments.len() };
        for segment in self.segments.iter_mut().take(written).filter(|s| !s.indexed && s.apart.is_none()) {
            let index = Name::Index(segment.block);
            self.blocks.replace(index, &index_of(segment))?;
            segment.indexed = true;
            // One from before a crash was to go: this one is needed.
            self.departed.retain(|(name, _)| *name != index);
        }
        self.sync_blocks()?;
        if self.packs {
            self.pack_some()?;
        }
        let mut image = MARK.to_vec();
        image.extend_from_slice(&self.checkpoints.to_le_bytes());
        self.save(&mut image);
        push_string(&mut image, extra);
        image.extend_from_slice(&crc32c::crc32c(&image).to_le_bytes());
        self.blocks.replace(Name::State((self.checkpoints % 2) as u8), &image)?;
        self.checkpoints += 1;
        if self.exports > 0 {
            return Ok(());
        }
        let departed = std::mem::take(&mut self.departed);
        for (name, since) in departed {
            if since + 2 > self.checkpoints || self.blocks.remove(name).is_err() {
                self.departed.push((name, since));
            } else if let Name::Packed(block) = name {
                self.packed.remove(&block);
            }
        }
        Ok(())
    }

    /// Brings to disk what was written since the last time.
    ///
    /// What a disk has refused once may never reach it, whatever a later sync says: such a block is written again first.
    fn sync_blocks(&mut self) -> Result<(), StorageFault> {
        while let Some(&block) = self.dirty.last() {
            if self.segments.iter().any(|segment| segment.block == block) {
                if self.doubtful.contains(&block) {
                    self.write_again(block)?;
                }
                self.blocks.sync(Name::Block(block)).inspect_err(|_| self.doubtful.push(block))?;
            }
            self.doubtful.retain(|&other| other != block);
            self.dirty.pop();
        }
        Ok(())
    }

    /// Writes a block as it can be read, unless something of it is lost already: then only the log has that.
    fn write_again(&mut self, block: u64) -> Result<(), StorageFault> {
        let Some(segment) = self.segments.iter().find(|segment| segment.block == block) else { return Ok(()) };
        let mut bytes = vec![0; segment.end as usize];
        self.blocks.read(Name::Block(block), 0, &mut bytes)?;
        for slot in (0..segment.slots()).filter(|&slot| segment.subject(slot) != NONE) {
            let (offset, length) = segment.place(slot);
            let record = bytes.get(offset as usize - 4..(offset + length) as usize);
            if record.and_then(|record| record::verify(record, block)).is_none() {
                return Err(StorageFault::Failed(format!("{} did not reach the disk", Name::Block(block))));
            }
        }
        self.blocks.write(Name::Block(block), 0, &bytes)
    }

    /// About how many bytes a checkpoint writes.
    pub fn checkpoint_bytes(&self) -> u64 {
        (self.subjects.numbered().len() * 32 + self.segments.len() * 64 + SLOTS_MAX) as u64
    }

    fn save(&self, out: &mut Vec<u8>) {
        let Totals { messages, bytes, first_seq, last_seq, last_time_ns } = self.totals;
        for number in [messages, bytes, first_seq, last_seq, last_time_ns as u64, self.next_block] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        out.extend_from_slice(&(self.subjects.numbered().len() as u32).to_le_bytes());
        for subject in self.subjects.numbered() {
            let name = if subject.count > 0 { subject.name() } else { &[] };
            out.extend_from_slice(&(name.len() as u16).to_le_bytes());
            out.extend_from_slice(name);
        }
        out.extend_from_slice(&(self.segments.len() as u32).to_le_bytes());
        for segment in &self.segments {
            save_segment(segment, out);
        }
        out.extend_from_slice(&(self.lost.len() as u32).to_le_bytes());
        push_numbers(out, self.lost.iter().map(|seq| seq.to_le_bytes()));
    }

    fn restore(&mut self, rest: &mut Reader<'_>, findings: &mut Vec<String>) -> Option<()> {
        let (messages, bytes, first_seq) = (rest.u64()?, rest.u64()?, rest.u64()?);
        let (last_seq, last_time_ns) = (rest.u64()?, rest.u64()? as i64);
        self.totals = Totals { messages, bytes, first_seq, last_seq, last_time_ns };
        self.next_block = rest.u64()?;
        let subjects = rest.u32()?;
        let mut names = Vec::with_capacity(subjects as usize);
        for _ in 0..subjects {
            let length = rest.u16()? as usize;
            names.push(rest.bytes(length)?.into());
        }
        self.subjects = Subjects::restore(self.layout.seed, names);
        for _ in 0..rest.u32()? {
            let segment = self.restore_segment(rest, findings)?;
            self.segments.push_back(segment);
        }
        for _ in 0..rest.u32()? {
            self.lost.push(rest.u64()?);
        }
        self.lost.sort_unstable();
        self.lost.dedup();
        self.relate();
        let found: u64 = self.segments.iter().map(|segment| u64::from(segment.live)).sum();
        if found != self.totals.messages {
            findings.push(format!("{found} messages are there, {messages} should be"));
            self.totals.messages = found;
        }
        if !self.layout.in_memory {
            // It may have been in memory before, where messages are counted otherwise.
            self.totals.bytes = self.segments.iter().map(|segment| segment.live_bytes).sum();
        }
        Some(())
    }

    /// Counts the messages of each subject and links them, from the last to the first.
    fn relate(&mut self) {
        let mut next = vec![0_u64; self.subjects.numbered().len()];
        let mut ends = vec![(0_u64, 0_u32); next.len()];
        for segment in self.segments.iter_mut().rev() {
            for slot in (0..segment.slots()).rev() {
                let id = segment.subject(slot) as usize;
                let (Some(next), Some(end)) = (next.get_mut(id), ends.get_mut(id)) else { continue };
                let seq = segment.seq(slot);
                match *next {
                    0 => end.0 = seq,
                    next => segment.link(slot, next),
                }
                *next = seq;
                end.1 += 1;
            }
        }
        for (id, (first, (last, count))) in next.into_iter().zip(ends).enumerate() {
            if let Some(subject) = self.subjects.get_mut(id as u32) {
                (subject.first, subject.last, subject.count) = (first, last, u64::from(count));
            }
            if count == 0 {
                self.subjects.part(id as u32);
            }
        }
    }

    fn restore_segment(&mut self, rest: &mut Reader<'_>, findings: &mut Vec<String>) -> Option<Segment> {
        let mut segment = Segment::new(rest.u64()?, rest.u64()?, rest.i64()?);
        let (slots, end, form) = (rest.u32()? as usize, rest.u32()?, rest.u8()?);
        segment.end = end;
        let block = segment.block;
        if form == HERE || form == HERE_APART {
            segment.subjects = numbers(rest, slots)?;
            segment.offsets = numbers(rest, slots)?;
        } else {
            match self.read_index(block, slots) {
                Some((subjects, offsets)) => {
                    (segment.subjects, segment.offsets, segment.indexed) = (subjects, offsets, true);
                }
                None => {
                    findings.push(format!("{} is damaged; read again from its block", Name::Index(block)));
                    // The next checkpoint writes it again.
                    self.read_block(&mut segment, slots);
                }
            }
        }
        if form == HERE_APART {
            segment.apart = Some(Apart { distances: numbers(rest, slots)?, lengths: numbers(rest, slots)? });
        }
        if form == IN_FILE || form == IN_FILE_WITH_GAPS {
            let left = if form == IN_FILE { None } else { Some(rest.bytes(slots.div_ceil(8))?) };
            let is_left = |slot: usize| left.is_none_or(|left| left[slot / 8] & (1 << (slot % 8)) != 0);
            for slot in 0..slots {
                match is_left(slot) {
                    true if segment.subjects[slot] == NONE => self.lost.push(segment.seq(slot)),
                    true => {}
                    false => segment.subjects[slot] = NONE,
                }
            }
        }
        segment.links = vec![0; slots];
        let lengths =
            (0..slots).filter(|&slot| segment.subject(slot) != NONE).map(|slot| u64::from(segment.place(slot).1));
        let (live, live_bytes) = lengths.fold((0, 0), |(live, bytes), length| (live + 1, bytes + length));
        (segment.live, segment.live_bytes) = (live, live_bytes);
        segment.head = segment.next_live(0) as u32;
        Some(segment)
    }

    /// None for a failed read; one that is no sign of damage fails the opening.
    fn note_read(&mut self, read: Result<(), StorageFault>) -> Option<()> {
        if let Err(fault @ StorageFault::Unavailable(_)) = &read {
            self.unavailable = Some(fault.clone());
        }
        read.ok()
    }

    fn read_index(&mut self, block: u64, slots: usize) -> Option<(Vec<u32>, Vec<u32>)> {
        let mut bytes = vec![0; slots * 8 + 4];
        self.note_read(self.blocks.read(Name::Index(block), 0, &mut bytes))?;
        let (body, checksum) = bytes.split_last_chunk()?;
        let mut rest = Reader(body);
        (crc32c::crc32c_append(block as u32, body) == u32::from_le_bytes(*checksum)).then_some(())?;
        Some((numbers(&mut rest, slots)?, numbers(&mut rest, slots)?))
    }

    /// Finds the messages of a block whose index is damaged. Those that cannot be read stay without subject.
    fn read_block(&mut self, segment: &mut Segment, slots: usize) {
        segment.subjects = vec![NONE; slots];
        segment.offsets = vec![0; slots];
        let mut bytes = vec![0; segment.end as usize];
        let packed = self.packed.contains(&segment.block);
        if self.note_read(packed::read(&self.blocks, (segment.block, packed), 0, &mut bytes)).is_none() {
            return;
        }
        let (mut end, mut next) = (BLOCK_HEAD, 0);
        let after = segment.first + slots as u64;
        while let Some((start, message)) =
            record::search(&bytes, segment.block, end, segment.first + next as u64..after)
        {
            let slot = (message.seq - segment.first) as usize;
            segment.offsets[next..slot].fill(end as u32);
            segment.offsets[slot] = start as u32;
            segment.subjects[slot] = self.subjects.find(message.subject).unwrap_or(NONE);
            next = slot + 1;
            end = start + record::length(&bytes[start..]);
        }
        segment.offsets[next..].fill(end as u32);
    }

    /// What no checkpoint speaks of was written after it, and comes again from the log; it stays until that is on disk.
    fn let_go_of_the_rest(&mut self, files: &[(Name, u64)]) {
        for &(name, _) in files {
            let (block, needed) = match name {
                Name::Block(block) if self.packed.contains(&block) => (block, false),
                Name::Block(block) | Name::Packed(block) => {
                    (block, self.segments.iter().any(|segment| segment.block == block))
                }
                Name::Index(block) => (block, self.segments.iter().any(|s| s.block == block && s.indexed)),
                Name::State(_) => continue,
            };
            self.next_block = self.next_block.max(block + 1);
            if !needed {
                self.departed.push((name, self.checkpoints));
            }
        }
    }

    /// Brings what is left of mostly empty blocks together.
    fn compact(&mut self) {
        for _ in 0..compact::RUNS_MAX {
            if self.trouble.is_some() || !self.compact_some() {
                return;
            }
        }
    }
}

fn save_segment(segment: &Segment, out: &mut Vec<u8>) {
    out.extend_from_slice(&segment.block.to_le_bytes());
    out.extend_from_slice(&segment.first.to_le_bytes());
    out.extend_from_slice(&segment.first_time_ns.to_le_bytes());
    out.extend_from_slice(&(segment.slots() as u32).to_le_bytes());
    out.extend_from_slice(&segment.end.to_le_bytes());
    if segment.indexed && segment.live as usize == segment.slots() {
        out.push(IN_FILE);
        return;
    }
    if segment.indexed {
        out.push(IN_FILE_WITH_GAPS);
        let bits = |slots: &[u32]| slots.iter().rev().fold(0_u8, |byte, &id| byte << 1 | u8::from(id != NONE));
        out.extend(segment.subjects.chunks(8).map(bits));
        return;
    }
    out.push(if segment.apart.is_some() { HERE_APART } else { HERE });
    let apart = segment.apart.iter().flat_map(|apart| [&apart.distances, &apart.lengths]);
    for list in [&segment.subjects, &segment.offsets].into_iter().chain(apart) {
        push_numbers(out, list.iter().map(|number| number.to_le_bytes()));
    }
}

fn index_of(segment: &Segment) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(segment.slots() * 8 + 4);
    for list in [&segment.subjects, &segment.offsets] {
        push_numbers(&mut bytes, list.iter().map(|number| number.to_le_bytes()));
    }
    let checksum = crc32c::crc32c_append(segment.block as u32, &bytes);
    bytes.extend_from_slice(&checksum.to_le_bytes());
    bytes
}

fn push_numbers<const N: usize>(out: &mut Vec<u8>, numbers: impl Iterator<Item = [u8; N]>) {
    numbers.for_each(|number| out.extend_from_slice(&number));
}

fn numbers(rest: &mut Reader<'_>, count: usize) -> Option<Vec<u32>> {
    let bytes = rest.bytes(count.checked_mul(4)?)?;
    let whole = bytes.chunks_exact(4).map(|number| number.iter().rev().fold(0, |n, &byte| n << 8 | u32::from(byte)));
    Some(whole.collect())
}

/// Refuses a stream whose checkpoints or newest block have another format version. Changes nothing.
pub fn check_versions<B: Blocks>(blocks: &B) -> Result<(), StorageFault> {
    let files = blocks.list()?;
    let newest = files.iter().filter(|(name, _)| matches!(name, Name::Block(_))).max();
    for &(name, length) in files.iter().filter(|(name, _)| matches!(name, Name::State(_))).chain(newest) {
        let mut front = [0; MARK.len()];
        match (name, blocks.read(name, 0, &mut front)) {
            (Name::State(_), Ok(())) if front != *MARK => drop(read_image(blocks, name, length)?),
            (Name::Block(_), Ok(())) => {
                formats::BLOCK.check(&front, || false).map_err(|why| other_version(name, &why))?
            }
            _ => {}
        }
    }
    Ok(())
}

fn other_version(name: Name, why: &str) -> StorageFault {
    StorageFault::Unavailable(format!("{name} {why}"))
}

/// The number of a state file and what follows it; None if it is damaged.
fn read_image<B: Blocks>(blocks: &B, name: Name, length: u64) -> Result<Option<(u64, Vec<u8>)>, StorageFault> {
    let mut bytes = vec![0; length as usize];
    match blocks.read(name, 0, &mut bytes) {
        Err(fault @ StorageFault::Unavailable(_)) => return Err(fault),
        Err(_) => return Ok(None),
        Ok(()) => {}
    }
    let Some((body, checksum)) = bytes.split_last_chunk() else { return Ok(None) };
    let is_intact = crc32c::crc32c(body) == u32::from_le_bytes(*checksum);
    formats::STATE.check(body, || is_intact).map_err(|why| other_version(name, &why))?;
    let number = body.strip_prefix(MARK).filter(|_| is_intact).and_then(|rest| Reader(rest).u64());
    let Some(number) = number else { return Ok(None) };
    bytes.truncate(body.len());
    bytes.drain(..MARK.len() + 8);
    Ok(Some((number, bytes)))
}
