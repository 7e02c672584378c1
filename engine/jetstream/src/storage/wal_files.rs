//! WAL segments as files in a directory.
//!
//! `fdatasync` is cheap when no metadata changes. Growing a file or writing to unwritten extents costs a file system
//! transaction each time. Segments are therefore preallocated, zero-filled ahead of the write position, and recycled.
//! On btrfs they also get the no-copy flag, without which every write would need new space.
//!
//! With `writes_through`, writes and syncs of the active segment become `Operation`s. They are performed at the sync,
//! on this thread or on the WAL thread.

mod creation;
mod damage;
mod offload;
mod output;
mod payloads;
mod read_only;
mod removals;
mod thread;

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use natsfleet_driver::host::{self, DiskSize, HostFile};
use natsfleet_driver::sys::files::{overwrite_in_place, start_writeback};
use natsfleet_streams::formats::PayloadFileName;
use natsfleet_streams::wal::{FileError, Part, PayloadFile, ReadJob, SegmentChange, WalExtent, WalFiles};

use self::creation::Creation;
use self::damage::Watch;
use self::offload::OffloadPolicy;
use self::output::{perform, Operation, Performed, SegmentOutput, BLOCK_BYTES};
use self::payloads::{list_payloads, read_payloads, Payloads};
pub(super) use self::read_only::ReadOnlyWal;
use self::removals::Removals;
use self::thread::WalThreads;
use super::background::WRITEBACK_BYTES;
use super::encryption::{EncryptedFile, FileId, Keys};
use super::failures::{remove_if_present, Failures};
use super::file_system::create_directory;
use super::latency::LatencyReport;
use super::manifest::SharedManifest;
use super::reserve::Reserve;
use super::task_pool::TaskPool;
use natsfleet_driver::sys::lock;

/// The name of the WAL's directory within a store.
pub(crate) const WAL_DIRECTORY: &str = "log";
/// Maximum number of old segments kept for reuse.
const SPARES_MAX: usize = 2;
/// How far ahead of the write position a new file is zero-filled.
const PREFILL_BYTES: u64 = 1 << 20;
/// Zero-filling is skipped while writes average this size, because it then costs more than the file system transaction.
const LARGE_BYTES: usize = 32 << 10;
/// The weight of the latest write in that average is one over this.
const AVERAGE_WRITES: usize = 16;
/// A closed segment is truncated if it uses less than its size divided by this.
const TRUNCATE_DIVISOR: u64 = 2;

/// An open segment.
#[derive(Debug)]
struct Segment {
    content: EncryptedFile,
    /// The size of the file.
    bytes: u64,
    /// End of the region of the file that has been written or zero-filled.
    filled: u64,
    /// It was created in this run and has not been written yet.
    is_unused: bool,
    /// It is plaintext and written in whole blocks. Its name becomes durable just before its first write.
    is_direct: bool,
    watch: Watch,
}

/// The directory that holds a WAL's segments.
#[derive(Debug)]
pub struct WalDir {
    directory: PathBuf,
    directory_handle: Arc<File>,
    keys: Keys,
    open: BTreeMap<u64, Segment>,
    spares: Vec<(PathBuf, u64)>,
    /// A segment has become a spare, and a power failure may still bring it back as a segment.
    has_unsynced_spare: bool,
    /// The directory was deleted or replaced and cannot be restored, and that has been noted.
    is_restore_failing: bool,
    payloads: Payloads,
    creation: Creation,
    removals: Removals,
    /// Reads segments back: to find damage, for followers and to move entries.
    reader: TaskPool,
    /// Whether removed segments become spares. Disabled while their content must be erased.
    recycles: bool,
    /// The disk is full, so the space of a removed file is needed at once.
    pub(crate) needs_space: bool,
    /// Future plaintext segments bypass the page cache. This suits a WAL that syncs every write.
    pub(crate) writes_through: bool,
    /// The active segment's number and output, if writes go through.
    output: Option<(u64, SegmentOutput)>,
    /// Operations that have not been performed or submitted yet.
    queued: Vec<Operation>,
    /// Syncs are queued too.
    is_deferring: bool,
    /// The last write zero-fills the space after it, so no other one may run beside it.
    is_filling: bool,
    thread: Option<WalThreads>,
    offload: OffloadPolicy,
    average_write_bytes: usize,
    /// Space for when the disk is full.
    pub(crate) reserve: Option<Reserve>,
    pub(crate) fsync_latency: LatencyReport,
    /// Where the WAL's extent is recorded.
    pub(crate) manifest: Option<SharedManifest>,
    pub(crate) failures: Failures,
}

