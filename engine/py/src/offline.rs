//! The store of a stopped node as a Python object.

use std::io;
use std::path::PathBuf;

use natsfleet_drive::storage::encryption::Keys;
use natsfleet_drive::storage::offline;
use pyo3::prelude::*;

/// Reads a store without changing it.
#[pyclass(unsendable)]
pub struct OfflineStore(offline::OfflineStore);

#[pymethods]
impl OfflineStore {
    #[new]
    fn new(directory: PathBuf, node: u32, keys: Vec<(u64, String, [u8; 32])>) -> io::Result<Self> {
        offline::OfflineStore::open(&directory, node, Keys::from_parts(keys)?).map(Self)
    }

    fn take_findings(&mut self) -> Vec<String> {
        self.0.take_findings()
    }

    fn meta_entries(&mut self, after: u64) -> Vec<(u64, Vec<u8>)> {
        self.0.meta_entries(after)
    }

    fn open_stream(&mut self, directory: PathBuf, group: Option<u32>) -> io::Result<()> {
        self.0.open_stream(directory, group)
    }

    fn query(&mut self, query: &str) -> io::Result<String> {
        self.0.query(query)
    }

    fn archive(&mut self, first: u64, size: usize) -> io::Result<(u64, Vec<u8>)> {
        self.0.archive(first, size)
    }
}
