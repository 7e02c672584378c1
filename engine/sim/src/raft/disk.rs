//! A simulated WAL disk that loses unsynced data, tears writes and returns stale chunks.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::rc::Rc;
use std::task::Poll;

use natsfleet_streams::formats::PayloadFileName;
use natsfleet_streams::wal::{FileError, PayloadFile, ReadJob, WalFiles};

use crate::rng::SimRng;

const CHUNK: usize = 4096;
/// Unit of atomic disk writes.
const SECTOR: usize = 512;

/// A chunk's current and previous durable contents.
#[derive(Debug, Clone)]
struct Chunk {
    current: Vec<u8>,
    previous: Vec<u8>,
    synced_ns: u64,
}

#[derive(Debug, Clone)]
struct File {
    /// Contents as the process sees them.
    cached: Vec<u8>,
    disk: Vec<Chunk>,
    /// Chunks that were written since the last sync.
    dirty: Vec<usize>,
}

impl File {
    fn new(content: Vec<u8>, now_ns: u64) -> Self {
        let chunk = |bytes: &[u8]| Chunk { current: bytes.to_vec(), previous: bytes.to_vec(), synced_ns: now_ns };
        Self { disk: content.chunks(CHUNK).map(chunk).collect(), cached: content, dirty: Vec::new() }
    }

    fn drop_cache(&mut self) {
        self.dirty.clear();
        self.cached = self.disk.iter().map(|chunk| chunk.current.as_slice()).collect::<Vec<_>>().concat();
    }
}

/// An operation that runs in the background.
#[derive(Debug, Clone)]
enum Deferred {
    Write { segment: u64, offset: u64, bytes: Vec<u8> },
    WritePayloads(Vec<PayloadFile>),
    Sync { segment: u64 },
}

/// One node's disk.
#[derive(Debug, Clone, Default)]
pub struct Disk {
    files: BTreeMap<u64, File>,
    /// They are durable once written. Their removal is too, so a segment may reappear without them.
    payloads: BTreeMap<PayloadFileName, Vec<u8>>,
    /// Removed files, which may reappear or be recycled with their old contents.
    removed: Vec<(u64, File)>,
    pub now_ns: u64,
    /// Every call fails with this.
    pub fault: Option<FileError>,
    /// Calls left before all operations fail, simulating a crash.
    pub calls_until_crash: Option<usize>,
    /// Decides which writes run in the background, and how fast. Without it, none does.
    background: Option<SimRng>,
    is_deferring: bool,
    deferred: VecDeque<Deferred>,
    /// The operations that are left of each submission, or its error.
    submitted: VecDeque<Result<VecDeque<Deferred>, FileError>>,
    stalled_until_ns: u64,
    /// `None` until the first `continue_reads`, so that a simulation without that call reads at once.
    reads: Option<WaitingReads>,
}

/// The jobs that another thread would run.
#[derive(Clone, Default)]
struct WaitingReads(Rc<RefCell<VecDeque<ReadJob>>>);

impl fmt::Debug for WaitingReads {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} waiting reads", self.0.borrow().len())
    }
}

impl Disk {
    /// Drops the background operations of the previous process, and sets whether the next one has any.
    pub fn restart(&mut self, background: Option<SimRng>) {
        self.discard_deferred();
        self.submitted.clear();
        self.reads = None;
        (self.background, self.stalled_until_ns) = (background, 0);
    }

    /// Runs some of the waiting reads. From now on, a disk with background writes defers its reads too.
    pub fn continue_reads(&mut self) {
        let reads = self.reads.get_or_insert_default().clone();
        while !reads.0.borrow().is_empty() && self.background.as_mut().is_none_or(|rng| rng.percent(60)) {
            let job = reads.0.borrow_mut().pop_front();
            job.into_iter().for_each(|job| job(self));
        }
    }

    /// Returns whether a background write has been stalled in the last `interval_ns`.
    pub fn has_stalled_within(&self, interval_ns: u64) -> bool {
        self.stalled_until_ns > 0 && self.now_ns < self.stalled_until_ns.saturating_add(interval_ns)
    }

    /// Ends a stall and prevents further ones.
    pub fn end_stalls(&mut self) {
        self.stalled_until_ns = u64::MAX;
    }

    /// Returns a copy of the disk with all unsynced data lost.
    pub fn after_power_failure(&self) -> Self {
        let mut disk = self.clone();
        disk.files.values_mut().for_each(File::drop_cache);
        (disk.fault, disk.calls_until_crash) = (None, None);
        disk.restart(None);
        disk
    }

