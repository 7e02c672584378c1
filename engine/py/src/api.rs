//! The engine's part in the JetStream API.

use natsfleet_streams::api::{AuditEncoder as Encoder, AuditedRequest};
use pyo3::prelude::*;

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

    /// Returns the advisory for a request and its response.
    fn encode(
        &mut self,
        account: &str,
        subject: &[u8],
        headers: &[u8],
        body: &[u8],
        response: &[u8],
        now_ns: i64,
    ) -> Vec<u8> {
        let mut out = Vec::with_capacity(1024 + 2 * response.len());
        self.encoder.push(&mut out, &AuditedRequest { account, subject, headers, body, response }, now_ns);
        out
    }
}
