//! A stream's block and state files, on disk or in memory.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use natsfleet_streams::store::{BlockStorage, FileName, MemoryBlocks, StorageError};

use super::encryption::{EncryptedFile, Keys};
use super::file_cache::{FileCache, FileKey};
use crate::sys::lock;

const DIRECTORY_MODE: u32 = 0o700;
const FILE_MODE: u32 = 0o600;

/// The storage backend of a stream.
#[derive(Debug)]
pub(crate) enum StreamFiles {
    /// Lost when the process exits.
    Memory(MemoryBlocks),
    /// Stored in a per-stream directory.
    Disk(BlockFiles),
}

/// The files of one stream in a directory.
#[derive(Debug)]
pub(crate) struct BlockFiles {
    directory: PathBuf,
    keys: Keys,
    open: Arc<Mutex<FileCache>>,
    number: u64,
    is_writable: bool,
}

fn to_storage_error(error: &io::Error) -> StorageError {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => StorageError::Full,
        io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof => StorageError::Missing,
        // File systems return these for a bad sector or a checksum failure.
        _ if matches!(error.raw_os_error(), None | Some(libc::EIO | libc::EBADMSG | libc::EUCLEAN)) => {
            StorageError::Failed(error.to_string())
        }
        _ => StorageError::Unavailable(error.to_string()),
    }
}