    /// Simulates a power failure: none, some or all sectors of each dirty chunk are persisted.
    pub fn lose_power(&mut self, rng: &mut SimRng) {
        for file in self.files.values_mut() {
            for at in std::mem::take(&mut file.dirty) {
                let new = &file.cached[at * CHUNK..((at + 1) * CHUNK).min(file.cached.len())];
                let mode = rng.below(3);
                for (to, from) in file.disk[at].current.chunks_mut(SECTOR).zip(new.chunks(SECTOR)) {
                    if mode == 1 || mode == 2 && rng.percent(50) {
                        to.copy_from_slice(from);
                    }
                }
            }
            file.drop_cache();
        }
        if rng.percent(20) {
            // A removal that had not reached the disk.
            if let Some((number, mut file)) = self.removed.pop() {
                file.drop_cache();
                self.files.entry(number).or_insert(file);
            }
        }
        (self.fault, self.calls_until_crash) = (None, None);
    }

    /// Flips a bit in a chunk older than `age_ns`, or reverts the chunk. The change is visible once the cache is
    /// dropped (see `lose_power`). Returns false if there is no such chunk.
    pub fn corrupt(&mut self, rng: &mut SimRng, age_ns: u64) -> bool {
        let now_ns = self.now_ns;
        let mut old: Vec<&mut Chunk> = self.files.values_mut().flat_map(|file| &mut file.disk).collect();
        old.retain(|chunk| chunk.synced_ns + age_ns < now_ns && chunk.current != chunk.previous);
        if old.is_empty() {
            return false;
        }
        let at = rng.below(old.len());
        if rng.percent(50) {
            old[at].current = old[at].previous.clone();
        } else {
            let bit = rng.below(old[at].current.len() * 8);
            old[at].current[bit / 8] ^= 1 << (bit % 8);
        }
        true
    }

    fn check(&mut self) -> Result<(), FileError> {
        if let Some(calls) = &mut self.calls_until_crash {
            if *calls == 0 {
                return Err(FileError::Other("simulated crash".into()));
            }
            *calls -= 1;
        }
        self.fault.clone().map_or(Ok(()), Err)
    }
}

impl WalFiles for Disk {
    fn create(&mut self, segment: u64, bytes: u64) -> Result<(), FileError> {
        self.check()?;
        // Every second segment recycles a removed file.
        let recycled = if segment.is_multiple_of(2) { self.removed.pop() } else { None };
        let mut content = recycled.map_or_else(Vec::new, |(_, file)| file.cached);
        content.resize((bytes as usize).next_multiple_of(CHUNK), 0);
        self.files.insert(segment, File::new(content, self.now_ns));
        Ok(())
    }

    fn write(&mut self, segment: u64, offset: u64, bytes: &[u8]) -> Result<(), FileError> {
        if self.is_deferring {
            self.deferred.push_back(Deferred::Write { segment, offset, bytes: bytes.to_vec() });
            return Ok(());
        }
        let fault = self.check();
        let file = self.files.get_mut(&segment).ok_or(FileError::Other("no such file".into()))?;
        let from = offset as usize;
        // A failed write may be partially applied.
        let written = if fault.is_ok() { bytes.len() } else { bytes.len() / 2 };
        let to = file
            .cached
            .get_mut(from..from + written)
            .ok_or(FileError::Other("write past the end of the segment".into()))?;
        to.copy_from_slice(&bytes[..written]);
        for at in from / CHUNK..(from + written).div_ceil(CHUNK) {
            if !file.dirty.contains(&at) {
                file.dirty.push(at);
            }
        }
        fault
    }

    fn accepts_payloads(&self) -> bool {
        true
    }

    fn write_payloads(&mut self, files: &[PayloadFile]) -> Result<(), FileError> {
        if self.is_deferring {
            self.deferred.push_back(Deferred::WritePayloads(files.to_vec()));
            return Ok(());
        }
        for PayloadFile { name, content, .. } in files {
            let fault = self.check();
            let written = if fault.is_ok() { content.len() } else { content.len() / 2 };
            assert!(self.payloads.insert(*name, content[..written].to_vec()).is_none(), "{name} was written twice");
            fault?;
        }
        Ok(())
    }

