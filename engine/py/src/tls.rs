//! TLS configurations and sessions. Python drives the handshake, then moves the session into the engine.

use natsfleet_driver::tls;
use pyo3::create_exception;
use pyo3::exceptions::{PyException, PyRuntimeError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::PyBytes;

use crate::convert::In;
use crate::interface::certificates::CertificatePair;

create_exception!(native, TlsConfigError, PyValueError, "The TLS configuration is invalid.");
create_exception!(native, TlsError, PyException, "The TLS session failed.");
create_exception!(native, NotTlsError, TlsError, "The peer does not speak TLS.");

fn config_error(error: tls::TlsConfigError) -> PyErr {
    TlsConfigError::new_err(error.to_string())
}

fn session_error(error: tls::TlsError) -> PyErr {
    let text = error.to_string();
    if error.is_not_tls() {
        NotTlsError::new_err(text)
    } else {
        TlsError::new_err(text)
    }
}

fn bytes_list<'py>(py: Python<'py>, items: &[Vec<u8>]) -> Vec<Bound<'py, PyBytes>> {
    items.iter().map(|item| PyBytes::new(py, item)).collect()
}

/// Certificates, roots and session ticket state shared by a listener's sessions.
#[pyclass(frozen)]
pub struct TlsServer(tls::TlsServer);

#[pymethods]
impl TlsServer {
    /// Validates the configuration; certificates and keys are DER. Raises TlsConfigError with nats-server's message.
    #[new]
    #[pyo3(signature = (*, certificates, roots, system_roots, verify, verify_if_given, min_version, cipher_suites, curves, pinned_certs))]
    #[expect(clippy::too_many_arguments, reason = "Python passes them by name")]
    fn new(
        py: Python<'_>,
        certificates: In<Vec<CertificatePair>>,
        roots: Vec<Vec<u8>>,
        system_roots: bool,
        verify: bool,
        verify_if_given: bool,
        min_version: &str,
        cipher_suites: Vec<String>,
        curves: Vec<String>,
        pinned_certs: Vec<String>,
    ) -> PyResult<Self> {
        let pins: Result<Vec<_>, _> = pinned_certs.iter().map(|pin| tls::parse_pin(pin)).collect();
        let spec = tls::TlsServerSpec {
            certificates: certificates.0,
            roots: if system_roots { tls::Roots::System(roots) } else { tls::Roots::Configured(roots) },
            verify,
            verify_if_given,
            min_version: tls::MinVersion::parse(min_version).map_err(config_error)?,
            cipher_suites,
            curves,
            pinned_sha256: pins.map_err(config_error)?,
        };
        py.detach(|| tls::TlsServer::build(&spec)).map(Self).map_err(config_error)
    }

    /// Starts the server's side of a session.
    fn accept(&self) -> PyResult<TlsSession> {
        self.0.accept().map(|session| TlsSession { session: Some(session) }).map_err(session_error)
    }

    /// Sets the OCSP response that later handshakes send with the certificate `leaf`.
    fn set_staple(&self, leaf: &[u8], response: &[u8]) {
        self.0.set_staple(leaf, response);
    }

    /// Returns the chain from the leaf of a client's certificates to a root. Raises TlsError if there is none.
    fn verified_chain<'py>(&self, py: Python<'py>, presented: Vec<Vec<u8>>) -> PyResult<Vec<Bound<'py, PyBytes>>> {
        Ok(bytes_list(py, &py.detach(|| self.0.verified_chain(&presented)).map_err(session_error)?))
    }
}

/// Configuration shared by outbound sessions.
#[pyclass(frozen)]
pub struct TlsClient(tls::TlsClient);

#[pymethods]
impl TlsClient {
    /// Validates the configuration; certificates and keys are DER. Raises TlsConfigError with nats-server's message.
    #[new]
    #[pyo3(signature = (*, certificates, roots, system_roots, insecure, min_version, cipher_suites, curves, pinned_certs))]
    #[expect(clippy::too_many_arguments, reason = "Python passes them by name")]
    fn new(
        py: Python<'_>,
        certificates: In<Vec<CertificatePair>>,
        roots: Vec<Vec<u8>>,
        system_roots: bool,
        insecure: bool,
        min_version: &str,
        cipher_suites: Vec<String>,
        curves: Vec<String>,
        pinned_certs: Vec<String>,
    ) -> PyResult<Self> {
        let pins: Result<Vec<_>, _> = pinned_certs.iter().map(|pin| tls::parse_pin(pin)).collect();
        let spec = tls::TlsClientSpec {
            certificates: certificates.0,
            roots: if system_roots { tls::Roots::System(roots) } else { tls::Roots::Configured(roots) },
            insecure,
            min_version: tls::MinVersion::parse(min_version).map_err(config_error)?,
            cipher_suites,
            curves,
            pinned_sha256: pins.map_err(config_error)?,
        };
        py.detach(|| tls::TlsClient::build(&spec)).map(Self).map_err(config_error)
    }

    /// Starts a client session for a host name or IP address. The ClientHello is queued as output.
    ///
    /// The server's certificate may be for one of `other_names` instead.
    #[pyo3(signature = (host, other_names = Vec::new()))]
    fn dial(&self, host: &str, other_names: Vec<String>) -> PyResult<TlsSession> {
        self.0.dial(host, &other_names).map(|session| TlsSession { session: Some(session) }).map_err(session_error)
    }
}

/// A sans-IO TLS session. Unusable after the handover to the engine.
#[pyclass]
pub struct TlsSession {
    session: Option<tls::TlsSession>,
}

impl TlsSession {
    /// Moves the session out for the handover. Returns `None` if it was already taken.
    pub fn take(&mut self) -> Option<tls::TlsSession> {
        self.session.take()
    }

