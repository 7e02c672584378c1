//! Python bindings for the engine. They convert batches of values and contain no policy.
//!
//! Calls that may block on the forwarding thread release the GIL first.
// Values cross the boundary as tuples; `services/shared/engine` names their fields.
#![allow(clippy::type_complexity)]

mod api;
mod backup;
mod engine;
mod events;
mod explain;
mod imports;
mod manual;
mod mappings;
mod mqtt;
mod offline;
mod permissions;
mod process;
mod profile;
mod s2;
mod streams;
mod tls;
mod views;
mod websocket;

use pyo3::prelude::*;

#[global_allocator]
static ALLOCATOR: natsfleet_drive::CachingAllocator = natsfleet_drive::CachingAllocator;

/// The native half of `services.shared.engine`.
#[pymodule]
fn _native(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add_class::<api::AuditEncoder>()?;
    module.add_class::<engine::Engine>()?;
    module.add_class::<manual::ManualEngine>()?;
    module.add_class::<imports::Imports>()?;
    module.add_class::<mappings::Mappings>()?;
    module.add_class::<mqtt::Mqtt>()?;
    module.add_class::<permissions::CompiledPermissions>()?;
    module.add_class::<streams::Streams>()?;
    module.add_class::<offline::OfflineStore>()?;
    module.add_function(wrap_pyfunction!(permissions::is_reserved_subject, module)?)?;
    backup::register(module)?;
    websocket::register(module)?;
    s2::register(module)?;
    tls::register(module)?;
    process::register(module)?;
    profile::register(module)
}
