//! A stream's block and state files on disk.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use natsfleet_driver::host::{fill_random, HostFile};
use natsfleet_driver::sys::files::read_cached;
use natsfleet_streams::formats::PayloadFileName;
use natsfleet_streams::store::{
    BlockStorage, CheckpointWrites, FileName, IndexCache, LoadPriority, Rewrite, StorageError,
};

use super::background::{sync_in_pieces, Background, Pending, WRITEBACK_BYTES};
use super::encryption::{EncryptedFile, FileId, Keys};
use super::erase_journal;
use super::failures::Failures;
use super::file_cache::{FileCache, FileKey};
use super::file_system::{copy_up, create_directory, if_found, sync_directory, FILE_MODE};
use super::page_cache::{self, Loads};
use super::wal_files::WAL_DIRECTORY;
use natsfleet_driver::sys::lock;

/// A smaller read than this costs the same. A larger one would often decrypt a second frame.
const AUTHENTICATED_READ_BYTES: usize = 256;
const PAGE_BYTES: usize = 4 << 10;
/// Fewer bytes of new pages stay in the state file.
const PAGE_FILE_BYTES_MIN: usize = if cfg!(test) { 16 } else { 1 << 20 };
const TEMP_SUFFIX: &str = ".new";

/// Whether a stream's directory exists. A new stream gets it with its first write, and until then is only in the WAL.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Presence {
    Created,
    Missing,
    /// Missing, with the checkpoint of the empty stream. It must be on disk before any block is.
    Deferred(Vec<u8>),
}

/// The files of one stream in a directory.
#[derive(Debug)]
pub(crate) struct BlockFiles {
    directory: PathBuf,
    group: u32,
    keys: Keys,
    open: Arc<Mutex<FileCache>>,
    number: u64,
    is_writable: bool,
    /// These files write one checkpoint, so the directory needs an fsync only before and after the state file.
    writes_checkpoint: bool,
    presence: Presence,
    /// The creation of the directory on another thread.
    creation: Pending<Result<(), StorageError>>,
    /// The other thread could not create the directory, so the next write tries again and reports the error.
    has_failed_creation: bool,
    /// Erased ranges that the next `sync` writes, because that takes a journal in an authenticated file, and a copy of a
    /// file that has another name.
    erased: BTreeMap<FileName, Vec<Range<u64>>>,
    checkpoint: Pending<CheckpointWrites>,
    rewrite: Pending<Rewrite>,
    loads: RefCell<Loads>,
    failures: Failures,
}

fn to_storage_error(error: &io::Error) -> StorageError {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => StorageError::Full,
        io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof => StorageError::Missing,
        io::ErrorKind::Unsupported => StorageError::Unavailable(error.to_string()),
        // Only a checksum or an authentication tag proves damage. Even EIO may pass, as when a cable is put back.
        _ if error.raw_os_error().is_none() => StorageError::Failed(error.to_string()),
        _ => StorageError::Unavailable(error.to_string()),
    }
}

/// Returns whether a file has a second name, as a payload file of the WAL or in quarantine. That one must not change.
fn is_shared(file: &EncryptedFile) -> io::Result<bool> {
    Ok(file.file().metadata()?.nlink() > 1)
}

/// Returns the group ID with which the name of a stream's directory starts, also in staging and in quarantine.
fn group_of(directory: &Path) -> u32 {
    let name = directory.file_name().and_then(|name| name.to_str());
    name.and_then(|name| name.split(['.', '-']).next()?.parse().ok()).unwrap_or(0)
}

impl BlockFiles {
    /// Opens the directory, creating it if necessary. What the stream writes in the background ends first, so the caller
    /// may change or move its files.
    pub(crate) fn open(directory: PathBuf, keys: Keys, open: &Arc<Mutex<FileCache>>) -> io::Result<Self> {
        let background = lock(open).background();
        background.wait_for_writes(group_of(&directory));
        create_directory(&directory)?;
        if let Some(parent) = directory.parent() {
            sync_directory(parent)?;
        }
        Self::attach(directory, keys, open)
    }

    /// Opens a directory that the first write creates.
    pub(crate) fn open_missing(directory: PathBuf, keys: Keys, open: &Arc<Mutex<FileCache>>) -> Self {
        let mut files = Self::read_only(directory, keys);
        (files.open, files.number, files.is_writable) = (Arc::clone(open), lock(open).next_id(), true);
        (files.presence, files.failures) = (Presence::Missing, lock(open).failures());
        files
    }

