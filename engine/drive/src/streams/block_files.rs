//! The files of a stream on disk, or in memory where it is a memory stream.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use natsfleet_streams::store::{Blocks, MemoryBlocks, Name, StorageFault};

use super::encryption::{Content, Keys};
use super::open_files::{FileKey, OpenFiles};
use crate::forwarder::lock;

const DIRECTORY_MODE: u32 = 0o700;
const FILE_MODE: u32 = 0o600;

/// Where a stream's files are.
#[derive(Debug)]
pub(crate) enum StreamFiles {
    /// Gone with the process.
    Memory(MemoryBlocks),
    /// In a directory of their own.
    Disk(BlockFiles),
}

/// The files of one stream in a directory.
#[derive(Debug)]
pub(crate) struct BlockFiles {
    directory: PathBuf,
    keys: Keys,
    open: Arc<Mutex<OpenFiles>>,
    number: u64,
    is_writable: bool,
}

fn fault(error: &io::Error) -> StorageFault {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => StorageFault::Full,
        io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof => StorageFault::Missing,
        // What file systems answer for a bad sector or a failed checksum.
        _ if matches!(error.raw_os_error(), None | Some(libc::EIO | libc::EBADMSG | libc::EUCLEAN)) => {
            StorageFault::Failed(error.to_string())
        }
        _ => StorageFault::Unavailable(error.to_string()),
    }
}

/// Makes the names in a directory durable.
pub(crate) fn sync_directory(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

/// Has the disk begin with what was written, and does not wait: a later sync of many megabytes would hold everything up.
fn begin_to_store(file: &File, offset: u64, bytes: usize) {
    let (Ok(offset), Ok(bytes)) = (libc::off64_t::try_from(offset), libc::off64_t::try_from(bytes)) else { return };
    // SAFETY: the descriptor is open for as long as `file` lives, and the call touches no memory of ours. What it cannot do
    // is left to the sync.
    unsafe { libc::sync_file_range(file.as_raw_fd(), offset, bytes, libc::SYNC_FILE_RANGE_WRITE) };
}

/// Makes a directory and those above it, for this user alone.
pub(crate) fn make_directory(directory: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(directory)
}

impl BlockFiles {
    /// The files in this directory, which is made if there is none.
    pub(crate) fn open(directory: PathBuf, keys: Keys, open: &Arc<Mutex<OpenFiles>>) -> io::Result<Self> {
        make_directory(&directory)?;
        if let Some(parent) = directory.parent() {
            sync_directory(parent)?;
        }
        let number = lock(open).next_number();
        Ok(Self { directory, keys, open: Arc::clone(open), number, is_writable: true })
    }

    /// The files in a directory that is only read.
    pub(crate) fn read_only(directory: PathBuf, keys: Keys) -> Self {
        Self { directory, keys, open: Arc::default(), number: 0, is_writable: false }
    }

    /// Has the file do something. It is made where `make` says so.
    fn with<T>(
        &self,
        name: Name,
        make: bool,
        act: impl FnOnce(&mut Content) -> io::Result<T>,
    ) -> Result<T, StorageFault> {
        let open = || {
            let mut options = OpenOptions::new();
            options.read(true).write(self.is_writable).create(make).mode(FILE_MODE);
            Content::of(options.open(self.directory.join(name.to_string()))?, &self.keys)
        };
        lock(&self.open).get(FileKey(self.number, name), open).and_then(act).map_err(|error| fault(&error))
    }

    fn forget(&self, name: Name) {
        lock(&self.open).close(FileKey(self.number, name));
    }

    /// Writes a new file and gives it the name of the old one. A state file is written where it is when there is no room
    /// for two: the other one counts until this one is whole.
    fn replace_file(&self, name: Name, bytes: &[u8]) -> io::Result<()> {
        let (path, beside) = (self.directory.join(name.to_string()), self.directory.join(format!("{name}.new")));
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).mode(FILE_MODE);
        let put = |file: File| {
            let mut content = Content::of(file, &self.keys)?;
            content.write(0, bytes)?;
            content.set_length(bytes.len() as u64)?;
            content.file().sync_data()
        };
        let written = options.clone().truncate(true).open(&beside).and_then(put);
        match written {
            Ok(()) => fs::rename(&beside, path)?,
            Err(error) => {
                // It would only take more room.
                let _gone = fs::remove_file(&beside);
                if error.kind() != io::ErrorKind::StorageFull || !matches!(name, Name::State(_)) {
                    return Err(error);
                }
                options.truncate(false).open(&path).and_then(put)?;
            }
        }
        sync_directory(&self.directory)
    }
}

impl Drop for BlockFiles {
    fn drop(&mut self) {
        lock(&self.open).close_directory(self.number);
    }
}

impl Blocks for BlockFiles {
    fn write(&mut self, name: Name, offset: u64, bytes: &[u8]) -> Result<(), StorageFault> {
        self.with(name, true, |file| {
            file.write(offset, bytes)?;
            begin_to_store(file.file(), file.start() + offset, bytes.len());
            Ok(())
        })
    }

