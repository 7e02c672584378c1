//! Reads of stored messages: direct get, message get and stream info.

mod direct_get;
mod get_request;
mod message_get;
mod stream_info;

pub use direct_get::Freshness;
pub(crate) use direct_get::{direct_get, push_origin};
pub(crate) use get_request::GetRequest;
pub(crate) use message_get::get_message;
pub(crate) use stream_info::{stream_info, InfoRequest};

use crate::api::ApiError;
use crate::error_codes::ErrorCode;
use crate::store::{BlockStorage, Store};

/// Runs `read`, and returns a transient storage error instead of a misleading "not found" result.
pub(crate) fn with_read_check<B: BlockStorage, T>(
    store: &mut Store<B>,
    read: impl FnOnce(&mut Store<B>) -> T,
) -> Result<T, ApiError> {
    store.take_unavailable();
    let result = read(store);
    store.take_unavailable().map_or(Ok(result), |error| Err(ApiError::new(ErrorCode::StoreFailed, error.to_string())))
}
