//! One attempt to publish a will.
//!
//! No client is left to repeat a will, so the control plane keeps it until the user's streams have it. Subscribers get
//! it from the first attempt, whatever those streams answer.

use serde_json::Value;

use crate::mqtt::session::host::Destination;
use crate::mqtt::session::stream_copies::StreamCopies;
use crate::mqtt::WillProgress;
use crate::protocol::error_codes::ErrorCode;

#[derive(Debug)]
pub(super) struct WillAttempt {
    pub progress: WillProgress,
    /// A stream that has not answered by then gets the will again from a later attempt.
    pub deadline_ns: u64,
    /// The indexes of the copies that a stream had no room for.
    refused: Vec<u16>,
}

impl WillAttempt {
    pub fn new(progress: WillProgress, deadline_ns: u64) -> Self {
        Self { progress, deadline_ns, refused: Vec::new() }
    }

    /// Whether an earlier attempt has stored the will at a destination.
    pub fn is_stored_at(&self, destination: &Destination) -> bool {
        if destination.is_at_hub {
            self.progress.is_at_hub
        } else {
            self.progress.accounts.contains(&destination.account)
        }
    }

    /// Notes a stream's error. Returns whether a later attempt can succeed, unlike for a will that is too large.
    pub fn on_refusal(&mut self, index: u16, response: &[u8]) -> bool {
        let json: Value = serde_json::from_slice(response).unwrap_or_default();
        let field = |name| json.get("error").and_then(|error| error.get(name)).and_then(Value::as_u64);
        let is_temporary = field("code").is_some_and(|code| code >= 500)
            || field("err_code") == Some(ErrorCode::AccountLimitsExceeded as u64);
        if is_temporary {
            self.refused.push(index);
        }
        is_temporary
    }

    /// Records which streams have the will, once none is waited for any more.
    pub fn record(&mut self, copies: &StreamCopies) {
        for (index, destination) in copies.list_answered() {
            if self.refused.contains(&index) {
                continue;
            }
            if destination.is_at_hub {
                self.progress.is_at_hub = true;
            } else if !self.is_stored_at(destination) {
                self.progress.accounts.push(destination.account);
            }
        }
        self.progress.is_stored = self.refused.is_empty() && !copies.is_awaited();
    }
}
