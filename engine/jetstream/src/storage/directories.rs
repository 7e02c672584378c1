//! Per-stream directories and their atomic replacement by snapshots.
//!
//! A received snapshot replaces the current directory by renaming. After a crash, either the old or the new state
//! remains; `StreamDirs::open` cleans up an interrupted replacement.
//!
//! A directory is deleted by renaming it to `deleted-N`, which no stream opens. A background thread then removes it.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use natsfleet_driver::host::HostFile;
use natsfleet_driver::sys::files::is_layered;
use natsfleet_streams::store::{check_versions, FileName, IndexCache, LoadPriority, StorageError};

use super::background::{Background, Pending};
use super::block_files::BlockFiles;
use super::checkpoint_files::{self, Finding};
use super::encryption::Keys;
use super::failures::Failures;
use super::file_cache::FileCache;
use super::file_system::{create_directory, if_found, sync_directory};
use super::manifest::{Manifest, SharedManifest};
use natsfleet_driver::sys::lock;

const DELETED_PREFIX: &str = "deleted-";

/// The directories of all streams.
#[derive(Debug, Clone)]
pub(crate) struct StreamDirs {
    streams: PathBuf,
    quarantine: PathBuf,
    keys: Keys,
    /// One for each stream worker.
    caches: Vec<Arc<Mutex<FileCache>>>,
    manifest: SharedManifest,
    failures: Failures,
    background: Arc<Background>,
    /// The number in the name of the next deleted directory.
    next_deleted: Arc<AtomicU64>,
}

/// Returns which of `workers` stream workers a group belongs to. Groups have consecutive IDs.
pub(crate) fn worker_of(group: u32, workers: usize) -> usize {
    group as usize % workers
}

fn remove(directory: &Path) -> io::Result<()> {
    if_found(fs::remove_dir_all(directory)).map(drop)
}

impl StreamDirs {
    pub(crate) fn new(directory: &Path, keys: Keys, manifest: SharedManifest, workers: usize) -> Self {
        let (whole, failures) = (FileCache::default(), lock(&manifest).failures());
        Self {
            streams: directory.join("streams"),
            quarantine: directory.join("quarantine"),
            keys,
            caches: (0..workers).map(|_| Arc::new(Mutex::new(whole.part(workers, failures.clone())))).collect(),
            manifest,
            failures,
            background: whole.background(),
            next_deleted: Arc::default(),
        }
    }

    /// Has the threads that work on the streams' files call `wake` when they have a result.
    pub(crate) fn wake_after_tasks(&self, wake: impl Fn(u32) + Send + Sync + 'static) {
        self.background.wake_after_tasks(wake);
    }