fn to_file_error(error: &io::Error) -> FileError {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => FileError::Full,
        _ => FileError::Other(error.to_string()),
    }
}

/// Returns false for a file that holds plaintext or data under an earlier key, or whose writes would need new space.
fn is_reusable(content: &EncryptedFile) -> bool {
    content.is_current() && overwrite_in_place(content.file())
}

impl WalDir {
    /// Opens or creates the WAL directory. Segments are encrypted if there are keys.
    pub fn open(directory: &Path, keys: Keys) -> io::Result<Self> {
        create_directory(directory)?;
        if let Some(parent) = directory.parent().filter(|parent| !parent.as_os_str().is_empty()) {
            File::open(parent)?.fsync()?;
        }
        let directory_handle = Arc::new(File::open(directory)?);
        let mut spares = Vec::new();
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            if !entry.file_name().to_string_lossy().ends_with(".spare") {
                continue;
            }
            let number = entry.path().file_stem().and_then(|stem| stem.to_str()?.parse().ok()).unwrap_or(0);
            let spare = EncryptedFile::new(File::open(entry.path())?, FileId::Segment(number), &keys);
            if spares.len() >= SPARES_MAX || !spare.is_ok_and(|spare| is_reusable(&spare)) {
                fs::remove_file(entry.path())?;
                continue;
            }
            spares.push((entry.path(), entry.metadata()?.len()));
        }
        Ok(Self {
            directory: directory.to_owned(),
            directory_handle,
            keys,
            open: BTreeMap::new(),
            spares,
            has_unsynced_spare: false,
            is_restore_failing: false,
            payloads: Payloads::default(),
            creation: Creation::default(),
            removals: Removals::default(),
            reader: TaskPool::new("nf-wal-read", 1),
            recycles: true,
            needs_space: false,
            writes_through: false,
            output: None,
            queued: Vec::new(),
            is_deferring: false,
            is_filling: false,
            thread: None,
            offload: OffloadPolicy::default(),
            average_write_bytes: 0,
            reserve: None,
            fsync_latency: LatencyReport::new(),
            manifest: None,
            failures: Failures::default(),
        })
    }

    /// Lets writes and reads run on other threads, which call `on_done` after each.
    pub(crate) fn enable_threads(&mut self, on_done: impl Fn() + Send + Sync + 'static) {
        self.thread = Some(WalThreads::new(on_done));
    }

    /// Returns whether the oldest background write has ended, and waits for that if `wait` is set.
    pub(crate) fn has_write_ended(&mut self, wait: bool) -> bool {
        self.thread.as_mut().is_none_or(|thread| thread.has_ended(wait))
    }

    /// Returns for how long the oldest background write has been running.
    pub(crate) fn writing_for(&self) -> Option<Duration> {
        self.thread.as_ref()?.running_for()
    }

    /// Enables or disables segment reuse. Disabling it removes the spares.
    pub(crate) fn set_recycling(&mut self, recycles: bool) {
        self.recycles = recycles;
        if !recycles {
            self.remove_spares();
        }
    }

    /// Returns the size of the file system, if known.
    pub(crate) fn disk(&self) -> Option<DiskSize> {
        self.reserve.as_ref()?.disk()
    }

    /// Returns true if a segment is plaintext or under an earlier key. If none is, a power failure brings none back.
    pub(crate) fn needs_rewrite(&mut self) -> io::Result<bool> {
        self.join_creation(true);
        for number in list_segments(&self.directory).map_err(|fault| io::Error::other(fault.to_string()))? {
            if self.segment(number)?.content.needs_rewrite() {
                return Ok(true);
            }
        }
        self.directory_handle.fsync().map(|()| false)
    }

    pub(crate) fn remove_spares(&mut self) {
        std::mem::take(&mut self.spares).into_iter().for_each(|(spare, _)| self.discard_spare(spare));
    }

    /// Returns the disk usage of segments and spares. Payload files usually share their space with blocks.
    pub(crate) fn bytes(&self) -> u64 {
        self.open.values().map(|segment| segment.bytes).chain(self.spares.iter().map(|(_, bytes)| *bytes)).sum()
    }

    fn path(&self, segment: u64) -> PathBuf {
        segment_path(&self.directory, segment)
    }

    fn segment(&mut self, segment: u64) -> io::Result<&mut Segment> {
        match self.open.entry(segment) {
            std::collections::btree_map::Entry::Occupied(opened) => Ok(opened.into_mut()),
            std::collections::btree_map::Entry::Vacant(vacant) => {
                let file = OpenOptions::new().read(true).write(true).open(segment_path(&self.directory, segment))?;
                let metadata = file.metadata()?;
                let (bytes, watch) = (metadata.len(), Watch::seen(&metadata));
                let content = EncryptedFile::new(file, FileId::Segment(segment), &self.keys)?;
                Ok(vacant.insert(Segment { content, bytes, filled: bytes, is_unused: false, is_direct: false, watch }))
            }
        }
    }

    fn recycle_or_remove(&mut self, segment: u64) -> io::Result<()> {
        if !self.open.contains_key(&segment) && !self.path(segment).try_exists()? {
            return Ok(());
        }
        let is_lost = self.is_lost(segment)?;
        let opened = self.segment(segment)?;
        let (bytes, is_reusable) = (opened.bytes, !is_lost && is_reusable(&opened.content));
        let removed = self.open.remove(&segment);
        self.output.take_if(|(active, _)| *active == segment);
        let path = self.path(segment);
        if !is_reusable {
            self.sync_spares()?;
            remove_if_present(&path)?;
            // Closing the file frees its blocks.
            self.run_removal(move || drop(removed));
            return Ok(());
        }
        // Segments must disappear in order, so even one that another thread is going to remove becomes a spare now.
        drop(removed);
        let spare = path.with_extension("spare");
        fs::rename(path, &spare)?;
        self.has_unsynced_spare = true;
        match self.recycles && self.spares.len() < SPARES_MAX {
            true => self.spares.push((spare, bytes)),
            false => self.discard_spare(spare),
        }
        Ok(())
    }

    /// Makes the names of the spares durable. Call before a spare gets a new encryption header or a later file is removed.
    /// A segment that came back after that would be unreadable or followed by a gap, and both count as damage.
    fn sync_spares(&mut self) -> io::Result<()> {
        if self.has_unsynced_spare {
            self.directory_handle.fsync()?;
            self.has_unsynced_spare = false;
        }
        Ok(())
    }

    /// Makes a new segment the active one.
    fn activate(&mut self, segment: u64) -> io::Result<()> {
        self.output = None;
        // Without a free descriptor, the segment is written through the page cache and on this thread.
        let output = self.writes_through.then(|| SegmentOutput::open(&self.path(segment)).ok()).flatten();
        let directory = Arc::clone(&self.directory_handle);
        let opened = self.segment(segment)?;
        match &output {
            _ if !opened.is_direct => {}
            Some(_) => self.queued.push(Operation::SyncAll(directory)),
            None => directory.fsync()?,
        }
        self.segment(segment)?.is_unused = false;
        self.output = output.map(|output| (segment, output));
        Ok(())
    }

    /// Writes and zero-fills ahead, so that the next fsyncs need no metadata update.
    fn write_segment(&mut self, segment: u64, offset: u64, parts: &[Part<'_>]) -> io::Result<()> {
        let bytes: usize = parts.iter().map(|part| part.len()).sum();
        if self.segment(segment)?.is_unused {
            self.activate(segment)?;
        }
        self.observe_write(bytes);
        let prefill_bytes = if self.average_write_bytes.max(bytes) < LARGE_BYTES { PREFILL_BYTES } else { 0 };
        let opened = self.segment(segment)?;
        opened.watch.on_written();
        let zeros = opened.extend_filled(opened.content.extent(offset, bytes)?.end, prefill_bytes);
        let is_direct = opened.is_direct;
        if let Some((_, output)) = self.output.as_mut().filter(|(active, _)| *active == segment && is_direct) {
            self.queued.push(output.write(offset, parts)?);
            self.is_filling |= !zeros.is_empty();
            self.queued.extend((!zeros.is_empty()).then(|| output.zero_fill(zeros)));
            return Ok(());
        }
        self.perform_queued()?;
        let is_sync_delayed = !self.writes_through;
        let opened = self.segment(segment)?;
        opened.content.file().pwrite_all(&vec![0; (zeros.end - zeros.start) as usize], zeros.start)?;
        let written = opened.write_buffered(offset, parts, bytes)?;
        let [start, end] = [written.start, written.end].map(|position| position - position % WRITEBACK_BYTES);
        if is_sync_delayed && start < end {
            // The worker fsyncs a full segment before it begins the next, and would otherwise wait for all of it.
            start_writeback(opened.content.file(), start..end);
        }
        Ok(())
    }

    fn observe_write(&mut self, bytes: usize) {
        self.average_write_bytes = (self.average_write_bytes * (AVERAGE_WRITES - 1) + bytes) / AVERAGE_WRITES;
    }

    fn sync_segment(&mut self, segment: u64) -> io::Result<()> {
        if let Some((_, output)) = self.output.as_ref().filter(|(active, _)| *active == segment) {
            self.queued.push(Operation::SyncData(output.file()));
            return if self.is_deferring { Ok(()) } else { self.perform_queued() };
        }
        self.perform_queued()?;
        let start = host::now();
        let result = self.segment(segment)?.content.file().fdatasync();
        self.observe(Performed { result, sync_latencies: vec![host::since(start)] })
    }

    fn perform_queued(&mut self) -> io::Result<()> {
        let performed = perform(std::mem::take(&mut self.queued));
        self.observe(performed)
    }

    fn observe(&mut self, performed: Performed) -> io::Result<()> {
        for latency in performed.sync_latencies {
            self.fsync_latency.observe(latency);
            self.offload.observe_sync(latency, host::now());
        }
        self.payloads.on_write_ended(performed.result.is_ok());
        performed.result
    }

    fn quarantine_segment(&mut self, segment: u64, reason: &str) -> io::Result<()> {
        self.open.remove(&segment);
        let target = self.directory.join("quarantine");
        create_directory(&target)?;
        let name = format!("{segment:016}");
        fs::write(target.join(format!("{name}.txt")), format!("{reason}\n"))?;
        for file in
            list_payloads(&self.directory)?.iter().filter(|file| file.segment == segment).map(ToString::to_string)
        {
            fs::rename(self.directory.join(&file), target.join(file))?;
        }
        fs::rename(self.path(segment), target.join(format!("{name}.log")))?;
        self.directory_handle.fsync()
    }
}

