//! S2 sessions. Python completes the handshake, then moves the session into the engine.

use natsfleet_core::transport::s2::{encode_snappy, CompressionMode, Level, Writer};
use natsfleet_driver as driver;
use pyo3::create_exception;
use pyo3::exceptions::{PyException, PyRuntimeError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::PyBytes;

create_exception!(native, S2Error, PyException, "The peer sent an invalid S2 stream.");

/// The S2 codec of one connection. Unusable after the handover to the engine.
#[pyclass]
pub struct S2Session {
    session: Option<driver::S2Session>,
}

impl S2Session {
    /// Moves the session out for the handover.
    pub fn take(&mut self) -> PyResult<driver::S2Session> {
        self.session.take().ok_or_else(handed_over)
    }

    fn session(&self) -> PyResult<&driver::S2Session> {
        self.session.as_ref().ok_or_else(handed_over)
    }

    fn session_mut(&mut self) -> PyResult<&mut driver::S2Session> {
        self.session.as_mut().ok_or_else(handed_over)
    }
}

fn handed_over() -> PyErr {
    PyRuntimeError::new_err("the S2 session was handed over")
}

pub(crate) fn parse_mode(mode: &str, thresholds_ns: Vec<u64>) -> PyResult<CompressionMode> {
    Ok(match Level::parse(mode) {
        Some(level) => CompressionMode::Fixed(level),
        None if mode == "s2_auto" => CompressionMode::Auto(thresholds_ns),
        None => return Err(PyValueError::new_err(format!("unknown compression mode: {mode}"))),
    })
}

#[pymethods]
impl S2Session {
    /// Creates a session that compresses in `mode`. Only `s2_auto` uses the RTT and thresholds.
    #[new]
    #[pyo3(signature = (mode, *, rtt_ns=0, thresholds_ns=Vec::new()))]
    fn new(mode: &str, rtt_ns: u64, thresholds_ns: Vec<u64>) -> PyResult<Self> {
        Ok(Self { session: Some(driver::S2Session::new(parse_mode(mode, thresholds_ns)?, rtt_ns)) })
    }

    /// The effective mode, which is never `s2_auto`.
    #[getter]
    fn mode(&self) -> PyResult<&'static str> {
        Ok(self.session()?.level().name())
    }

    /// Whether `receive` would return something without more input.
    #[getter]
    fn has_more(&self) -> PyResult<bool> {
        Ok(self.session()?.has_more())
    }

    /// Decompresses input and returns a bounded amount of it (see `has_more`). Raises S2Error.
    fn receive<'py>(&mut self, py: Python<'py>, data: &[u8]) -> PyResult<Bound<'py, PyBytes>> {
        let mut plain = Vec::new();
        self.session_mut()?.read(data, &mut plain).map_err(|error| S2Error::new_err(error.to_string()))?;
        Ok(PyBytes::new(py, &plain))
    }

    /// Pushes decompressed bytes back for the next read.
    fn unread(&mut self, data: &[u8]) -> PyResult<()> {
        self.session_mut()?.unread(data);
        Ok(())
    }

    /// Compresses `data` as an S2 stream. Empty input gives empty output.
    fn compress<'py>(&self, py: Python<'py>, data: &[u8]) -> PyResult<Bound<'py, PyBytes>> {
        let mut wire = Vec::new();
        self.session()?.compress(&[data], &mut Writer::default(), &mut wire);
        Ok(PyBytes::new(py, &wire))
    }

    /// Compresses `data` as a Snappy stream, which S2 readers accept too.
    #[staticmethod]
    fn encode_snappy<'py>(py: Python<'py>, data: &[u8]) -> Bound<'py, PyBytes> {
        PyBytes::new(py, &py.detach(|| encode_snappy(data)))
    }
}

pub fn register(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add_class::<S2Session>()?;
    module.add("S2Error", module.py().get_type::<S2Error>())
}
