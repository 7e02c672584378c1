//! The protocol options that a client selects in CONNECT.

/// Protocol options from a client's CONNECT.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConnectOptions {
    // The remaining fields are optional in Python.
    /// Acknowledge each accepted operation with `+OK`.
    pub verbose: bool,
    /// Validate publish subjects.
    pub pedantic: bool,
    /// Deliver the client's own messages to its subscriptions.
    pub echo: bool,
    /// Headers may be sent and received.
    pub headers: bool,
    /// Reply with status 503 to requests that have no subscribers.
    pub no_responders: bool,
}

impl Default for ConnectOptions {
    /// Returns the options of a client that never sends CONNECT.
    fn default() -> Self {
        Self { verbose: true, pedantic: true, echo: true, headers: false, no_responders: false }
    }
}
