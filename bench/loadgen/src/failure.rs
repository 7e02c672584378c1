//! Errors that invalidate a run. They are always reported as errors, never as a low rate.

use std::fmt;
use std::io;

/// A result whose error fails the run.
pub type Result<T> = std::result::Result<T, Failure>;

/// The reason why a run failed.
#[derive(Debug)]
pub enum Failure {
    /// The command line is invalid.
    Usage(String),
    /// A system call failed.
    Io {
        /// The attempted operation.
        operation: &'static str,
        /// The OS error.
        source: io::Error,
    },
    /// The server closed a connection in the middle of a run.
    Closed {
        /// The connection's role, such as publisher or subscriber.
        role: &'static str,
    },
    /// The server sent `-ERR`.
    ServerError(String),
    /// The server sent unexpected data.
    Protocol(String),
    /// No progress was made within the timeout.
    Stalled {
        /// Messages that had arrived.
        delivered: u64,
        /// Messages that should have arrived.
        expected: u64,
    },
    /// More messages arrived than were sent.
    Excess {
        /// Messages that had arrived.
        delivered: u64,
        /// Messages that should have arrived.
        expected: u64,
    },
    /// A JetStream API request failed.
    Api(String),
    /// A TLS error.
    Tls(String),
}

impl Failure {
    /// Names the system call behind an I/O error; meant for `map_err`.
    pub fn io(operation: &'static str) -> impl FnOnce(io::Error) -> Failure {
        move |source| Failure::Io { operation, source }
    }

    /// Returns the number of messages known to be missing.
    pub fn lost(&self) -> u64 {
        match self {
            Failure::Stalled { delivered, expected } => expected.saturating_sub(*delivered),
            _ => 0,
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::Usage(text) => write!(f, "{text}"),
            Failure::Io { operation, source } => write!(f, "{operation}: {source}"),
            Failure::Closed { role } => write!(f, "the server closed a {role} connection"),
            Failure::ServerError(text) => write!(f, "the server sent {text}"),
            Failure::Protocol(text) => write!(f, "unexpected bytes from the server: {text}"),
            Failure::Stalled { delivered, expected } => {
                write!(f, "no progress: {delivered} of {expected} messages delivered")
            }
            Failure::Excess { delivered, expected } => {
                write!(f, "{delivered} messages delivered, expected {expected}")
            }
            Failure::Api(text) => write!(f, "JetStream API error: {text}"),
            Failure::Tls(text) => write!(f, "TLS: {text}"),
        }
    }
}

impl std::error::Error for Failure {}
