//! Converts routing explanations to tuples.

use natsfleet_core::monitoring::{PublishOutcome, Receiver};

type ReceiverRow = (&'static str, u64, u32, Vec<u8>, Vec<u8>, Option<Vec<u8>>, u32, bool);
/// `(percent, subject, receivers, requests)`
pub type Row = (u32, Option<Vec<u8>>, Vec<ReceiverRow>, Vec<(u32, Vec<u8>)>);

/// Converts one possible routing outcome.
pub fn row(outcome: PublishOutcome) -> Row {
    let PublishOutcome { percent, subject, receivers, requests } = outcome;
    (percent, subject, receivers.into_iter().map(receiver).collect(), requests)
}

/// `(kind, cid, account, subscription, delivered, queue, weight, denied)`
fn receiver(r: Receiver) -> ReceiverRow {
    (r.kind.public_name(), r.cid, r.account, r.subscription, r.delivered, r.queue, r.weight, r.denied)
}
