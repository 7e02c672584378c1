//! JetStream API errors.

use natsfleet_core::protocol::error_codes::ErrorCode;
use serde::Serialize;

/// A JetStream API error.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ApiError {
    /// HTTP-style status code.
    pub code: u16,
    /// JetStream error code.
    pub err_code: u16,
    /// Error description.
    pub description: String,
}

impl ApiError {
    /// Creates an error with a specific description. `From<ErrorCode>` uses the default one.
    pub fn new(error: ErrorCode, description: impl Into<String>) -> Self {
        Self { code: error.status(), err_code: error as u16, description: description.into() }
    }

    /// Returns whether this error has the given code.
    pub fn is(&self, error: ErrorCode) -> bool {
        self.err_code == error as u16
    }
}

impl From<ErrorCode> for ApiError {
    fn from(error: ErrorCode) -> Self {
        Self::new(error, error.description())
    }
}

/// Fails with `error` unless `condition` holds.
#[inline]
pub(crate) fn require(condition: bool, error: ErrorCode) -> Result<(), ApiError> {
    condition.then_some(()).ok_or_else(|| error.into())
}
