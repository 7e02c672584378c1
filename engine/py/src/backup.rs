//! Backup archives for Python.

use natsfleet_streams::api::SavedPosition;
use natsfleet_streams::backup::{self, JoinSide, Summary};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use pyo3::IntoPyObjectExt;

use crate::convert::{Converted, Out, ToPy};

/// Other threads can run after each piece of this size.
const PIECE_BYTES: usize = 1 << 20;

fn value_error(error: backup::Malformed) -> PyErr {
    PyValueError::new_err(error.0)
}

/// Reads the file store inside a backup from nats-server 2.10 to 2.14.
#[pyclass]
struct FileStoreReader(backup::FileStoreReader);

#[pymethods]
impl FileStoreReader {
    #[new]
    fn new(first_seq: u64) -> Self {
        Self(backup::FileStoreReader::new(first_seq))
    }

    fn scan(&mut self, block: &[u8]) -> PyResult<()> {
        self.0.scan(block).map_err(value_error)
    }

    fn read_index(&mut self, file: &[u8]) -> PyResult<()> {
        self.0.read_index(file).map_err(value_error)
    }

    fn last_seq(&self) -> u64 {
        self.0.last_seq()
    }

    fn convert(&mut self, block: &[u8]) -> PyResult<Vec<u8>> {
        self.0.convert(block).map_err(value_error)
    }
}

/// A consumer's position for a backup. It takes about 60 bytes for each unacknowledged message.
#[pyclass]
struct ConsumerPosition(Option<SavedPosition>);

#[pymethods]
impl ConsumerPosition {
    /// Returns the JSON in pieces and frees the position, while other threads run. A second call raises ValueError.
    fn take_json(&mut self, py: Python<'_>) -> PyResult<Vec<Py<PyBytes>>> {
        let position = self.0.take().ok_or_else(|| PyValueError::new_err("the position was taken"))?;
        let json = py.detach(move || serde_json::to_vec(&position));
        let json = json.map_err(|error| PyValueError::new_err(error.to_string()))?;
        Ok(json.chunks(PIECE_BYTES).map(|piece| PyBytes::new(py, py.detach(|| piece)).unbind()).collect())
    }
}

impl ToPy for SavedPosition {
    fn to_py<'py>(&self, py: Python<'py>) -> Converted<'py> {
        ConsumerPosition(Some(self.clone())).into_bound_py_any(py)
    }
}

/// Takes the JSON of a consumer in a backup. Returns that of its configuration, and then of each part of its position.
/// Other threads run meanwhile. Raises ValueError for invalid input.
#[pyfunction]
fn split_consumer(py: Python<'_>, json: &[u8]) -> PyResult<Vec<Py<PyBytes>>> {
    let parts = py
        .detach(|| backup::split_consumer(json))
        .map_err(|error| PyValueError::new_err(format!("a consumer is invalid: {error}")))?;
    Ok(parts.into_iter().map(|part| PyBytes::new(py, &py.detach(|| part)).unbind()).collect())
}

/// A set of stream sequences that grows at its end. The methods that add raise ValueError for invalid input.
#[pyclass]
struct SequenceSet(backup::Sequences);

#[pymethods]
impl SequenceSet {
    #[new]
    fn new() -> Self {
        Self(backup::Sequences::default())
    }

    fn add_range(&mut self, first: u64, last: u64) -> PyResult<()> {
        self.0.add_range(first, last).map_err(value_error)
    }

    fn add_encoded(&mut self, encoded: &[u8]) -> PyResult<()> {
        self.0.add_encoded(encoded).map_err(value_error)
    }

    /// Adds the sequences of messages in archive encoding.
    fn add_entries(&mut self, entries: &[u8]) -> PyResult<()> {
        self.0.add_entries(entries).map_err(value_error)
    }

    fn encode(&self) -> Vec<u8> {
        self.0.encode()
    }

    /// Returns the highest sequence, or 0.
    fn last(&self) -> u64 {
        self.0.last()
    }

    /// Counts the sequences from `first` to `last`, inclusive.
    fn count(&self, first: u64, last: u64) -> u64 {
        self.0.count(first, last)
    }

    fn intersect(&self, other: &SequenceSet) -> SequenceSet {
        Self(self.0.intersect(&other.0))
    }

    /// Returns the messages whose sequences are in the set.
    fn select(&self, entries: &[u8]) -> Vec<u8> {
        self.0.select(entries)
    }
}

/// Summarizes the messages with a sequence above `after`.
#[pyfunction]
#[pyo3(signature = (entries, *, after=0))]
fn summarize_entries(entries: &[u8], after: u64) -> Out<Summary> {
    Out(backup::summarize(entries, after))
}

/// Joins two buffers by sequence until either one ends.
#[pyfunction]
fn join_entries(left: &[u8], right: &[u8]) -> Out<[JoinSide; 2]> {
    Out(backup::join(left, right))
}

#[pyfunction]
fn drop_origin_identities(entries: &[u8]) -> Vec<u8> {
    backup::drop_origin_identities(entries)
}

pub fn register(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add_class::<FileStoreReader>()?;
    module.add_class::<ConsumerPosition>()?;
    module.add_class::<SequenceSet>()?;
    module.add_function(wrap_pyfunction!(split_consumer, module)?)?;
    module.add_function(wrap_pyfunction!(summarize_entries, module)?)?;
    module.add_function(wrap_pyfunction!(drop_origin_identities, module)?)?;
    module.add_function(wrap_pyfunction!(join_entries, module)?)
}
