//! The NATS client and server protocols: stateless parsers, messages and error texts.

pub(crate) mod claim;
pub mod client;
pub mod confined_header;
mod conn_kind;
pub mod connect;
pub mod error_codes;
pub mod errors;
pub(crate) mod forged_request_info;
mod gateway_reply;
pub mod hold;
pub mod line_text;
mod message;
pub mod oversized;
pub mod publisher_header;
pub mod qos2_id;
pub(crate) mod quote;
pub mod requester_header;
pub(crate) mod run_frame;
pub(crate) mod scan;
pub mod server;
pub mod share;
pub(crate) mod site_headers;
pub mod site_quota;
mod strict_headers;
pub(crate) mod target;
pub mod trace_headers;

pub use conn_kind::ConnKind;
pub use connect::ConnectOptions;
pub(crate) use gateway_reply::{GatewayReply, ReplyMap, GATEWAY_REPLY_PREFIX, RECENT_NS, REPLY_AT, SERVER_AT};
pub(crate) use message::{header_fields, lists_queue, push_tail, Message, NO_RESPONDERS, NO_STREAM};
