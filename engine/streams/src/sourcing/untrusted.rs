//! Checks what an origin sends to a deliver subject. The control plane checks the responses of its API.

use natsfleet_core::protocol::error_codes::ErrorCode;
use natsfleet_core::subjects::subject::{has_no_empty_token, is_forbidden, is_valid_literal};

use super::delivery::DeliveryMetadata;
use crate::api::ApiError;

/// The highest sequence or count. It leaves room for the sums that a stream and its clients compute.
const NUMBER_MAX: u64 = 1 << 62;
/// The longest subject of a flow control response. It has a domain and two names of at most 255 bytes each.
const FLOW_CONTROL_BYTES_MAX: usize = 2048;
const FLOW_CONTROL_PREFIX: &[u8] = b"$JS.FC.";
/// A gateway puts this, a cluster and a server before a reply subject.
const GATEWAY_PREFIX: &[u8] = b"_GR_.";
const GATEWAY_PREFIX_TOKENS: usize = 3;

/// Refuses a delivery that no stream can have made. A record without a subject would move the stream's last sequence.
#[inline]
pub(super) fn check_delivery(delivery: &DeliveryMetadata<'_>) -> Result<(), ApiError> {
    let field = if delivery.seq > NUMBER_MAX {
        "sequence"
    } else if delivery.pending > NUMBER_MAX {
        "number of pending messages"
    } else if delivery.time_ns < 0 {
        "timestamp"
    } else if !has_no_empty_token(delivery.subject) || delivery.subject.iter().copied().any(is_forbidden) {
        "subject"
    } else {
        return Ok(());
    };
    Err(ApiError::new(ErrorCode::BadRequest, format!("the origin has delivered a message with an invalid {field}")))
}

/// Returns whether a copy may send a flow control response to this subject. Any other could be that of a stream.
pub(super) fn is_flow_control_subject(subject: &[u8]) -> bool {
    let plain = if subject.starts_with(GATEWAY_PREFIX) {
        subject.splitn(GATEWAY_PREFIX_TOKENS + 1, |&byte| byte == b'.').last().unwrap_or_default()
    } else {
        subject
    };
    plain.starts_with(FLOW_CONTROL_PREFIX) && subject.len() <= FLOW_CONTROL_BYTES_MAX && is_valid_literal(subject)
}