impl Segment {
    /// Writes `parts`, which add up to `bytes`, through the page cache. Returns the range of the file that has changed.
    fn write_buffered(&mut self, offset: u64, parts: &[Part<'_>], bytes: usize) -> io::Result<Range<u64>> {
        if let [only] = parts {
            return self.content.write(offset, only);
        }
        // A system call for each part is cheaper than copying large ones. Authenticated content is written in whole frames.
        if bytes < parts.len() * LARGE_BYTES || self.content.is_authenticated() {
            return self.content.write(offset, &parts.concat());
        }
        parts.iter().try_fold(offset, |at, part| self.content.write(at, part).map(|_| at + part.len() as u64))?;
        self.content.extent(offset, bytes)
    }

    /// Accounts for a write up to `end`. Returns the range after it to zero-fill, of at most `prefill_bytes`.
    fn extend_filled(&mut self, end: u64, prefill_bytes: u64) -> Range<u64> {
        if end <= self.filled {
            return end..end;
        }
        self.filled = (end + prefill_bytes).next_multiple_of(BLOCK_BYTES as u64).min(self.bytes).max(end);
        end..if prefill_bytes > 0 { self.filled } else { end }
    }
}

impl WalFiles for WalDir {
    fn create(&mut self, segment: u64, bytes: u64) -> Result<(), FileError> {
        self.create_segment(segment, bytes).map_err(|error| to_file_error(&error))
    }

