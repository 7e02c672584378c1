//! The store of a stopped node as a Python object.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use natsfleet_jetstream::storage::encryption::Keys;
use natsfleet_jetstream::storage::offline;
use pyo3::prelude::*;

use crate::convert::{In, Out};
use crate::interface::operations::{ArchiveChunk, DataKey, ObjectRequest};
use crate::interface::queries::{Query, QueryReply, StoredObject};

/// Reads a store without changing it.
#[pyclass(unsendable)]
pub struct OfflineStore(offline::OfflineStore);

#[pymethods]
impl OfflineStore {
    #[new]
    fn new(directory: PathBuf, node: u32, keys: In<Vec<DataKey>>) -> io::Result<Self> {
        offline::OfflineStore::open(&directory, node, Keys::from_parts(keys.0)?).map(Self)
    }

    fn take_findings(&mut self) -> Vec<String> {
        self.0.take_findings()
    }

    fn meta_entries(&mut self, after: u64) -> BTreeMap<u64, Vec<u8>> {
        self.0.meta_entries(after)
    }

    fn open_stream(&mut self, directory: PathBuf, group: Option<u32>) -> io::Result<()> {
        self.0.open_stream(directory, group)
    }

    fn query(&mut self, query: In<Query>) -> io::Result<Out<QueryReply>> {
        self.0.query(query.0).map(Out)
    }

    /// Lists the objects that the open stream reads from.
    fn tier_objects(&mut self) -> io::Result<Out<Vec<StoredObject>>> {
        self.0.objects().map(Out)
    }

    /// Returns the get for which `archive` has stopped early, if it has.
    fn wanted_range(&self) -> Out<Option<ObjectRequest>> {
        Out(self.0.wanted_chunk().map(|fetch| ObjectRequest::for_fetch(0, 0, fetch)))
    }

    /// Takes the result of that get. Raises OSError if it is damaged.
    fn supply_range(&mut self, data: &[u8]) -> io::Result<()> {
        self.0.supply_chunk(data.to_vec())
    }

    fn archive(&mut self, first: u64, size: usize) -> io::Result<Out<ArchiveChunk>> {
        self.0.archive(first, size).map(|(next_seq, data)| Out(ArchiveChunk { next_seq, data }))
    }
}
