//! Where streams have their files: a directory for each, and beside it what comes to take its place.
//!
//! A state that came from another node takes the place of the old one by renaming. Whatever happens meanwhile, afterwards there is
//! the old one or the new one; `Folders::open` ends what a crash interrupted.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use natsfleet_streams::store::{check_versions, StorageFault};

use super::block_files::{make_directory, sync_directory, BlockFiles};
use super::encryption::Keys;
use super::open_files::OpenFiles;

/// The directories of all streams.
#[derive(Debug)]
pub(super) struct Folders {
    streams: PathBuf,
    quarantine: PathBuf,
    keys: Keys,
    open: Arc<Mutex<OpenFiles>>,
}

fn remove(directory: &Path) -> io::Result<()> {
    match fs::remove_dir_all(directory) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

impl Folders {
    /// Below this directory.
    pub(super) fn new(directory: &Path, keys: Keys) -> Self {
        Self {
            streams: directory.join("streams"),
            quarantine: directory.join("quarantine"),
            keys,
            open: Arc::default(),
        }
    }

    fn of(&self, group: u32) -> PathBuf {
        self.streams.join(group.to_string())
    }

    /// A state that is not whole yet.
    fn incoming(&self, group: u32) -> PathBuf {
        self.streams.join(format!("{group}.incoming"))
    }

    /// What had the place of the present files before.
    fn former(&self, group: u32) -> PathBuf {
        self.streams.join(format!("{group}.former"))
    }

    /// Groups of which there are files.
    pub(super) fn groups(&self) -> io::Result<Vec<u32>> {
        let entries = match fs::read_dir(&self.streams) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let mut groups = Vec::new();
        for entry in entries {
            let name = entry?.file_name();
            groups.extend(name.to_str().and_then(|name| name.split('.').next()?.parse::<u32>().ok()));
        }
        Ok(groups)
    }

    /// Refuses a store with a stream that this release cannot read. Changes nothing.
    pub(super) fn check_versions(&self) -> io::Result<()> {
        for directory in self.groups()?.into_iter().map(|group| self.of(group)) {
            let files = BlockFiles::read_only(directory.clone(), self.keys.clone());
            if let Err(StorageFault::Unavailable(why)) = check_versions(&files) {
                return Err(io::Error::other(format!("{}: {why}", directory.display())));
            }
        }
        Ok(())
    }

    /// Removes what has come of a snapshot that will not be completed.
    pub(super) fn abandon(&self, group: u32) {
        // What stays is removed with the next snapshot or start.
        let _stays = remove(&self.incoming(group));
    }

    /// The files of a stream: none yet, if it is new.
    pub(super) fn open(&self, group: u32) -> io::Result<BlockFiles> {
        let (here, former) = (self.of(group), self.former(group));
        if former.exists() && !here.exists() {
            fs::rename(&former, &here)?;
        }
        remove(&former)?;
        remove(&self.incoming(group))?;
        BlockFiles::open(here, self.keys.clone(), &self.open)
    }

    /// Empty files for a state that comes.
    pub(super) fn begin(&self, group: u32) -> io::Result<BlockFiles> {
        remove(&self.incoming(group))?;
        BlockFiles::open(self.incoming(group), self.keys.clone(), &self.open)
    }

    /// Puts the state that came in the place of the present one, and gives its files. `keep` or `take_back` has to follow.
    pub(super) fn replace(&self, group: u32) -> io::Result<BlockFiles> {
        let (here, former) = (self.of(group), self.former(group));
        remove(&former)?;
        if here.exists() {
            fs::rename(&here, &former)?;
        }
        fs::rename(self.incoming(group), &here).inspect_err(|_| drop(fs::rename(&former, &here)))?;
        BlockFiles::open(here, self.keys.clone(), &self.open)
    }

    /// The state that came is right: the former one goes.
    pub(super) fn keep(&self, group: u32) -> io::Result<()> {
        remove(&self.former(group))
    }

    /// It is not: the former one comes back.
    pub(super) fn take_back(&self, group: u32) -> io::Result<()> {
        remove(&self.of(group))?;
        fs::rename(self.former(group), self.of(group))?;
        sync_directory(&self.streams)
    }

    /// Moves the files of a stream to where nobody uses them, with the reason beside them. Says where that is.
    pub(super) fn set_aside(&self, group: u32, reason: &str) -> io::Result<PathBuf> {
        make_directory(&self.quarantine)?;
        let free = |number: &u32| !self.quarantine.join(format!("{group}-{number}")).exists();
        let number = (1..).find(free).unwrap_or_default();
        let aside = self.quarantine.join(format!("{group}-{number}"));
        fs::write(aside.with_extension("txt"), format!("{reason}\n"))?;
        fs::rename(self.of(group), &aside)?;
        sync_directory(&self.quarantine)?;
        sync_directory(&self.streams)?;
        Ok(aside)
    }

    /// Removes all that there is of a stream, after it was deleted.
    pub(super) fn discard(&self, group: u32) -> io::Result<()> {
        remove(&self.incoming(group))?;
        remove(&self.former(group))?;
        remove(&self.of(group))?;
        match self.streams.exists() {
            true => sync_directory(&self.streams),
            false => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use natsfleet_streams::store::{Blocks, Name};

    use super::*;

    struct Place(PathBuf);

    impl Drop for Place {
        fn drop(&mut self) {
            fs::remove_dir_all(&self.0).unwrap();
        }
    }

    fn place(name: &str) -> (Place, Folders) {
        let directory = std::env::temp_dir().join(format!("folders-{name}-{}", std::process::id()));
        let folders = Folders::new(&directory, Keys::default());
        folders.open(7).unwrap().write(Name::State(0), 0, b"old").unwrap();
        folders.begin(7).unwrap().write(Name::State(0), 0, b"newer").unwrap();
        (Place(directory), folders)
    }

    fn state(files: &BlockFiles) -> u64 {
        files.list().unwrap().iter().map(|(_, bytes)| *bytes).sum()
    }

    #[test]
    fn a_state_that_came_takes_the_place_of_the_old_one() {
        let (_place, folders) = place("replace");
        assert_eq!(state(&folders.replace(7).unwrap()), 5);
        folders.take_back(7).unwrap();
        assert_eq!(state(&folders.open(7).unwrap()), 3);
        folders.begin(7).unwrap().write(Name::State(0), 0, b"newer").unwrap();
        folders.replace(7).unwrap();
        folders.keep(7).unwrap();
        assert_eq!(state(&folders.open(7).unwrap()), 5);
        assert_eq!(folders.groups().unwrap(), [7]);
        folders.discard(7).unwrap();
        assert!(folders.groups().unwrap().is_empty());
    }

    #[test]
    fn a_crash_between_two_renames_leaves_the_old_state() {
        let (_place, folders) = place("crash");
        fs::rename(folders.of(7), folders.former(7)).unwrap();
        assert_eq!(state(&folders.open(7).unwrap()), 3);
        assert_eq!(fs::read_dir(&folders.streams).unwrap().count(), 1);
    }

    #[test]
    fn what_is_set_aside_is_kept_with_its_reason() {
        let (_place, folders) = place("aside");
        let first = folders.set_aside(7, "for a test").unwrap();
        folders.open(7).unwrap();
        let second = folders.set_aside(7, "again").unwrap();
        assert_ne!(first, second);
        assert_eq!(fs::read_to_string(first.with_extension("txt")).unwrap(), "for a test\n");
        assert_eq!(fs::read(first.join("state.0")).unwrap(), b"old");
    }
}