    fn start_create(&mut self, segment: u64, bytes: u64) {
        self.start_creation(segment, bytes);
    }

    fn is_creating(&mut self) -> bool {
        !self.join_creation(false)
    }

    fn release_reserve(&mut self, bytes: u64) -> bool {
        self.reserve.as_mut().map(|reserve| reserve.release(bytes)).is_some()
    }

    fn has_room(&mut self, segment: u64, offset: u64, bytes: usize) -> bool {
        let fits = |opened: &mut Segment| Ok(opened.content.extent(offset, bytes)?.end <= opened.bytes);
        self.segment(segment).and_then(fits).unwrap_or(false)
    }

    fn unreadable_bytes(&mut self, segment: u64) -> Result<u64, FileError> {
        self.segment(segment)
            .and_then(|opened| opened.content.unreadable_bytes())
            .map_err(|error| to_file_error(&error))
    }

    fn write(&mut self, segment: u64, offset: u64, bytes: &[u8]) -> Result<(), FileError> {
        self.write_parts(segment, offset, &[Part::Borrowed(bytes)])
    }

    fn write_parts(&mut self, segment: u64, offset: u64, parts: &[Part<'_>]) -> Result<(), FileError> {
        self.write_segment(segment, offset, parts).map_err(|error| to_file_error(&error))
    }

    fn sync(&mut self, segment: u64) -> Result<(), FileError> {
        self.sync_segment(segment).map_err(|error| to_file_error(&error))
    }

    /// Each encrypted file has its own key, so a payload file could not become a block.
    fn accepts_payloads(&self) -> bool {
        !self.keys.is_enabled() && !self.payloads.is_paused()
    }

    fn write_payloads(&mut self, files: &[PayloadFile]) -> Result<(), FileError> {
        self.queue_payloads(files);
        Ok(())
    }

    fn read_payloads(&mut self, name: PayloadFileName, offset: u64, into: &mut [u8]) -> Result<(), FileError> {
        read_payloads(&self.directory, name, offset, into).map_err(|error| to_file_error(&error))
    }

    fn defer(&mut self, bytes: usize) -> bool {
        let offloads = self.offload.offloads(bytes, host::now());
        (self.is_deferring, self.is_filling) =
            (self.thread.as_ref().is_some_and(|all| offloads || all.is_busy()), false);
        self.is_deferring
    }

    /// Writes through the page cache do not overlap, because one fsync could take the error that is meant for another.
    fn overlap_spacing_ns(&self) -> Option<u64> {
        let spacing = self.offload.overlap_spacing(host::now()).filter(|_| !self.is_filling)?;
        let (segment, output) = self.output.as_ref()?;
        (self.open.get(segment)?.is_direct && output.is_direct()).then_some(spacing.as_nanos() as u64)
    }

    fn submit_deferred(&mut self) {
        self.is_deferring = false;
        if let Some(thread) = &mut self.thread {
            thread.submit(std::mem::take(&mut self.queued));
        }
    }

    fn discard_deferred(&mut self) {
        self.is_deferring = false;
        self.queued.clear();
        self.payloads.on_write_ended(false);
    }

    fn poll_deferred(&mut self) -> Poll<Result<(), FileError>> {
        let Some(ended) = self.thread.as_mut().and_then(WalThreads::take_result) else { return Poll::Pending };
        let thread::Ended { performed, has_overlapped } = ended;
        if let [latency] = performed.sync_latencies[..] {
            self.offload.observe_overlap(latency, has_overlapped, host::now());
        }
        Poll::Ready(self.observe(performed).map_err(|error| to_file_error(&error)))
    }

    fn read(&mut self, segment: u64, offset: u64, into: &mut [u8]) -> Result<usize, FileError> {
        self.segment(segment)
            .and_then(|opened| opened.content.salvage(offset, into))
            .map_err(|error| to_file_error(&error))
    }

    fn bypasses_page_cache(&self, segment: u64) -> bool {
        self.open.get(&segment).is_some_and(|opened| opened.is_direct)
    }

    fn read_later(&mut self, job: ReadJob) -> Option<ReadJob> {
        let Some(on_done) = self.thread.as_ref().map(WalThreads::on_done) else { return Some(job) };
        let mut files = ReadOnlyWal::new(self.directory.clone(), self.keys.clone(), None);
        self.reader.spawn(move || {
            job(&mut files);
            on_done();
        });
        None
    }

    fn close(&mut self, segment: u64, bytes: u64) {
        // Its payload files have filled it. At its full size, it can be reused as the next such segment.
        if self.payloads.has_files(segment) {
            return;
        }
        let Ok(opened) = self.segment(segment) else { return };
        let Ok(Some(size)) = opened.content.size_for(bytes) else { return };
        // If truncation fails, the space is freed when the segment is removed.
        if size < opened.bytes / TRUNCATE_DIVISOR && opened.content.file().ftruncate(size).is_ok() {
            opened.bytes = size;
            opened.watch.on_resized();
        }
    }

    fn remove(&mut self, segment: u64) {
        // On failure, the segment is removed at the next start.
        let removed = self.recycle_or_remove(segment);
        self.failures.note(&self.path(segment), "removed", removed);
        self.remove_unused_payloads(segment);
    }

    fn quarantine(&mut self, segment: u64, reason: &str) {
        let moved = self.quarantine_segment(segment, reason);
        self.failures.note(&self.path(segment), "moved to quarantine", moved);
    }

    fn recorded_extent(&mut self) -> Option<WalExtent> {
        lock(self.manifest.as_ref()?).extent()
    }

    fn record_extent(&mut self, extent: WalExtent) {
        self.manifest.iter().for_each(|manifest| lock(manifest).record_extent(extent));
    }

    fn take_changes(&mut self) -> Vec<(u64, SegmentChange)> {
        self.find_changes()
    }

    fn list(&mut self) -> Result<Vec<u64>, FileError> {
        list_segments(&self.directory)
    }
}

pub(crate) fn segment_path(directory: &Path, segment: u64) -> PathBuf {
    directory.join(format!("{segment:016}.log"))
}

pub(crate) fn list_segments(directory: &Path) -> Result<Vec<u64>, FileError> {
    let mut numbers = Vec::new();
    for entry in fs::read_dir(directory).map_err(|error| to_file_error(&error))? {
        let name = entry.map_err(|error| to_file_error(&error))?.file_name();
        numbers.extend(name.to_str().and_then(|name| name.strip_suffix(".log")?.parse::<u64>().ok()));
    }
    Ok(numbers)
}

#[cfg(test)]
mod tests {
    use natsfleet_streams::raft::{MultiRaft, RaftConfig, Ready};

