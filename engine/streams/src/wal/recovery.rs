//! Reads the log after a restart: what is whole, where its unfinished end is, what is damaged.
//!
//! A record that cannot be read is the unfinished end of the last writes, or damage. It is damage when anything shows that
//! these bytes were on disk once: a later segment, a mark, or a later record whose own writes began behind it.

use super::files::{FileFault, LogFiles};
use super::log::{End, Log, Place};
use super::record::{number, Record, Seal, HEAD, KIND_END};
use super::segment::{marked, Title, FRONT};

/// How far behind a record that cannot be read others are looked for: further than one write reaches.
const SEARCH_BYTES: usize = 24 << 20;
/// What is left of a random number for the leap in the numbers of segments.
const LEAP_SHIFT: u32 = 44;
/// Segments are read in pieces of this size.
const PIECE_BYTES: usize = 1 << 20;

/// What is found, in the order in which it was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Seen<'a> {
    /// A whole record, and its place.
    Record(Record<'a>, Place),
    /// Bytes that were on disk once and cannot be read. No record was there if they end at `FRONT`.
    Damage {
        /// In this segment.
        segment: u64,
        /// The first of them.
        from: u32,
        /// The first one behind them.
        to: u32,
    },
    /// A segment was moved to quarantine.
    Quarantined {
        /// Which.
        segment: u64,
    },
    /// The unfinished end of the last writes: nobody relied on them.
    Cut {
        /// In this segment.
        segment: u64,
        /// Where it begins.
        from: u32,
    },
}

/// One segment, read as far as it is looked at.
struct Pages<'f, F> {
    files: &'f mut F,
    segment: u64,
    bytes: Vec<u8>,
    ended: bool,
}

impl<F: LogFiles> Pages<'_, F> {
    /// Everything from `from` on, at least up to `to` if the file is that long.
    fn upto(&mut self, from: usize, to: usize) -> Result<&[u8], FileFault> {
        while self.bytes.len() < to && !self.ended {
            let had = self.bytes.len();
            let mut piece = vec![0; (to - had).next_multiple_of(PIECE_BYTES)];
            let read = self.files.read(self.segment, had as u64, &mut piece)?;
            self.bytes.extend_from_slice(&piece[..read]);
            self.ended = read < piece.len();
        }
        Ok(self.bytes.get(from..).unwrap_or_default())
    }
}

/// What is known about the end of a segment's records before reading them.
#[derive(Clone, Copy)]
struct Known {
    /// Later segments say that the records end here.
    end: Option<u32>,
    /// At least up to here they were on disk.
    marked: u32,
    /// The process ended in peace then.
    finished: bool,
}