    /// Takes the result of the creation on another thread, if it has ended or `wait` is set.
    fn finish_creation(&mut self, wait: bool) {
        match self.creation.take(wait) {
            Some(Ok(())) => self.presence = Presence::Created,
            Some(Err(_)) => self.has_failed_creation = true,
            None => {}
        }
    }

    fn create_if_missing(&mut self) -> Result<(), StorageError> {
        self.finish_creation(true);
        if self.presence == Presence::Created {
            return Ok(());
        }
        let created = create_directory(&self.directory).and_then(|()| match &self.presence {
            Presence::Deferred(state) => self.replace_file(FileName::State(0), state, false),
            _ => Ok(()),
        });
        let synced = created.and_then(|()| self.directory.parent().map_or(Ok(()), sync_directory));
        synced.map(|()| self.presence = Presence::Created).map_err(|error| to_storage_error(&error))
    }

    /// Opens a directory that exists durably and that no stream is using.
    pub(crate) fn attach(directory: PathBuf, keys: Keys, open: &Arc<Mutex<FileCache>>) -> io::Result<Self> {
        copy_up(&directory)?;
        let number = lock(open).next_id();
        let mut files = Self::read_only(directory, keys);
        (files.open, files.number, files.is_writable) = (Arc::clone(open), number, true);
        files.failures = lock(open).failures();
        if files.keys.is_authenticated() {
            erase_journal::replay(&files.directory, |name| files.open_file(name, false))?;
        }
        Ok(files)
    }

    /// Opens the directory read-only.
    pub(crate) fn read_only(directory: PathBuf, keys: Keys) -> Self {
        let (group, erased) = (group_of(&directory), BTreeMap::new());
        Self {
            directory,
            group,
            keys,
            open: Arc::default(),
            number: 0,
            is_writable: false,
            writes_checkpoint: false,
            presence: Presence::Created,
            creation: Pending::default(),
            has_failed_creation: false,
            erased,
            checkpoint: Pending::default(),
            rewrite: Pending::default(),
            loads: RefCell::default(),
            failures: Failures::default(),
        }
    }

    fn background(&self) -> Arc<Background> {
        lock(&self.open).background()
    }

    /// Returns the same files with descriptors of their own, for another thread.
    fn for_background(&self) -> Self {
        let mut files = Self::read_only(self.directory.clone(), self.keys.clone());
        (files.is_writable, files.failures) = (self.is_writable, self.failures.clone());
        files
    }

    /// Like `for_background`, but with the node's index cache, so that a stream can be opened on them.
    fn for_opening(&self) -> Self {
        let mut files = self.for_background();
        files.open = Arc::new(Mutex::new(lock(&self.open).part(usize::MAX, self.failures.clone())));
        files
    }