    use super::*;

    fn temp_dir(name: &str) -> PathBuf {
        let directory = std::env::temp_dir().join(format!("wal-dir-{name}-{}", std::process::id()));
        let _removed = fs::remove_dir_all(&directory);
        directory
    }

    #[test]
    fn group_survives_restart() {
        let directory = temp_dir("again");
        let mut indexes = Vec::new();
        for round in 0u8..3 {
            let files = WalDir::open(&directory, Keys::default()).unwrap();
            let mut settings = RaftConfig::new(1, 7 + u64::from(round));
            settings.segment_bytes = 1 << 16;
            let (mut raft, recovered) = MultiRaft::open(files, settings, 1).unwrap();
            assert_eq!(recovered.len(), usize::from(round > 0));
            match recovered.first() {
                Some(recovered) => raft.start(recovered.group, 0, 1),
                None => raft.create(5, &[raft.peer_id()], 1),
            }
            let mut ready = Ready::default();
            raft.ready(2, &mut ready);
            assert_eq!(ready.committed.len(), usize::from(round) * 100);
            for at in 0..100 {
                indexes.push(raft.propose(5, vec![round; 1000 + at], 3).unwrap());
                raft.ready(4, &mut ready);
            }
            assert_eq!(ready.committed.iter().map(|entry| entry.index).collect::<Vec<_>>(), indexes);
            assert!(ready.notices.is_empty(), "{:?}", ready.notices);
        }
        fs::remove_dir_all(directory).unwrap();
    }