    fn read(&self, name: Name, offset: u64, into: &mut [u8]) -> Result<(), StorageFault> {
        self.with(name, false, |file| match file.read(offset, into)? {
            read if read == into.len() => Ok(()),
            _ => Err(io::ErrorKind::UnexpectedEof.into()),
        })
    }

    fn erase(&mut self, name: Name, offset: u64, bytes: usize) -> Result<(), StorageFault> {
        self.with(name, false, |file| file.clear(offset, bytes))
    }

    fn sync(&mut self, name: Name) -> Result<(), StorageFault> {
        self.with(name, false, |file| file.file().sync_data())?;
        sync_directory(&self.directory).map_err(|error| fault(&error))
    }

    fn replace(&mut self, name: Name, bytes: &[u8]) -> Result<(), StorageFault> {
        self.forget(name);
        self.replace_file(name, bytes).map_err(|error| fault(&error))
    }

    fn remove(&mut self, name: Name) -> Result<(), StorageFault> {
        self.forget(name);
        match fs::remove_file(self.directory.join(name.to_string())) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(fault(&error)),
            _ => Ok(()),
        }
    }

    fn list(&self) -> Result<Vec<(Name, u64)>, StorageFault> {
        let mut found = Vec::new();
        for entry in fs::read_dir(&self.directory).map_err(|error| fault(&error))? {
            let entry = entry.map_err(|error| fault(&error))?;
            if let Some(name) = entry.file_name().to_str().and_then(Name::parse) {
                let length = match self.keys.are_there() {
                    true => File::open(entry.path()).and_then(|file| Content::of(file, &self.keys)?.length()),
                    false => entry.metadata().map(|about| about.len()),
                };
                found.push((name, length.map_err(|error| fault(&error))?));
            }
        }
        Ok(found)
    }
}

impl Blocks for StreamFiles {
    fn foresee(&mut self, name: Name, bytes: usize) {
        if let Self::Memory(files) = self {
            files.foresee(name, bytes);
        }
    }

    fn write(&mut self, name: Name, offset: u64, bytes: &[u8]) -> Result<(), StorageFault> {
        match self {
            Self::Memory(files) => files.write(name, offset, bytes),
            Self::Disk(files) => files.write(name, offset, bytes),
        }
    }

    fn read(&self, name: Name, offset: u64, into: &mut [u8]) -> Result<(), StorageFault> {
        match self {
            Self::Memory(files) => files.read(name, offset, into),
            Self::Disk(files) => files.read(name, offset, into),
        }
    }

    fn erase(&mut self, name: Name, offset: u64, bytes: usize) -> Result<(), StorageFault> {
        match self {
            Self::Memory(files) => files.erase(name, offset, bytes),
            Self::Disk(files) => files.erase(name, offset, bytes),
        }
    }

    fn sync(&mut self, name: Name) -> Result<(), StorageFault> {
        match self {
            Self::Memory(files) => files.sync(name),
            Self::Disk(files) => files.sync(name),
        }
    }

    fn replace(&mut self, name: Name, bytes: &[u8]) -> Result<(), StorageFault> {
        match self {
            Self::Memory(files) => files.replace(name, bytes),
            Self::Disk(files) => files.replace(name, bytes),
        }
    }

    fn remove(&mut self, name: Name) -> Result<(), StorageFault> {
        match self {
            Self::Memory(files) => files.remove(name),
            Self::Disk(files) => files.remove(name),
        }
    }

    fn list(&self) -> Result<Vec<(Name, u64)>, StorageFault> {
        match self {
            Self::Memory(files) => files.list(),
            Self::Disk(files) => files.list(),
        }
    }

    fn resident(&self, name: Name) -> Option<&[u8]> {
        match self {
            Self::Memory(files) => files.resident(name),
            Self::Disk(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_what_was_written() {
        let directory = std::env::temp_dir().join(format!("block-files-{}", std::process::id()));
        let mut files = BlockFiles::open(directory.clone(), Keys::default(), &Arc::default()).unwrap();
        for number in 0..16 {
            files.write(Name::Block(number), 0, b"hello").unwrap();
            files.write(Name::Block(number), 5, &number.to_le_bytes()).unwrap();
            files.sync(Name::Block(number)).unwrap();
        }
        files.replace(Name::State(0), b"one").unwrap();
        files.replace(Name::State(0), b"other").unwrap();
        let mut read = [0; 8];
        files.read(Name::Block(3), 5, &mut read).unwrap();
        assert_eq!(u64::from_le_bytes(read), 3);
        assert_eq!(files.read(Name::Block(3), 6, &mut read), Err(StorageFault::Missing));
        files.remove(Name::Block(3)).unwrap();
        files.remove(Name::Block(3)).unwrap();
        assert_eq!(files.read(Name::Block(3), 5, &mut read), Err(StorageFault::Missing));
        assert_eq!(files.list().unwrap().len(), 16);
        assert!(files.list().unwrap().contains(&(Name::State(0), 5)));
        fs::remove_dir_all(directory).unwrap();
    }
}
