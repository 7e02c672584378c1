//! Python bindings of the engine: batches of values in and out, no decisions.
//!
//! Everything that may wait for the forwarding thread lets go of the interpreter first.
// Tuples are what crosses the edge; `services/shared/engine` gives their members names.
#![allow(clippy::type_complexity)]

mod backup;
mod engine;
mod events;
mod framing;
mod imports;
mod manual;
mod mappings;
mod offline;
mod permit;
mod process;
mod profile;
mod s2;
mod streams;
mod tls;
mod views;
mod why;

use pyo3::prelude::*;

/// The native half of `services.shared.engine`.
#[pymodule]
fn _native(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add_class::<engine::Engine>()?;
    module.add_class::<manual::ManualEngine>()?;
    module.add_class::<imports::Imports>()?;
    module.add_class::<mappings::Mappings>()?;
    module.add_class::<permit::Permit>()?;
    module.add_class::<streams::Streams>()?;
    module.add_class::<offline::OfflineStore>()?;
    module.add_function(wrap_pyfunction!(permit::is_reserved_subject, module)?)?;
    backup::register(module)?;
    framing::register(module)?;
    s2::register(module)?;
    tls::register(module)?;
    process::register(module)?;
    profile::register(module)
}
