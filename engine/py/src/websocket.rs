//! WebSocket sessions. Python completes the handshake, then moves the session into the engine.

use natsfleet_core::transport::websocket::Flate;
use natsfleet_driver as driver;
use pyo3::create_exception;
use pyo3::exceptions::{PyException, PyRuntimeError};
use pyo3::prelude::*;
use pyo3::types::PyBytes;

use crate::convert::In;
use crate::interface::handover::WsOptions;

create_exception!(native, WebsocketError, PyException, "The peer sent an invalid WebSocket frame.");

/// The WebSocket codec of one connection. Unusable after the handover to the engine.
#[pyclass]
pub struct WebsocketSession {
    session: Option<driver::WsSession>,
    flate: Flate,
    replies: Vec<u8>,
    closed: bool,
}

impl WebsocketSession {
    /// Moves the session out for the handover.
    pub fn take(&mut self) -> PyResult<driver::WsSession> {
        self.session.take().ok_or_else(handed_over)
    }

    fn session_mut(&mut self) -> PyResult<&mut driver::WsSession> {
        self.session.as_mut().ok_or_else(handed_over)
    }
}

fn handed_over() -> PyErr {
    PyRuntimeError::new_err("the WebSocket session was handed over")
}

#[pymethods]
impl WebsocketSession {
    /// Creates a session with the negotiated options. Clients must pass an unpredictable `mask_seed`.
    #[new]
    #[pyo3(signature = (options, *, mask_seed=None))]
    fn new(options: In<WsOptions>, mask_seed: Option<u64>) -> Self {
        let session = Some(driver::WsSession::new(options.0, mask_seed));
        Self { session, flate: Flate::new(), replies: Vec::new(), closed: false }
    }

    /// Whether `receive` would return something without more input.
    #[getter]
    fn has_more(&self) -> PyResult<bool> {
        Ok(self.session.as_ref().ok_or_else(handed_over)?.has_more())
    }

    /// Whether the peer sent a close frame.
    #[getter]
    fn closed(&self) -> bool {
        self.closed
    }

    /// Decodes frames and returns a bounded amount of payload (see `has_more`). Raises WebsocketError.
    fn receive<'py>(&mut self, py: Python<'py>, data: &[u8]) -> PyResult<Bound<'py, PyBytes>> {
        let (mut plain, session) = (Vec::new(), self.session.as_mut().ok_or_else(handed_over)?);
        let read = session.read(data, &mut self.flate, &mut plain, &mut self.replies);
        let more = read.map_err(|error| WebsocketError::new_err(error.to_string()))?;
        self.closed |= more.is_none();
        Ok(PyBytes::new(py, &plain))
    }

    /// Takes the control replies that must be sent to the peer.
    fn take_output<'py>(&mut self, py: Python<'py>) -> Bound<'py, PyBytes> {
        let replies = std::mem::take(&mut self.replies);
        PyBytes::new(py, &replies)
    }

    /// Pushes decoded bytes back for the next read.
    fn unread(&mut self, data: &[u8]) -> PyResult<()> {
        self.session_mut()?.unread(data);
        Ok(())
    }

    /// Encodes `data` as frames. Empty input gives empty output.
    fn frame<'py>(&mut self, py: Python<'py>, data: &[u8]) -> PyResult<Bound<'py, PyBytes>> {
        let mut wire = Vec::new();
        self.session.as_mut().ok_or_else(handed_over)?.frame(&[data], &mut self.flate, &mut wire);
        Ok(PyBytes::new(py, &wire))
    }
}

pub fn register(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add_class::<WebsocketSession>()?;
    module.add("WebsocketError", module.py().get_type::<WebsocketError>())
}