    #[test]
    fn segment_that_another_thread_creates_is_usable_or_reports_its_failure() {
        let directory = temp_dir("ahead");
        let mut files = WalDir::open(&directory, Keys::default()).unwrap();
        files.enable_threads(|| {});
        files.start_create(1, 1 << 16);
        while files.is_creating() {
            std::thread::yield_now();
        }
        assert_eq!(fs::metadata(segment_path(&directory, 1)).unwrap().len(), 1 << 16);
        assert_eq!((files.create(1, 1 << 16), files.write(1, 0, b"record")), (Ok(()), Ok(())));
        fs::create_dir(segment_path(&directory, 2)).unwrap();
        files.start_create(2, 1 << 16);
        assert!(files.create(2, 1 << 16).is_err());
        assert_eq!(files.create(3, 1 << 16), Ok(()));
        fs::remove_dir_all(directory).unwrap();
    }

    #[test]
    fn background_writes_survive_restart() {
        let directory = temp_dir("background");
        let settings = RaftConfig { segment_bytes: 300_001, segments_kept: 100, ..RaftConfig::new(1, 7) };
        let mut files = WalDir::open(&directory, Keys::default()).unwrap();
        files.writes_through = true;
        files.enable_threads(|| {});
        let (mut raft, _) = MultiRaft::open(files, settings.clone(), 1).unwrap();
        raft.create(5, &[raft.peer_id()], 1);
        let entries: Vec<Vec<u8>> = (1..30).map(|at| vec![at; [70_001, 3, 400_000][usize::from(at) % 3]]).collect();
        let (mut ready, mut in_background) = (Ready::default(), 0);
        for (now_ns, entry) in (0..).step_by(30_000_000).zip(&entries) {
            raft.ready(now_ns, &mut ready);
            while raft.is_writing() {
                in_background += 1;
                raft.files().has_write_ended(true);
                raft.ready(now_ns, &mut ready);
            }
            raft.propose(5, entry.clone(), now_ns).unwrap();
        }
        // The last entry is never written.
        let written = &entries[..entries.len() - 1];
        assert!(in_background >= 18, "{in_background}");
        assert!(ready.committed.iter().map(|entry| &*entry.data).eq(written));
        drop(raft);

        let (mut raft, _) = MultiRaft::open(WalDir::open(&directory, Keys::default()).unwrap(), settings, 1).unwrap();
        raft.start(5, 0, 1);
        let mut ready = Ready::default();
        raft.ready(2, &mut ready);
        assert!(ready.committed.iter().map(|entry| &*entry.data).eq(written));
        assert_eq!(ready.notices, []);
        fs::remove_dir_all(directory).unwrap();
    }

