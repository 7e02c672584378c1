//! The engine's part in the JetStream API.

use natsfleet_drive::streams::{AuditEncoder as Encoder, AuditedRequest};
use pyo3::prelude::*;
use pyo3::types::PyBytes;

/// Encodes audit advisories for the requests that the control plane answers.
#[pyclass]
pub struct AuditEncoder {
    encoder: Encoder,
}

#[pymethods]
impl AuditEncoder {
    #[new]
    fn new(server: String, domain: String, seed: u64) -> Self {
        Self { encoder: Encoder::new(server, domain, seed) }
    }

    /// Returns the advisory for a `request` of subject, header block and payload.
    fn encode<'py>(
        &mut self,
        py: Python<'py>,
        account: &str,
        request: (Bound<'py, PyBytes>, Bound<'py, PyBytes>, Bound<'py, PyBytes>),
        response: &[u8],
        now_ns: i64,
    ) -> Bound<'py, PyBytes> {
        let (subject, headers, body) = (request.0.as_bytes(), request.1.as_bytes(), request.2.as_bytes());
        let mut out = Vec::with_capacity(1024 + 2 * response.len());
        self.encoder.push(&mut out, &AuditedRequest { account, subject, headers, body, response }, now_ns);
        PyBytes::new(py, &out)
    }
}
