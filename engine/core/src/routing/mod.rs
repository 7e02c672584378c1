//! Finds the receivers of a message and queues it for them.

mod consumer_delivery;
mod dispatcher;
mod forwarding_rules;
pub(crate) mod holds;
mod matcher;
mod message_trace;
mod publish_batch;
mod restricted_reads;
mod service_requests;

pub(crate) use consumer_delivery::{ack_subject, split as split_delivery_reply, ConsumerDelivery};
pub(crate) use dispatcher::{CopyMarks, Dispatcher, Division, FanOut};
pub(crate) use forwarding_rules::{can_forward, is_hop_allowed};
pub(crate) use matcher::{add_peer, Matcher};
pub(crate) use message_trace::MessageTrace;
pub(crate) use publish_batch::BatchPublisher;
pub(crate) use restricted_reads::{Deferred, ReadCheck, RestrictedReads};
pub(crate) use service_requests::{report_latency, ServiceRequests};
