//! Who would get a message, as tuples.

use natsfleet_core::why::{Prospect, Receiver};

type ReceiverRow = (&'static str, u64, u32, Vec<u8>, Vec<u8>, Option<Vec<u8>>, u32, bool);
/// `(percent, subject, receivers, requests)`
pub type Row = (u32, Option<Vec<u8>>, Vec<ReceiverRow>, Vec<(u32, Vec<u8>)>);

/// What becomes of a message in one of 100 cases and more.
pub fn row(prospect: Prospect) -> Row {
    let Prospect { percent, subject, receivers, requests } = prospect;
    (percent, subject, receivers.into_iter().map(receiver).collect(), requests)
}

/// `(kind, cid, account, subscription, delivered, queue, weight, denied)`
fn receiver(r: Receiver) -> ReceiverRow {
    (r.kind.public_name(), r.cid, r.account, r.subscription, r.delivered, r.queue, r.weight, r.denied)
}