    fn session(&self) -> PyResult<&tls::TlsSession> {
        self.session.as_ref().ok_or_else(handed_over)
    }

    fn session_mut(&mut self) -> PyResult<&mut tls::TlsSession> {
        self.session.as_mut().ok_or_else(handed_over)
    }
}

/// Returns the error for using a session after its handover.
pub fn handed_over() -> PyErr {
    PyRuntimeError::new_err("the TLS session was handed over")
}

#[pymethods]
impl TlsSession {
    /// Processes ciphertext from the peer. After a TlsError, `take_output` may return an alert to send.
    fn receive(&mut self, py: Python<'_>, data: &[u8]) -> PyResult<()> {
        let session = self.session_mut()?;
        py.detach(|| session.receive(data)).map_err(session_error)
    }

    /// Takes the pending ciphertext.
    fn take_output<'py>(&mut self, py: Python<'py>) -> PyResult<Bound<'py, PyBytes>> {
        let mut output = Vec::new();
        self.session_mut()?.take_output(&mut output);
        Ok(PyBytes::new(py, &output))
    }

    /// Takes the plaintext that was received.
    fn read_plain<'py>(&mut self, py: Python<'py>) -> PyResult<Bound<'py, PyBytes>> {
        let mut plain = Vec::new();
        self.session_mut()?.read_plain(&mut plain);
        Ok(PyBytes::new(py, &plain))
    }

    /// Pushes plaintext back for the next read.
    fn unread_plain(&mut self, data: &[u8]) -> PyResult<()> {
        self.session_mut()?.unread_plain(data);
        Ok(())
    }

    /// Encrypts `data` and queues it as output.
    fn write_plain(&mut self, py: Python<'_>, data: &[u8]) -> PyResult<()> {
        let session = self.session_mut()?;
        py.detach(|| session.write_plain(data)).map_err(session_error)
    }

    /// Queues a `close_notify` alert.
    fn close_notify(&mut self) -> PyResult<()> {
        self.session_mut()?.close_notify();
        Ok(())
    }

    /// Whether the handshake is in progress.
    #[getter]
    fn handshaking(&self) -> PyResult<bool> {
        Ok(self.session()?.is_handshaking())
    }

    /// Whether this side dialled.
    #[getter]
    fn is_client(&self) -> PyResult<bool> {
        Ok(self.session()?.is_client())
    }

    /// Whether the peer sent `close_notify`.
    #[getter]
    fn peer_closed(&self) -> PyResult<bool> {
        Ok(self.session()?.is_peer_closed())
    }

    /// Whether the input so far ends inside a record.
    #[getter]
    fn mid_record(&self) -> PyResult<bool> {
        Ok(self.session()?.is_mid_record())
    }

    /// Whether an earlier session was resumed.
    #[getter]
    fn resumed(&self) -> PyResult<bool> {
        Ok(self.session()?.is_resumed())
    }

    /// `1.2` or `1.3`; empty until negotiated.
    #[getter]
    fn version(&self) -> PyResult<&'static str> {
        Ok(self.session()?.version().unwrap_or_default())
    }

    /// The cipher suite name used in monitoring; empty until negotiated.
    #[getter]
    fn cipher(&self) -> PyResult<&'static str> {
        Ok(self.session()?.cipher().unwrap_or_default())
    }

    /// The peer's leaf certificate, if any.
    #[getter]
    fn peer_certificate_der<'py>(&self, py: Python<'py>) -> PyResult<Option<Bound<'py, PyBytes>>> {
        Ok(self.session()?.peer_certificate_der().map(|der| PyBytes::new(py, &der)))
    }

    /// The peer's certificate chain, leaf first.
    #[getter]
    fn peer_certificates_der<'py>(&self, py: Python<'py>) -> PyResult<Vec<Bound<'py, PyBytes>>> {
        Ok(bytes_list(py, &self.session()?.peer_certificates_der()))
    }

    /// The server's verified chain, from its leaf to a root. Empty for an inbound session and with `insecure`.
    #[getter]
    fn server_chain_der<'py>(&self, py: Python<'py>) -> PyResult<Vec<Bound<'py, PyBytes>>> {
        Ok(bytes_list(py, self.session()?.server_evidence().map_or(&[], |evidence| &evidence.chain)))
    }

    /// The unverified OCSP response that the server sent, or empty bytes.
    #[getter]
    fn server_staple<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyBytes>> {
        Ok(PyBytes::new(py, self.session()?.server_evidence().map_or(&[], |evidence| &evidence.staple)))
    }
}

/// Returns the SHA-256 of a certificate's SubjectPublicKeyInfo, or None if it cannot be parsed.
#[pyfunction]
fn spki_sha256<'py>(py: Python<'py>, certificate_der: &[u8]) -> Option<Bound<'py, PyBytes>> {
    tls::spki_sha256(certificate_der).map(|hash| PyBytes::new(py, &hash))
}

/// Has certificates expire by this present Unix time if the system's is earlier. 0 ends that.
#[pyfunction]
fn set_certificate_time(time_ns: i64) {
    tls::set_cluster_time(time_ns);
}

pub fn register(module: &Bound<'_, PyModule>) -> PyResult<()> {
    let py = module.py();
    module.add_class::<TlsServer>()?;
    module.add_class::<TlsClient>()?;
    module.add_class::<TlsSession>()?;
    module.add("TlsConfigError", py.get_type::<TlsConfigError>())?;
    module.add("TlsError", py.get_type::<TlsError>())?;
    module.add("NotTlsError", py.get_type::<NotTlsError>())?;
    module.add_function(wrap_pyfunction!(set_certificate_time, module)?)?;
    module.add_function(wrap_pyfunction!(spki_sha256, module)?)
}
