//! Python bindings for the engine. They contain no policy.
//!
//! The Rust types that `interface` lists define every value that crosses the boundary. `spec/generate.py` derives the
//! Python classes and the `conversions` from them, and the type stubs from the functions in this crate.
//!
//! Calls that may block on the forwarding thread release the GIL first.

mod api;
mod backup;
mod conversions;
mod convert;
mod engine;
mod interface;
mod mqtt;
mod offline;
mod profile;
mod rules;
mod s2;
#[cfg(feature = "simulator")]
mod simulator;
mod steps;
mod streams;
mod tiers;
mod tls;
mod websocket;

use natsfleet_driver::allocator::CachingAllocator;
use pyo3::prelude::*;

#[global_allocator]
static ALLOCATOR: CachingAllocator = CachingAllocator;

/// The native half of `natsfleet.shared.engine`.
#[pymodule]
fn native(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add_class::<api::AuditEncoder>()?;
    module.add_class::<engine::ForwardingEngine>()?;
    module.add_class::<mqtt::MqttEngine>()?;
    module.add_class::<streams::StreamWorker>()?;
    module.add_class::<offline::OfflineStore>()?;
    rules::register(module)?;
    backup::register(module)?;
    websocket::register(module)?;
    s2::register(module)?;
    tiers::register(module)?;
    tls::register(module)?;
    steps::register(module)?;
    profile::register(module)
}
