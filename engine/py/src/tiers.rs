//! What Python needs to validate the settings of a tiered stream, and to verify its objects.

use natsfleet_streams::store::object_checksum;
use pyo3::prelude::*;

use crate::convert::Out;
use crate::interface::queries::KeepLocal;

/// Parses the metadata `natsfleet.tier.keep_local`. Returns None if it is invalid.
#[pyfunction]
fn parse_keep_local(text: &str) -> Out<Option<KeepLocal>> {
    Out(KeepLocal::parse(text))
}

/// Returns the checksum of a whole object, as in `StoredObject`. Other threads run meanwhile.
#[pyfunction]
fn crc32c(py: Python<'_>, data: &[u8]) -> u32 {
    py.detach(|| object_checksum(data))
}

pub fn register(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add_function(wrap_pyfunction!(parse_keep_local, module)?)?;
    module.add_function(wrap_pyfunction!(crc32c, module)?)
}