    /// Passes the same files to `write` on another thread.
    pub(crate) fn write_later<T: Send + 'static>(&self, write: impl FnOnce(Self) -> T + Send + 'static) -> Pending<T> {
        let (mut pending, files) = (Pending::default(), self.for_background());
        let task = pending.start(move || write(files));
        self.background().write_checkpoint(self.group, task);
        pending
    }

    /// Like `write_later`, for opening a stream. The stream must then be given files that the worker has opened.
    pub(crate) fn open_later<T: Send + 'static>(&self, open: impl FnOnce(Self) -> T + Send + 'static) -> Pending<T> {
        let (mut pending, files) = (Pending::default(), self.for_opening());
        let task = pending.start(move || open(files));
        self.background().open(self.group, task);
        pending
    }

    fn wrap(&self, file: File, name: FileName) -> io::Result<EncryptedFile> {
        EncryptedFile::new(file, FileId::Stream { group: self.group, name }, &self.keys)
    }

    fn open_file(&self, name: FileName, create: bool) -> io::Result<EncryptedFile> {
        let mut options = OpenOptions::new();
        options.read(true).write(self.is_writable).create(create).mode(FILE_MODE);
        self.wrap(options.open(self.directory.join(name.to_string()))?, name)
    }

    /// Runs `action` on a file, creating the file if `create` is set.
    fn with_file<T>(
        &self,
        name: FileName,
        create: bool,
        action: impl FnOnce(&mut EncryptedFile) -> io::Result<T>,
    ) -> Result<T, StorageError> {
        lock(&self.open)
            .get(FileKey(self.number, name), || self.open_file(name, create))
            .and_then(action)
            .map_err(|error| to_storage_error(&error))
    }

    fn close_cached(&self, name: FileName) {
        lock(&self.open).close(FileKey(self.number, name));
    }

    /// Replaces a file by writing a temporary file and renaming it. On a full disk, it is overwritten in place instead
    /// if `may_overwrite` is set.
    fn replace_file(&self, name: FileName, bytes: &[u8], may_overwrite: bool) -> io::Result<()> {
        let path = self.directory.join(name.to_string());
        let temp_path = self.directory.join(format!("{name}{TEMP_SUFFIX}"));
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).mode(FILE_MODE);
        let put = |file: File| {
            let mut content = self.wrap(file, name)?;
            content.start_anew()?;
            let written = content.write(0, bytes)?;
            content.file().ftruncate(written.end)?;
            sync_in_pieces(content.file(), written.end)
        };
        let written = options.clone().truncate(true).open(&temp_path).and_then(put);
        if matches!(name, FileName::State(_)) {
            // The files that it refers to come first, also those of a checkpoint that has failed.
            sync_directory(&self.directory)?;
        }
        match written {
            Ok(()) => fs::rename(&temp_path, path)?,
            Err(error) => {
                // Free the space of the partial file.
                self.failures.remove_file(&temp_path);
                if error.kind() != io::ErrorKind::StorageFull || !may_overwrite {
                    return Err(error);
                }
                let before = if_found(fs::read(&path))?;
                let overwritten = options.truncate(false).open(&path).and_then(put);
                overwritten.inspect_err(|_| self.undo_overwrite(&path, before))?;
            }
        }
        self.sync_name(name)
    }

    /// Puts back what a file held, which needs no new space. The file checks would report a partial file as damage.
    fn undo_overwrite(&self, path: &Path, before: Option<Vec<u8>>) {
        let Some(bytes) = before else { return self.failures.remove_file(path) };
        // If this fails too, the file checks do report it.
        let _undone = OpenOptions::new().write(true).open(path).and_then(|file| {
            file.ftruncate(bytes.len() as u64)?;
            file.pwrite_all(&bytes, 0)?;
            file.fdatasync()
        });
    }

    /// Makes the name of a file durable, unless the state file of the same checkpoint will.
    fn sync_name(&self, name: FileName) -> io::Result<()> {
        match name {
            FileName::Block(_) | FileName::Index(_) | FileName::Pages { .. } if self.writes_checkpoint => Ok(()),
            _ => sync_directory(&self.directory),
        }
    }

    /// Returns whether a file cannot simply be overwritten, so that `sync` has to do the erasure.
    fn defers_erasure(&self, name: FileName) -> Result<bool, StorageError> {
        self.with_file(name, false, |file| Ok(file.is_authenticated() || is_shared(file)?))
    }

    /// Zeroes the erased ranges in `bytes`, which were read at `offset`.
    fn hide_erased(&self, name: FileName, offset: u64, bytes: &mut [u8]) {
        let end = offset + bytes.len() as u64;
        for range in self.erased.get(&name).into_iter().flatten() {
            let [from, to] = [range.start, range.end].map(|at| (at.clamp(offset, end) - offset) as usize);
            bytes[from..to].fill(0);
        }
    }

    /// Durably zeroes the erased ranges of a file that is not authenticated.
    fn write_erased(&self, name: FileName, ranges: &[Range<u64>]) -> Result<(), StorageError> {
        let copy = self.with_file(name, false, |file| {
            if !is_shared(file)? {
                ranges.iter().try_for_each(|range| file.zero_range(range.start, (range.end - range.start) as usize))?;
                return file.file().fdatasync().map(|()| None);
            }
            let mut bytes = vec![0; file.length()? as usize];
            file.salvage(0, &mut bytes).map(|_| Some(bytes))
        })?;
        let Some(mut bytes) = copy else { return Ok(()) };
        self.hide_erased(name, 0, &mut bytes);
        self.close_cached(name);
        self.replace_file(name, &bytes, false).map_err(|error| to_storage_error(&error))
    }

    /// Removes the blocks and page files that a crash has left partly written. A secure delete would not reach them.
    pub(super) fn remove_partial_files(&self) -> io::Result<()> {
        for entry in fs::read_dir(&self.directory)? {
            let entry = entry?;
            let name = entry.file_name().to_str().and_then(|text| FileName::parse(text.strip_suffix(TEMP_SUFFIX)?));
            if matches!(
                name,
                Some(FileName::Block(_) | FileName::Compressed(_) | FileName::Outline(_) | FileName::Pages { .. })
            ) {
                self.failures.remove_file(&entry.path());
            }
        }
        Ok(())
    }

    /// Returns the files that are plaintext or under an earlier key, and removes temporary files left by a crash.
    pub(crate) fn files_to_rewrite(&self) -> io::Result<Vec<FileName>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.directory)? {
            let entry = entry?;
            let text = entry.file_name().to_string_lossy().into_owned();
            match FileName::parse(&text) {
                Some(name) if self.open_file(name, false)?.needs_rewrite() => names.push(name),
                None if text.ends_with(TEMP_SUFFIX) => fs::remove_file(entry.path())?,
                _ => {}
            }
        }
        // Removed files must not come back once their key is retired.
        sync_directory(&self.directory).map(|()| names)
    }

    /// Atomically replaces a file, if it still exists, with a copy under the current key. Damaged records stay damaged.
    pub(crate) fn rewrite(&self, name: FileName) -> io::Result<()> {
        let Some(content) = if_found(self.open_file(name, false))? else { return Ok(()) };
        if !content.needs_rewrite() {
            return Ok(());
        }
        let mut bytes = vec![0; content.length()? as usize];
        content.salvage(0, &mut bytes)?;
        // The stream that uses the directory has its own handle.
        lock(&self.open).close_named(name);
        self.replace_file(name, &bytes, false)
    }
}

