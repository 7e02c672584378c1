//! The types that a stream's parts share with each other and with the caller: configuration, errors and output.

mod audit;
mod config;
mod context;
mod effects;
mod error;

pub use audit::{AuditEncoder, AuditedRequest, AUDIT_SUBJECT};
pub(crate) use config::compile_transform;
pub use config::{Discard, RepublishConfig, Retention, Storage, StreamConfig, StreamSetup, TransformConfig};
pub use context::CLOCK_STEP_NS;
pub(crate) use context::{ClockStep, StreamContext};
pub use effects::{decode_messages, Address, Effects, OutgoingMessage};
pub use error::ApiError;

/// Highest supported `Nats-Required-Api-Level`.
pub(crate) const API_LEVEL: i64 = 5;
