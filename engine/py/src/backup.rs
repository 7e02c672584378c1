//! Backup archives for Python.

use natsfleet_streams::backup::{self, JoinSide, Summary};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

use crate::convert::Out;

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
    module.add_function(wrap_pyfunction!(summarize_entries, module)?)?;
    module.add_function(wrap_pyfunction!(drop_origin_identities, module)?)?;
    module.add_function(wrap_pyfunction!(join_entries, module)?)
}