impl Drop for BlockFiles {
    fn drop(&mut self) {
        // The caller may go on to open the directory again.
        self.finish_creation(true);
        self.take_performed(true);
        self.take_rewritten(true);
        let open_files = lock(&self.open).take_directory(self.number);
        drop(open_files);
    }
}

impl BlockStorage for BlockFiles {
    /// Creates the directory of a new stream, which takes four fsyncs.
    fn prepare_writes(&mut self) -> bool {
        self.finish_creation(false);
        if self.presence == Presence::Created || self.has_failed_creation {
            return true;
        }
        if !self.creation.is_started() {
            let mut files = self.for_background();
            files.presence = self.presence.clone();
            let task = self.creation.start(move || files.create_if_missing());
            self.background().create(self.group, task);
        }
        false
    }

    fn write(&mut self, name: FileName, offset: u64, bytes: &[u8]) -> Result<(), StorageError> {
        self.create_if_missing()?;
        // A new header makes authenticated content unreadable, which must not happen before the new one is durable.
        let must_stay = |file: &mut EncryptedFile| {
            Ok(self.keys.is_authenticated() && file.file().metadata()?.len() > 0 || is_shared(file)?)
        };
        if offset == 0 && self.with_file(name, true, must_stay)? {
            return self.replace(name, bytes);
        }
        let written = self.with_file(name, true, |file| {
            if offset == 0 {
                file.start_anew()?;
            }
            file.write(offset, bytes)
        })?;
        let [start, end] = [written.start, written.end].map(|position| position - position % WRITEBACK_BYTES);
        if start < end {
            self.background().start_writeback(self.directory.join(name.to_string()), start..end);
        }
        Ok(())
    }

    /// Makes a hard link. Some file systems have none, and the WAL may be on another one.
    fn adopt(&mut self, name: FileName, payloads: PayloadFileName) -> bool {
        let store = self.directory.ancestors().nth(2).filter(|_| !self.keys.is_enabled());
        let Some(source) = store.map(|store| store.join(WAL_DIRECTORY).join(payloads.to_string())) else {
            return false;
        };
        self.create_if_missing().is_ok() && fs::hard_link(source, self.directory.join(name.to_string())).is_ok()
    }

    fn read(&self, name: FileName, offset: u64, into: &mut [u8]) -> Result<(), StorageError> {
        self.with_file(name, false, |file| file.read_exact(offset, into))?;
        self.hide_erased(name, offset, into);
        Ok(())
    }

    fn index_cache(&self) -> IndexCache {
        lock(&self.open).index_cache()
    }