    fn count_spares(directory: &Path) -> usize {
        let names = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name());
        names.filter(|name| name.to_string_lossy().ends_with(".spare")).count()
    }

    /// Removes five segments while the thread for removals is held up, until the returned sender is dropped.
    fn remove_segments_slowly(directory: &Path) -> (WalDir, std::sync::mpsc::Sender<()>) {
        let mut files = WalDir::open(directory, Keys::default()).unwrap();
        files.enable_threads(|| {});
        (1..=6).for_each(|segment| files.create(segment, 8192).unwrap());
        let (release, held) = std::sync::mpsc::channel();
        files.run_removal(move || _ = held.recv());
        (1..=5).for_each(|segment| files.remove(segment));
        assert_eq!((files.list(), count_spares(directory)), (Ok(vec![6]), 5));
        assert!(files.is_removing());
        (files, release)
    }

    #[test]
    fn segments_are_removed_on_another_thread() {
        let directory = temp_dir("removals");
        let (mut files, release) = remove_segments_slowly(&directory);
        drop(release);
        while files.is_removing() {
            std::thread::yield_now();
        }
        assert_eq!((count_spares(&directory), files.failures.take()), (SPARES_MAX, Vec::new()));
        fs::remove_dir_all(directory).unwrap();
    }

    #[test]
    fn next_start_completes_the_removals() {
        let directory = temp_dir("left");
        let (_files, _release) = remove_segments_slowly(&directory);
        WalDir::open(&directory, Keys::default()).unwrap();
        assert_eq!(count_spares(&directory), SPARES_MAX);
        fs::remove_dir_all(directory).unwrap();
    }

    #[test]
    fn segment_files_are_reused() {
        let directory = temp_dir("spares");
        let mut files = WalDir::open(&directory, Keys::default()).unwrap();
        files.create(1, 8192).unwrap();
        files.write(1, 100, b"old").unwrap();
        files.remove(1);
        files.create(2, 8192).unwrap();
        let mut into = [0; 3];
        assert_eq!((files.read(2, 100, &mut into), &into), (Ok(3), b"old"));
        assert_eq!(files.list(), Ok(vec![2]));
        files.quarantine(2, "for a test");
        assert_eq!(files.list(), Ok(Vec::new()));
        assert!(directory.join("quarantine").join(format!("{:016}.log", 2)).exists());
        fs::remove_dir_all(directory).unwrap();
    }
}