/// Fsyncs a directory to make its entries durable.
pub(crate) fn sync_directory(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

/// Starts asynchronous writeback, so that a later fsync does not stall on many megabytes.
fn start_writeback(file: &File, offset: u64, bytes: usize) {
    let (Ok(offset), Ok(bytes)) = (libc::off64_t::try_from(offset), libc::off64_t::try_from(bytes)) else { return };
    // SAFETY: the descriptor is open while `file` lives, and the call takes no pointers. Errors are left to the later
    // fsync.
    unsafe { libc::sync_file_range(file.as_raw_fd(), offset, bytes, libc::SYNC_FILE_RANGE_WRITE) };
}

/// Creates a directory and its parents with mode 0700.
pub(crate) fn create_directory(directory: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(directory)
}

impl BlockFiles {
    /// Opens the directory, creating it if necessary.
    pub(crate) fn open(directory: PathBuf, keys: Keys, open: &Arc<Mutex<FileCache>>) -> io::Result<Self> {
        create_directory(&directory)?;
        if let Some(parent) = directory.parent() {
            sync_directory(parent)?;
        }
        let number = lock(open).next_id();
        Ok(Self { directory, keys, open: Arc::clone(open), number, is_writable: true })
    }

    /// Opens the directory read-only.
    pub(crate) fn read_only(directory: PathBuf, keys: Keys) -> Self {
        Self { directory, keys, open: Arc::default(), number: 0, is_writable: false }
    }

    /// Runs `action` on a file, creating the file if `create` is set.
    fn with_file<T>(
        &self,
        name: FileName,
        create: bool,
        action: impl FnOnce(&mut EncryptedFile) -> io::Result<T>,
    ) -> Result<T, StorageError> {
        let open = || {
            let mut options = OpenOptions::new();
            options.read(true).write(self.is_writable).create(create).mode(FILE_MODE);
            EncryptedFile::new(options.open(self.directory.join(name.to_string()))?, &self.keys)
        };
        lock(&self.open)
            .get(FileKey(self.number, name), open)
            .and_then(action)
            .map_err(|error| to_storage_error(&error))
    }

    fn close_cached(&self, name: FileName) {
        lock(&self.open).close(FileKey(self.number, name));
    }

    /// Replaces a file by writing a temporary file and renaming it. On a full disk, a state file is overwritten in
    /// place instead; the other state file stays valid meanwhile.
    fn replace_file(&self, name: FileName, bytes: &[u8]) -> io::Result<()> {
        let (path, temp_path) = (self.directory.join(name.to_string()), self.directory.join(format!("{name}.new")));
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).mode(FILE_MODE);
        let put = |file: File| {
            let mut content = EncryptedFile::new(file, &self.keys)?;
            content.write(0, bytes)?;
            content.set_length(bytes.len() as u64)?;
            content.file().sync_data()
        };
        let written = options.clone().truncate(true).open(&temp_path).and_then(put);
        match written {
            Ok(()) => fs::rename(&temp_path, path)?,
            Err(error) => {
                // Free the space of the partial file.
                let _removed = fs::remove_file(&temp_path);
                if error.kind() != io::ErrorKind::StorageFull || !matches!(name, FileName::State(_)) {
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

impl BlockStorage for BlockFiles {
    fn write(&mut self, name: FileName, offset: u64, bytes: &[u8]) -> Result<(), StorageError> {
        self.with_file(name, true, |file| {
            file.write(offset, bytes)?;
            start_writeback(file.file(), file.data_offset() + offset, bytes.len());
            Ok(())
        })
    }

    fn read(&self, name: FileName, offset: u64, into: &mut [u8]) -> Result<(), StorageError> {
        self.with_file(name, false, |file| match file.read(offset, into)? {
            read if read == into.len() => Ok(()),
            _ => Err(io::ErrorKind::UnexpectedEof.into()),
        })
    }

    fn erase(&mut self, name: FileName, offset: u64, bytes: usize) -> Result<(), StorageError> {
        self.with_file(name, false, |file| file.zero_range(offset, bytes))
    }

    fn sync(&mut self, name: FileName) -> Result<(), StorageError> {
        self.with_file(name, false, |file| file.file().sync_data())?;
        sync_directory(&self.directory).map_err(|error| to_storage_error(&error))
    }

    fn replace(&mut self, name: FileName, bytes: &[u8]) -> Result<(), StorageError> {
        self.close_cached(name);
        self.replace_file(name, bytes).map_err(|error| to_storage_error(&error))
    }

    fn remove(&mut self, name: FileName) -> Result<(), StorageError> {
        self.close_cached(name);
        match fs::remove_file(self.directory.join(name.to_string())) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(to_storage_error(&error)),
            _ => Ok(()),
        }
    }

    fn list(&self) -> Result<Vec<(FileName, u64)>, StorageError> {
        let mut found = Vec::new();
        for entry in fs::read_dir(&self.directory).map_err(|error| to_storage_error(&error))? {
            let entry = entry.map_err(|error| to_storage_error(&error))?;
            if let Some(name) = entry.file_name().to_str().and_then(FileName::parse) {
                let length = match self.keys.is_enabled() {
                    true => File::open(entry.path()).and_then(|file| EncryptedFile::new(file, &self.keys)?.length()),
                    false => entry.metadata().map(|metadata| metadata.len()),
                };
                found.push((name, length.map_err(|error| to_storage_error(&error))?));
            }
        }
        Ok(found)
    }
}

impl BlockStorage for StreamFiles {
    fn reserve(&mut self, name: FileName, bytes: usize) {
        if let Self::Memory(files) = self {
            files.reserve(name, bytes);
        }
    }

    fn write(&mut self, name: FileName, offset: u64, bytes: &[u8]) -> Result<(), StorageError> {
        match self {
            Self::Memory(files) => files.write(name, offset, bytes),
            Self::Disk(files) => files.write(name, offset, bytes),
        }
    }

    fn read(&self, name: FileName, offset: u64, into: &mut [u8]) -> Result<(), StorageError> {
        match self {
            Self::Memory(files) => files.read(name, offset, into),
            Self::Disk(files) => files.read(name, offset, into),
        }
    }

    fn erase(&mut self, name: FileName, offset: u64, bytes: usize) -> Result<(), StorageError> {
        match self {
            Self::Memory(files) => files.erase(name, offset, bytes),
            Self::Disk(files) => files.erase(name, offset, bytes),
        }
    }

    fn sync(&mut self, name: FileName) -> Result<(), StorageError> {
        match self {
            Self::Memory(files) => files.sync(name),
            Self::Disk(files) => files.sync(name),
        }
    }

    fn replace(&mut self, name: FileName, bytes: &[u8]) -> Result<(), StorageError> {
        match self {
            Self::Memory(files) => files.replace(name, bytes),
            Self::Disk(files) => files.replace(name, bytes),
        }
    }

    fn remove(&mut self, name: FileName) -> Result<(), StorageError> {
        match self {
            Self::Memory(files) => files.remove(name),
            Self::Disk(files) => files.remove(name),
        }
    }

    fn list(&self) -> Result<Vec<(FileName, u64)>, StorageError> {
        match self {
            Self::Memory(files) => files.list(),
            Self::Disk(files) => files.list(),
        }
    }

    fn resident(&self, name: FileName) -> Option<&[u8]> {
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