    /// Has another thread encode an object of a stream.
    pub(crate) fn encode_later<T: Send + 'static>(
        &self,
        group: u32,
        encode: impl FnOnce() -> T + Send + 'static,
    ) -> Pending<T> {
        let mut pending = Pending::default();
        self.background.encode(group, pending.start(encode));
        pending
    }

    /// Has another thread decode a chunk for which a reader of a stream waits.
    pub(crate) fn decode_later<T: Send + 'static>(
        &self,
        group: u32,
        decode: impl FnOnce() -> T + Send + 'static,
    ) -> Pending<T> {
        let mut pending = Pending::default();
        self.background.load(group, LoadPriority::High, pending.start(decode));
        pending
    }

    #[cfg(test)]
    pub(crate) fn has_tasks(&self) -> bool {
        self.background.has_tasks()
    }

    pub(crate) fn index_cache(&self) -> IndexCache {
        lock(self.cache(0)).index_cache()
    }

    fn cache(&self, group: u32) -> &Arc<Mutex<FileCache>> {
        &self.caches[worker_of(group, self.caches.len())]
    }

    fn path(&self, group: u32) -> PathBuf {
        self.streams.join(group.to_string())
    }

    /// Returns the staging directory for an incoming snapshot.
    fn incoming(&self, group: u32) -> PathBuf {
        self.streams.join(format!("{group}.incoming"))
    }

    /// Returns the directory that holds the old files during a replacement.
    fn former(&self, group: u32) -> PathBuf {
        self.streams.join(format!("{group}.former"))
    }

    /// Returns the directory in which the files of one that cannot be renamed are collected.
    fn lifting(&self, group: u32) -> PathBuf {
        self.streams.join(format!("{group}.lifting"))
    }

    /// Returns the name of that directory once it is complete.
    fn lifted(&self, group: u32) -> PathBuf {
        self.streams.join(format!("{group}.lifted"))
    }

    /// Frees the name of a directory now, and removes its files in the background. Returns false if it does not exist.
    fn delete(&self, directory: &Path) -> io::Result<bool> {
        if !directory.try_exists()? {
            return Ok(false);
        }
        let next =
            || self.streams.join(format!("{DELETED_PREFIX}{}", self.next_deleted.fetch_add(1, Ordering::Relaxed)));
        let target = std::iter::repeat_with(next).find(|target| !target.exists()).unwrap_or_default();
        match fs::rename(directory, &target) {
            Ok(()) => self.remove_later(target),
            // An overlay cannot rename a directory of a lower layer, and a full disk may lack the space for a name.
            Err(_) => remove(directory)?,
        }
        Ok(true)
    }

    fn remove_later(&self, deleted: PathBuf) {
        let failures = self.failures.clone();
        self.background.remove(move || failures.note(&deleted, "removed", remove(&deleted)));
    }

    /// Removes the deleted directories that an earlier process has left, in the background.
    pub(crate) fn remove_leftovers(&self) -> io::Result<()> {
        let deleted = self.names()?.into_iter().filter(|name| name.starts_with(DELETED_PREFIX));
        deleted.for_each(|name| self.remove_later(self.streams.join(name)));
        Ok(())
    }

    /// Renames a stream's directory. An overlay refuses that for one from a lower layer, so its files are first linked
    /// into a new directory, which takes its place.
    fn move_away(&self, group: u32, target: &Path) -> io::Result<()> {
        let (current, lifting) = (self.path(group), self.lifting(group));
        match fs::rename(&current, target) {
            Err(error) if error.kind() == io::ErrorKind::CrossesDevices && is_layered(&current)? => {}
            renamed => return renamed,
        }
        remove(&lifting)?;
        create_directory(&lifting)?;
        for entry in fs::read_dir(&current)? {
            let name = entry?.file_name();
            fs::hard_link(current.join(&name), lifting.join(&name))?;
        }
        sync_directory(&lifting)?;
        fs::rename(lifting, self.lifted(group))?;
        self.finish_lift(group)?;
        fs::rename(current, target)
    }

    /// Puts a complete new directory in the place of the one that could not be renamed, also after a crash.
    fn finish_lift(&self, group: u32) -> io::Result<()> {
        if self.lifted(group).try_exists()? {
            sync_directory(&self.streams)?;
            remove(&self.path(group))?;
            fs::rename(self.lifted(group), self.path(group))?;
        }
        Ok(())
    }

    /// Lists the entries of the directory that holds the streams.
    fn names(&self) -> io::Result<Vec<String>> {
        let entries = if_found(fs::read_dir(&self.streams))?.into_iter().flatten();
        entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into())).collect()
    }

    /// Lists the groups that have files on disk.
    pub(crate) fn groups(&self) -> io::Result<Vec<u32>> {
        Ok(self.names()?.iter().filter_map(|name| name.split('.').next()?.parse().ok()).collect())
    }

    /// Fails if a stream has a format that this release cannot read. Modifies nothing.
    pub(crate) fn check_versions(&self) -> io::Result<()> {
        for directory in self.groups()?.into_iter().map(|group| self.path(group)) {
            let files = BlockFiles::read_only(directory.clone(), self.keys.clone());
            if let Err(StorageError::Unavailable(reason)) = check_versions(&files) {
                return Err(io::Error::other(format!("{}: {reason}", directory.display())));
            }
        }
        Ok(())
    }

    /// Compares the files of a stream that is not writing a checkpoint with the manifest. Damage is returned once.
    pub(crate) fn check(&self, group: u32) -> io::Result<Finding> {
        let finding = checkpoint_files::check(&self.path(group), group, &self.keys, &mut lock(&self.manifest))?;
        if matches!(finding, Finding::Checkpoints(_) | Finding::Directory(_)) {
            self.forget(group);
        }
        Ok(finding)
    }

    /// Removes a stream from the manifest, before its files are replaced with ones that may have lower numbers.
    fn forget(&self, group: u32) {
        let mut manifest = lock(&self.manifest);
        if manifest.forget_stream(group) {
            // The manifest is written again as soon as the disk allows, and its error is reported then.
            let _synced = manifest.sync();
        }
    }

    /// Returns whether a stream's directory holds message blocks, or outlines of them.
    pub(crate) fn has_blocks(&self, group: u32) -> io::Result<bool> {
        Ok(self
            .files(group)?
            .iter()
            .any(|name| matches!(name, FileName::Block(_) | FileName::Compressed(_) | FileName::Outline(_))))
    }

    /// Fails if the disk does not return the bytes of a stream's checkpoints.
    pub(crate) fn read_checkpoints(&self, group: u32) -> io::Result<()> {
        let is_checkpoint = |name: &FileName| matches!(name, FileName::State(_) | FileName::Pages { .. });
        let mut names = self.files(group)?.into_iter().filter(is_checkpoint);
        names.try_for_each(|name| fs::read(self.path(group).join(name.to_string())).map(drop))
    }

    fn files(&self, group: u32) -> io::Result<Vec<FileName>> {
        let entries =
            if_found(fs::read_dir(self.path(group)))?.into_iter().flatten().collect::<io::Result<Vec<_>>>()?;
        Ok(entries.iter().filter_map(|entry| FileName::parse(entry.file_name().to_str()?)).collect())
    }

    /// Opens those of a stream's directories that exist, and leaves an interrupted replacement as it is.
    pub(crate) fn open_existing(&self, group: u32) -> io::Result<Vec<BlockFiles>> {
        let existing =
            [self.path(group), self.former(group), self.incoming(group)].into_iter().filter(|path| path.is_dir());
        existing.map(|path| BlockFiles::open(path, self.keys.clone(), self.cache(group))).collect()
    }

    /// Removes a partly received snapshot.
    pub(crate) fn abort_snapshot(&self, group: u32) {
        // Leftovers are removed by the next snapshot or restart.
        self.failures.note(&self.incoming(group), "removed", self.delete(&self.incoming(group)).map(drop));
    }

    /// Opens a stream's directory, creating it if necessary.
    pub(crate) fn open(&self, group: u32) -> io::Result<BlockFiles> {
        let (current, former) = (self.path(group), self.former(group));
        self.finish_lift(group)?;
        remove(&self.lifting(group))?;
        if former.exists() && !current.exists() {
            fs::rename(&former, &current)?;
        }
        self.delete(&former)?;
        self.delete(&self.incoming(group))?;
        BlockFiles::open(current, self.keys.clone(), self.cache(group))
    }

    /// Opens the directory of a stream that is not open. If there is none, the stream's first write creates it. Call
    /// `sync` once before.
    pub(crate) fn open_lazily(&self, group: u32) -> io::Result<BlockFiles> {
        let current = self.path(group);
        let is_lifting = self.lifting(group).try_exists()? || self.lifted(group).try_exists()?;
        let files = if is_lifting || self.former(group).try_exists()? || self.incoming(group).try_exists()? {
            self.open(group)?
        } else if current.try_exists()? {
            BlockFiles::attach(current, self.keys.clone(), self.cache(group))?
        } else {
            return Ok(BlockFiles::open_missing(current, self.keys.clone(), self.cache(group)));
        };
        files.remove_partial_files().map(|()| files)
    }

    /// Makes the creation and removal of directories durable.
    pub(crate) fn sync(&self) -> io::Result<()> {
        if_found(sync_directory(&self.streams)).map(drop)
    }

    /// Calls `done` on another thread, once the directories that were discarded so far are durably removed.
    pub(crate) fn finish_discards(&self, done: impl FnOnce() + Send + 'static) {
        let dirs = self.clone();
        self.background.remove(move || {
            // The stream worker writes a manifest that has failed again, and reports the error.
            let _synced = Manifest::sync_shared(&dirs.manifest);
            dirs.failures.note(&dirs.streams, "synced", dirs.sync());
            done();
        });
    }

    /// Creates an empty staging directory.
    pub(crate) fn begin_snapshot(&self, group: u32) -> io::Result<BlockFiles> {
        self.delete(&self.incoming(group))?;
        BlockFiles::open(self.incoming(group), self.keys.clone(), self.cache(group))
    }

    /// Swaps in the staged snapshot and opens it. Must be followed by `commit_replace`.
    pub(crate) fn replace(&self, group: u32) -> io::Result<BlockFiles> {
        let (current, former) = (self.path(group), self.former(group));
        // Background writes go by path, and must not reach the new directory.
        self.background.wait_for_writes(group);
        self.delete(&former)?;
        self.forget(group);
        if current.exists() {
            self.move_away(group, &former)?;
        }
        fs::rename(self.incoming(group), &current).inspect_err(|_| {
            if former.exists() {
                self.failures.note(&former, "moved back", fs::rename(&former, &current));
            }
        })?;
        BlockFiles::open(current, self.keys.clone(), self.cache(group))
    }

    /// Removes the old files.
    pub(crate) fn commit_replace(&self, group: u32) -> io::Result<()> {
        self.delete(&self.former(group)).map(drop)
    }

    /// Moves a stream's files to quarantine, writes the reason next to them and returns the new path.
    pub(crate) fn quarantine(&self, group: u32, reason: &str) -> io::Result<PathBuf> {
        self.background.wait_for_writes(group);
        create_directory(&self.path(group))?;
        let target = self.prepare_quarantine(group, reason)?;
        self.forget(group);
        self.move_away(group, &target)?;
        sync_directory(&self.quarantine)?;
        sync_directory(&self.streams)?;
        Ok(target)
    }

    /// Like `quarantine`, but the stream keeps its files too. They are linked, so this takes no space yet.
    pub(crate) fn quarantine_copy(&self, group: u32, reason: &str) -> io::Result<PathBuf> {
        let target = self.prepare_quarantine(group, reason)?;
        create_directory(&target)?;
        for name in self.files(group)? {
            let [from, to] = [&self.path(group), &target].map(|directory| directory.join(name.to_string()));
            fs::hard_link(&from, &to).or_else(|_| fs::copy(&from, &to).and_then(|_| fs::File::open(&to)?.fsync()))?;
        }
        sync_directory(&target)?;
        sync_directory(&self.quarantine).map(|()| target)
    }

    /// Returns an unused path in quarantine, with the reason next to it.
    fn prepare_quarantine(&self, group: u32, reason: &str) -> io::Result<PathBuf> {
        create_directory(&self.quarantine)?;
        let free = |number: &u32| !self.quarantine.join(format!("{group}-{number}")).exists();
        let number = (1..).find(free).unwrap_or_default();
        let target = self.quarantine.join(format!("{group}-{number}"));
        fs::write(target.with_extension("txt"), format!("{reason}\n"))?;
        Ok(target)
    }

    #[cfg(test)]
    pub(crate) fn wait_for_writes(&self, group: u32) {
        self.background.wait_for_writes(group);
    }

    /// Returns whether a background thread changes the directory of a stream.
    pub(crate) fn is_writing(&self, group: u32) -> bool {
        self.background.is_writing(group)
    }

    /// Deletes all directories of a removed stream, once `is_writing` is false. Returns true if it had any, and so needs
    /// `finish_discards`.
    pub(crate) fn discard(&self, group: u32) -> io::Result<bool> {
        let mut existed = lock(&self.manifest).forget_stream(group);
        for directory in
            [self.lifting(group), self.lifted(group), self.incoming(group), self.former(group), self.path(group)]
        {
            existed |= self.delete(&directory)?;
        }
        Ok(existed)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use natsfleet_streams::store::BlockStorage;

    use super::*;

    struct TempDir(PathBuf);

    impl Drop for TempDir {
        fn drop(&mut self) {
            fs::remove_dir_all(&self.0).unwrap();
        }
    }

    fn setup(name: &str) -> (TempDir, StreamDirs) {
        let directory = std::env::temp_dir().join(format!("stream-dirs-{name}-{}", std::process::id()));
        let manifest = Arc::new(Mutex::new(Manifest::read(&directory).unwrap()));
        let dirs = StreamDirs::new(&directory, Keys::default(), manifest, 1);
        dirs.open(7).unwrap().write(FileName::State(0), 0, b"old").unwrap();
        dirs.begin_snapshot(7).unwrap().write(FileName::State(0), 0, b"newer").unwrap();
        (TempDir(directory), dirs)
    }

    fn names_after_removals(dirs: &StreamDirs) -> Vec<String> {
        let (sender, receiver) = mpsc::channel();
        dirs.finish_discards(move || sender.send(()).unwrap());
        receiver.recv().unwrap();
        dirs.names().unwrap()
    }

    #[test]
    fn discarded_directories_are_renamed_at_once_and_removed_in_the_background() {
        let (_temp, dirs) = setup("background");
        let (resume, paused) = mpsc::channel::<()>();
        dirs.background.remove(move || _ = paused.recv());
        assert!(dirs.discard(7).unwrap() && dirs.groups().unwrap().is_empty());
        assert_eq!(fs::read(dirs.streams.join("deleted-1/state.0")).unwrap(), b"old");
        drop(resume);
        assert!(names_after_removals(&dirs).is_empty() && dirs.failures.take().is_empty());
    }

    #[test]
    fn deleted_directory_of_an_earlier_process_is_removed() {
        let (_temp, dirs) = setup("leftover");
        fs::rename(dirs.incoming(7), dirs.streams.join("deleted-0")).unwrap();
        dirs.remove_leftovers().unwrap();
        assert_eq!(names_after_removals(&dirs), ["7"]);
    }

    fn state(files: &BlockFiles) -> u64 {
        files.list().unwrap().iter().map(|(_, bytes)| *bytes).sum()
    }

    #[test]
    fn snapshot_replaces_old_state() {
        let (_temp, dirs) = setup("replace");
        assert_eq!(state(&dirs.replace(7).unwrap()), 5);
        dirs.commit_replace(7).unwrap();
        assert_eq!(state(&dirs.open(7).unwrap()), 5);
        assert_eq!(dirs.groups().unwrap(), [7]);
        assert!(dirs.discard(7).unwrap());
        assert!(names_after_removals(&dirs).is_empty());
    }

    #[test]
    fn first_write_creates_the_directory_with_the_initial_state() {
        let (_temp, dirs) = setup("lazy");
        let mut files = dirs.open_lazily(8).unwrap();
        files.replace(FileName::State(0), b"empty").unwrap();
        assert!(!dirs.path(8).exists() && !dirs.discard(8).unwrap());
        files.write(FileName::Block(1), 0, b"block").unwrap();
        drop(files);
        assert_eq!(fs::read(dirs.path(8).join("state.0")).unwrap(), b"empty");
        assert_eq!(state(&dirs.open_lazily(8).unwrap()), 10);
    }

    #[test]
    fn blocks_that_a_crash_has_left_partly_written_are_removed() {
        let (_temp, dirs) = setup("partial");
        ["1.blk.new", "2.s2.new"].iter().for_each(|name| fs::write(dirs.path(7).join(name), b"secret").unwrap());
        dirs.open_lazily(7).unwrap();
        assert_eq!(fs::read_dir(dirs.path(7)).unwrap().count(), 1);
        assert_eq!(names_after_removals(&dirs), ["7"]);
    }

    #[test]
    fn crash_between_renames_keeps_old_state() {
        let (_temp, dirs) = setup("crash");
        fs::rename(dirs.path(7), dirs.former(7)).unwrap();
        assert_eq!(state(&dirs.open(7).unwrap()), 3);
        assert_eq!(names_after_removals(&dirs), ["7"]);
    }

    #[test]
    fn crash_while_a_directory_is_lifted_keeps_its_files() {
        let (_temp, dirs) = setup("lift");
        dirs.abort_snapshot(7);
        fs::create_dir(dirs.lifting(7)).unwrap();
        assert_eq!(state(&dirs.open_lazily(7).unwrap()), 3);
        fs::rename(dirs.path(7), dirs.lifted(7)).unwrap();
        fs::create_dir(dirs.path(7)).unwrap();
        assert_eq!(state(&dirs.open_lazily(7).unwrap()), 3);
        assert_eq!(names_after_removals(&dirs), ["7"]);
    }

    #[test]
    fn snapshot_that_cannot_be_removed_is_noted() {
        let (_temp, dirs) = setup("noted");
        fs::write(dirs.incoming(8), b"no directory").unwrap();
        dirs.abort_snapshot(8);
        assert!(names_after_removals(&dirs).contains(&"deleted-0".into()));
        assert!(dirs.failures.take()[0].contains("deleted-0 cannot be removed: Not a directory"));
    }

    #[test]
    fn quarantine_keeps_files_and_reason() {
        let (_temp, dirs) = setup("quarantine");
        let first = dirs.quarantine(7, "for a test").unwrap();
        dirs.open(7).unwrap();
        let second = dirs.quarantine(7, "again").unwrap();
        assert_ne!(first, second);
        assert_eq!(fs::read_to_string(first.with_extension("txt")).unwrap(), "for a test\n");
        assert_eq!(fs::read(first.join("state.0")).unwrap(), b"old");
        assert!(names_after_removals(&dirs).is_empty());
    }
}