    fn read_payloads(&mut self, name: PayloadFileName, offset: u64, buffer: &mut [u8]) -> Result<(), FileError> {
        let found = self.payloads.get(&name).and_then(|content| content.get(offset as usize..)?.get(..buffer.len()));
        found.map(|found| buffer.copy_from_slice(found)).ok_or(FileError::Other("missing or too short".into()))
    }

    fn defer(&mut self, _bytes: usize) -> bool {
        self.is_deferring = !self.submitted.is_empty() || self.background.as_mut().is_some_and(|rng| rng.percent(80));
        self.is_deferring
    }

    fn overlap_spacing_ns(&self) -> Option<u64> {
        Some(1)
    }

    fn submit_deferred(&mut self) {
        self.submitted.push_back(Ok(std::mem::take(&mut self.deferred)));
        self.is_deferring = false;
        if let Some(rng) = self.background.as_mut().filter(|_| self.stalled_until_ns < u64::MAX) {
            let stall_ms = [rng.below(2500), rng.below(100), rng.below(100), rng.below(100)];
            if let Some(&stall_ms) = stall_ms.get(rng.below(200)) {
                self.stalled_until_ns = self.now_ns + stall_ms as u64 * 1_000_000;
            }
        }
    }

    fn discard_deferred(&mut self) {
        self.is_deferring = false;
        self.deferred.clear();
    }

    fn poll_deferred(&mut self) -> Poll<Result<(), FileError>> {
        let is_stalled = (self.now_ns + 1..u64::MAX).contains(&self.stalled_until_ns);
        while !is_stalled && self.background.as_mut().is_some_and(|rng| rng.percent(75)) {
            let count = self.submitted.len();
            let at = self.background.as_mut().filter(|_| count > 1).map_or(0, |rng| rng.below(count));
            let result = match self.submitted[at].as_mut().ok().and_then(VecDeque::pop_front) {
                Some(Deferred::Write { segment, offset, bytes }) => self.write(segment, offset, &bytes),
                Some(Deferred::WritePayloads(files)) => self.write_payloads(&files),
                Some(Deferred::Sync { segment }) => self.sync(segment),
                None if at > 0 => continue,
                None => return Poll::Ready(self.submitted.pop_front().map_or(Ok(()), |ended| ended.map(drop))),
            };
            if let Err(fault) = result {
                self.submitted[at] = Err(fault);
            }
        }
        Poll::Pending
    }

    fn sync(&mut self, segment: u64) -> Result<(), FileError> {
        if self.is_deferring {
            self.deferred.push_back(Deferred::Sync { segment });
            return Ok(());
        }
        self.check()?;
        let file = self.files.get_mut(&segment).ok_or(FileError::Other("no such file".into()))?;
        for at in std::mem::take(&mut file.dirty) {
            let new = file.cached[at * CHUNK..((at + 1) * CHUNK).min(file.cached.len())].to_vec();
            let previous = std::mem::replace(&mut file.disk[at].current, new);
            (file.disk[at].previous, file.disk[at].synced_ns) = (previous, self.now_ns);
        }
        Ok(())
    }

    fn read(&mut self, segment: u64, offset: u64, buffer: &mut [u8]) -> Result<usize, FileError> {
        let file = self.files.get(&segment).ok_or(FileError::Other("no such file".into()))?;
        let from = file.cached.get(offset as usize..).unwrap_or_default();
        let read = from.len().min(buffer.len());
        buffer[..read].copy_from_slice(&from[..read]);
        Ok(read)
    }

    fn read_later(&mut self, job: ReadJob) -> Option<ReadJob> {
        let Some(reads) = self.reads.as_ref().filter(|_| self.background.is_some()) else { return Some(job) };
        reads.0.borrow_mut().push_back(job);
        None
    }

    fn close(&mut self, segment: u64, bytes: u64) {
        if let Some(file) = self.files.get_mut(&segment) {
            let chunks = (bytes as usize).div_ceil(CHUNK);
            file.cached.truncate(chunks * CHUNK);
            file.disk.truncate(chunks);
            file.dirty.retain(|at| *at < chunks);
        }
    }

    fn remove(&mut self, segment: u64) {
        self.payloads.retain(|name, _| name.segment != segment);
        self.removed.extend(self.files.remove(&segment).map(|file| (segment, file)));
        if self.removed.len() > 3 {
            self.removed.remove(0);
        }
    }

    fn quarantine(&mut self, segment: u64, _reason: &str) {
        self.files.remove(&segment);
    }

    fn list(&mut self) -> Result<Vec<u64>, FileError> {
        Ok(self.files.keys().copied().collect())
    }
}