    fn page_file_bytes_min(&self) -> Option<usize> {
        Some(PAGE_FILE_BYTES_MIN)
    }

    fn read_bytes_min(&self) -> usize {
        if self.keys.is_authenticated() {
            AUTHENTICATED_READ_BYTES
        } else {
            PAGE_BYTES
        }
    }

    fn prefetch(&self, name: FileName, range: Range<u64>, priority: LoadPriority) -> bool {
        let range = range.start..self.keys.file_bytes(range.end);
        if let Some(is_done) = self.loads.borrow_mut().poll(name, &range, priority) {
            return is_done;
        }
        // Opening an encrypted file reads its header.
        let needs_header = self.keys.is_enabled() && !lock(&self.open).contains(FileKey(self.number, name));
        // An error is left to the read.
        if !needs_header && self.with_file(name, false, |file| page_cache::is_cached(file.file(), &range)) != Ok(false)
        {
            return true;
        }
        let (background, path) = (self.background(), self.directory.join(name.to_string()));
        self.loads.borrow_mut().start((&background, self.group), (name, path), (range, priority), needs_header);
        false
    }

    fn read_if_cached(&self, name: FileName, offset: u64, into: &mut [u8]) -> bool {
        let (is_stored_as_read, wanted) = (!self.keys.is_enabled() && self.erased.is_empty(), into.len());
        is_stored_as_read && self.with_file(name, false, |file| read_cached(file.file(), offset, into)) == Ok(wanted)
    }

    fn salvage(&self, name: FileName, offset: u64, into: &mut [u8]) -> Result<(), StorageError> {
        self.with_file(name, false, |file| match file.salvage(offset, into)? {
            read if read == into.len() => Ok(()),
            // A damaged last frame cannot be told from the end of the file.
            read if file.is_authenticated() => fill_random(&mut into[read..]),
            _ => Err(io::ErrorKind::UnexpectedEof.into()),
        })?;
        self.hide_erased(name, offset, into);
        Ok(())
    }

    fn erase(&mut self, name: FileName, offset: u64, bytes: usize) -> Result<(), StorageError> {
        if !self.defers_erasure(name)? {
            return self.with_file(name, false, |file| file.zero_range(offset, bytes));
        }
        self.erased.entry(name).or_default().push(offset..offset + bytes as u64);
        Ok(())
    }

    /// Opening an encrypted file reads its header, so the keys decide for those.
    fn erases_slowly(&self, name: FileName) -> bool {
        self.keys.is_authenticated() || self.defers_erasure(name) == Ok(true)
    }

    fn sync(&mut self, name: FileName) -> Result<(), StorageError> {
        match self.erased.get(&name) {
            Some(ranges) if self.with_file(name, false, |file| Ok(file.is_authenticated()))? => {
                self.with_file(name, false, |file| erase_journal::erase(&self.directory, name, file, ranges))?
            }
            Some(ranges) => self.write_erased(name, ranges)?,
            None => self.with_file(name, false, |file| file.file().fdatasync())?,
        }
        self.erased.remove(&name);
        self.sync_name(name).map_err(|error| to_storage_error(&error))
    }

    fn replace(&mut self, name: FileName, bytes: &[u8]) -> Result<(), StorageError> {
        if self.presence == Presence::Missing && !self.creation.is_started() && name == FileName::State(0) {
            self.presence = Presence::Deferred(bytes.to_vec());
            return Ok(());
        }
        self.create_if_missing()?;
        self.close_cached(name);
        // The other state file stays valid while one is overwritten.
        self.replace_file(name, bytes, matches!(name, FileName::State(_))).map_err(|error| to_storage_error(&error))
    }

    fn perform_later(&mut self, mut writes: CheckpointWrites) -> Option<CheckpointWrites> {
        // Erasure rewrites frames that this thread may be reading. An error recurs when the caller writes.
        if !self.erased.is_empty() || self.create_if_missing().is_err() {
            return Some(writes);
        }
        writes.superseded_files().for_each(|name| self.close_cached(name));
        let mut files = self.for_background();
        files.writes_checkpoint = true;
        let task = self.checkpoint.start(move || {
            writes.perform(&mut files);
            writes
        });
        self.background().write_checkpoint(self.group, task);
        None
    }

    fn take_performed(&mut self, wait: bool) -> Option<CheckpointWrites> {
        self.checkpoint.take(wait)
    }

