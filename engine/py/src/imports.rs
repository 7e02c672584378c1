//! Compiled imports.

use std::sync::Arc;

use natsfleet_core::imports::{
    Imports as CoreImports, LatencySpec, ResponseType, Sampling, ServiceImportSpec, StreamImportSpec,
};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

/// `(exporter, subject, to, allow_trace)`
type Stream = (u32, Vec<u8>, Vec<u8>, bool);
/// `(exporter, subject, to, streamed, threshold_ns, share, latency, allow_trace)`
type Service = (u32, Vec<u8>, Vec<u8>, bool, u64, bool, Option<Latency>, bool);
/// `(results, percent, reply_suffix)`. Without a percentage, headers alone decide sampling.
type Latency = (Vec<u8>, Option<u8>, Vec<u8>);

/// The stream and service imports of one account.
#[pyclass(frozen)]
pub struct Imports(pub Arc<CoreImports>);

#[pymethods]
impl Imports {
    /// `name` and `server` are the account's name and the server's id as JSON strings.
    #[new]
    fn new(name: Vec<u8>, server: Vec<u8>, streams: Vec<Stream>, services: Vec<Service>) -> PyResult<Self> {
        let streams = streams
            .into_iter()
            .map(|(exporter, subject, to, allow_trace)| StreamImportSpec { exporter, subject, to, allow_trace })
            .collect();
        let services = services
            .into_iter()
            .map(|(exporter, subject, to, streamed, threshold_ns, share, latency, allow_trace)| {
                let response_type = if streamed { ResponseType::Streamed } else { ResponseType::Singleton };
                let latency = latency.map(|(results, percent, reply_suffix)| LatencySpec {
                    reply_suffix,
                    results,
                    sampling: percent.map_or(Sampling::Headers, Sampling::Percent),
                });
                ServiceImportSpec { exporter, subject, to, response_type, threshold_ns, share, latency, allow_trace }
            })
            .collect();
        let imports = CoreImports::compile(&name, &server, streams, services)
            .map_err(|error| PyValueError::new_err(error.to_string()))?;
        Ok(Self(Arc::new(imports)))
    }
}

/// Converts `(account, imports)` pairs to the core's types.
pub(crate) fn to_core(changes: Vec<(u32, Py<Imports>)>) -> Vec<(u32, Arc<CoreImports>)> {
    changes.into_iter().map(|(account, imports)| (account, Arc::clone(&imports.get().0))).collect()
}