impl<F: LogFiles> Log<F> {
    /// Reads what is there, tells all of it, and goes on in a new segment. `fresh` is a random number, and the identity of a new
    /// log if there is none yet.
    pub fn open(
        mut files: F,
        segment_bytes: u64,
        fresh: u64,
        mut see: impl FnMut(Seen<'_>),
    ) -> Result<Self, FileFault> {
        let mut numbers = files.list()?;
        numbers.sort_unstable();
        // A segment that came to nothing leaves no number behind, but perhaps its content in a file that is used again: a leap
        // keeps this run from giving another one the same number.
        let highest = numbers.last().copied().unwrap_or(0) + (fresh >> LEAP_SHIFT);
        let mut found = Vec::new();
        for number in numbers {
            let mut front = vec![0; FRONT];
            let read = files.read(number, 0, &mut front)?;
            front.truncate(read);
            Title::check_version(&front).map_err(|why| FileFault::Broken(format!("WAL segment {number} {why}")))?;
            found.push((number, Title::read(&front, number), front));
        }
        let Some(id) = found.iter().rev().find_map(|(_, title, _)| title.as_ref().map(|title| title.log)) else {
            for (number, _, front) in found {
                if front.iter().all(|&byte| byte == 0) {
                    files.remove(number);
                } else {
                    files.quarantine(number, "its first bytes cannot be read");
                    see(Seen::Quarantined { segment: number });
                }
            }
            return Ok(Self::after(
                files,
                fresh,
                segment_bytes,
                &[],
                End { segments_highest: highest, ..End::default() },
            ));
        };
        let mut segments = Vec::new();
        let mut end = End { segments_highest: highest, ..End::default() };
        for at in 0..found.len() {
            let (number, title, front) = &found[at];
            if title.is_some_and(|title| title.log != id) {
                files.quarantine(*number, "it belongs to another log");
                see(Seen::Quarantined { segment: *number });
                continue;
            }
            let next = found[at + 1..].iter().find_map(|(_, title, _)| title.filter(|title| title.before == *number));
            let (marked, finished) = marked(Seal::new(id, *number), front);
            let known = Known { end: next.map(|title| title.before_end), marked, finished };
            let mut pages = Pages { files: &mut files, segment: *number, bytes: Vec::new(), ended: false };
            let (read_end, chain, records) = read_segment(&mut pages, id, known, &mut see)?;
            if title.is_none() && records == 0 && known.end.is_none() && known.marked == FRONT as u32 {
                // Made ahead, or left by a crash before its first record.
                files.remove(*number);
                continue;
            }
            if title.is_none() {
                see(Seen::Damage { segment: *number, from: 0, to: FRONT as u32 });
            }
            segments.push(*number);
            (end.end, end.chain) = (read_end, chain);
        }
        if let Some(last) = segments.last() {
            // A process that was killed may have written what no sync followed: it is there now, and would not be after a power
            // failure. From here on others rely on it.
            files.sync(*last)?;
        }
        Ok(Self::after(files, id, segment_bytes, &segments, end))
    }
}

/// Tells everything in a segment. Gives where its records end, the last link of their chain, and their number.
fn read_segment<F: LogFiles>(
    pages: &mut Pages<'_, F>,
    id: u64,
    known: Known,
    see: &mut impl FnMut(Seen<'_>),
) -> Result<(u32, u32, usize), FileFault> {
    let segment = pages.segment;
    let seal = Seal::new(id, segment);
    let (mut at, mut chain, mut records) = (FRONT, None, 0);
    loop {
        if known.end.is_some_and(|end| at >= end as usize) || known.finished && at == known.marked as usize {
            return Ok((at as u32, chain.unwrap_or(0), records));
        }
        let wanted = seal.head(pages.upto(at, at + HEAD)?, at as u32).unwrap_or(0);
        if let Some(found) = seal.open(pages.upto(at, at + wanted)?, at as u32) {
            if chain.is_some_and(|chain| chain != found.before) {
                // Records are missing between the two, though no byte is.
                see(Seen::Damage { segment, from: at as u32, to: at as u32 });
            }
            see(Seen::Record(found.record, Place { segment, offset: at as u32 }));
            chain = Some(found.link);
            records += 1;
            at += found.size;
            continue;
        }
        let (next, was_on_disk) = search(pages, seal, at, known)?;
        if !was_on_disk {
            if pages.upto(at, at + 1)?.first().is_some_and(|_| next.is_some()) || wanted > 0 {
                see(Seen::Cut { segment, from: at as u32 });
            }
            return Ok((at as u32, chain.unwrap_or(0), records));
        }
        let to = next.unwrap_or(known.end.unwrap_or(known.marked).max(at as u32) as usize);
        see(Seen::Damage { segment, from: at as u32, to: to as u32 });
        if next.is_none() {
            return Ok((to as u32, chain.unwrap_or(0), records));
        }
        (at, chain) = (to, None);
    }
}

/// The next whole record behind one that is not, and whether the bytes in between were on disk once.
fn search<F: LogFiles>(
    pages: &mut Pages<'_, F>,
    seal: Seal,
    from: usize,
    known: Known,
) -> Result<(Option<usize>, bool), FileFault> {
    let mut was_on_disk = known.end.is_some() || known.marked as usize > from;
    let limit = known.end.map_or(from + SEARCH_BYTES, |end| end as usize);
    pages.upto(from, limit)?;
    let bytes = &pages.bytes[..pages.bytes.len().min(limit)];
    let (mut next, mut at) = (None, from);
    while at + HEAD <= bytes.len() {
        let here = &bytes[at..];
        // Most of what was never written is zeros, or not even like a record.
        if here[..4] != [0; 4] && (1..KIND_END).contains(&number(here, 28)) {
            if let Some(found) = seal.open(here, at as u32) {
                next = next.or(Some(at));
                was_on_disk |= found.batch as usize > from;
                if was_on_disk {
                    break;
                }
                at += found.size;
                continue;
            }
        }
        at += 8;
    }
    Ok((next, was_on_disk))
}