    fn rewrite_later(&mut self, mut rewrite: Rewrite) -> Option<Rewrite> {
        rewrite.superseded_files().for_each(|name| self.close_cached(name));
        let mut files = self.for_background();
        let task = self.rewrite.start(move || {
            rewrite.perform(&mut files);
            rewrite
        });
        self.background().rewrite(self.group, task);
        None
    }

    fn take_rewritten(&mut self, wait: bool) -> Option<Rewrite> {
        let rewrite = self.rewrite.take(wait)?;
        rewrite.replaced_file().into_iter().for_each(|name| self.close_cached(name));
        Some(rewrite)
    }

    fn remove(&mut self, name: FileName) -> Result<(), StorageError> {
        if self.erased.remove(&name).is_some() {
            self.with_file(name, false, |file| if file.is_authenticated() { file.destroy() } else { Ok(()) })?;
        }
        self.close_cached(name);
        if_found(fs::remove_file(self.directory.join(name.to_string())))
            .map(drop)
            .map_err(|error| to_storage_error(&error))
    }

    /// Makes a hard link, which needs no space and keeps an encrypted file as it is.
    fn quarantine(&mut self, name: FileName, first_seq: u64) -> Result<(), StorageError> {
        let Some(store) = self.directory.ancestors().nth(2) else { return Ok(()) };
        let (path, quarantine) = (self.directory.join(name.to_string()), store.join("quarantine"));
        let target = quarantine.join(format!("{}-lost-{first_seq}-{name}", self.group));
        let link = || {
            if fs::metadata(&path)?.len() == 0 || target.try_exists()? {
                return Ok(());
            }
            create_directory(&quarantine)?;
            let reason = format!("{name} held messages that no replica could read, from sequence {first_seq}\n");
            fs::write(target.with_extension("txt"), reason)?;
            fs::hard_link(&path, &target)?;
            sync_directory(&quarantine)
        };
        link().map_err(|error| to_storage_error(&error))
    }

    fn list(&self) -> Result<Vec<(FileName, u64)>, StorageError> {
        let mut found = Vec::new();
        if self.presence != Presence::Created {
            return Ok(found);
        }
        for entry in fs::read_dir(&self.directory).map_err(|error| to_storage_error(&error))? {
            let entry = entry.map_err(|error| to_storage_error(&error))?;
            if let Some(name) = entry.file_name().to_str().and_then(FileName::parse) {
                // A background thread may have removed the file since it was listed.
                found.extend(self.length(name)?.map(|length| (name, length)));
            }
        }
        Ok(found)
    }

    /// Looks the file up by its name, because a cached descriptor may be that of a deleted file.
    fn length(&self, name: FileName) -> Result<Option<u64>, StorageError> {
        let length = match self.keys.is_enabled() {
            _ if self.presence != Presence::Created => return Ok(None),
            true => self.open_file(name, false).and_then(|file| file.length()),
            false => fs::metadata(self.directory.join(name.to_string())).map(|metadata| metadata.len()),
        };
        match length {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            length => length.map(Some).map_err(|error| to_storage_error(&error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_round_trip() {
        let directory = std::env::temp_dir().join(format!("block-files-{}", std::process::id()));
        let mut files = BlockFiles::open(directory.clone(), Keys::default(), &Arc::default()).unwrap();
        for number in 0..16 {
            files.write(FileName::Block(number), 0, b"hello").unwrap();
            files.write(FileName::Block(number), 5, &number.to_le_bytes()).unwrap();
            files.sync(FileName::Block(number)).unwrap();
        }
        files.replace(FileName::State(0), b"one").unwrap();
        files.replace(FileName::State(0), b"other").unwrap();
        let mut read = [0; 8];
        files.read(FileName::Block(3), 5, &mut read).unwrap();
        assert_eq!(u64::from_le_bytes(read), 3);
        assert_eq!(files.read(FileName::Block(3), 6, &mut read), Err(StorageError::Missing));
        files.remove(FileName::Block(3)).unwrap();
        files.remove(FileName::Block(3)).unwrap();
        assert_eq!(files.read(FileName::Block(3), 5, &mut read), Err(StorageError::Missing));
        assert_eq!(files.list().unwrap().len(), 16);
        assert!(files.list().unwrap().contains(&(FileName::State(0), 5)));
        fs::remove_dir_all(directory).unwrap();
    }
}
