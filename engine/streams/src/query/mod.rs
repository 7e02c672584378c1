//! Reads of stored messages: direct get, message get and stream info.

mod direct_get;
mod gaps;
mod get_request;
mod message_get;
mod stream_info;

pub use direct_get::Freshness;
pub(crate) use direct_get::{push_origin, DirectGet};
pub(crate) use gaps::{Gaps, MissingKeys};
pub(crate) use get_request::GetRequest;
pub(crate) use message_get::MessageSearch;
pub(crate) use stream_info::{stream_state, InfoDetails};

use crate::api::ApiError;
use crate::store::Unreadable;
use natsfleet_core::protocol::error_codes::ErrorCode;

impl From<Unreadable> for ApiError {
    fn from(unreadable: Unreadable) -> Self {
        Self::new(ErrorCode::StoreFailed, unreadable.to_string())
    }
}
