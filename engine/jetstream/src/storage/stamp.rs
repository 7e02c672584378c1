//! Detects a copied store. The `stamp` file holds its own creation time, which copying does not preserve.
//!
//! This does not work for volume snapshots or on file systems without creation times.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

#[derive(Debug)]
pub(crate) struct Stamp(PathBuf);

fn created_ns(file: &File) -> io::Result<u128> {
    Ok(file.metadata()?.created()?.duration_since(UNIX_EPOCH).map_err(io::Error::other)?.as_nanos())
}

impl Stamp {
    pub(crate) fn new(directory: &Path) -> Self {
        Self(directory.join("stamp"))
    }

    pub(crate) fn is_copied(&self) -> bool {
        let written = fs::read_to_string(&self.0).ok().and_then(|text| text.parse::<u128>().ok());
        let created = File::open(&self.0).and_then(|file| created_ns(&file)).ok();
        written.zip(created).is_some_and(|(written, created)| written != created)
    }

    /// Replaces the file, so that an older one is noticed even if it is copied over this one. Does nothing on a file
    /// system without creation times.
    pub(crate) fn renew(&self) -> io::Result<()> {
        let temp_path = self.0.with_extension("new");
        let mut file = File::create(&temp_path)?;
        match created_ns(&file) {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => return fs::remove_file(temp_path),
            created_ns => file.write_all(created_ns?.to_string().as_bytes())?,
        }
        fs::rename(temp_path, &self.0)
    }
}
