//! The expected effects of one operation.

use natsfleet_core::monitoring::Violation;

/// An expected delivery to one subscription.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delivery {
    /// Client id of the receiver; 0 is the control plane.
    pub cid: u64,
    pub sid: Vec<u8>,
    /// The expected frame.
    pub bytes: Vec<u8>,
    /// Header and payload bytes, as counted in traffic statistics.
    pub counted_bytes: u64,
    /// The publisher's account, to which the traffic counts.
    pub account: u32,
}

/// The consequences of one operation, in the order in which its sender sees them.
#[derive(Debug, Default)]
pub struct Plan {
    /// Frames that the sender receives before any message from this operation.
    pub before: Vec<Vec<u8>>,
    /// Messages to subscriptions outside of queue groups.
    pub plain: Vec<Delivery>,
    /// Candidates per queue group; exactly one in each is delivered.
    pub groups: Vec<Vec<Delivery>>,
    /// The sender then receives exactly one of these frames.
    pub after: Vec<Vec<u8>>,
    pub violations: Vec<(Violation, Vec<u8>, Vec<u8>)>,
    /// The message's number and reply subject.
    pub number: Option<u64>,
    pub reply: Vec<u8>,
    /// Whether the connection is closed.
    pub closes: bool,
    /// Whether the control plane must handle a CONNECT.
    pub needs_admission: bool,
}
