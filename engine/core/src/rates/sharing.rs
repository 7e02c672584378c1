//! How routers divide a limit, and the reports that they exchange for that.
//!
//! A report is the sender's 8-byte ID followed by a record for each limit that it used. A record is the key's length in
//! one byte, the key, and a [`Demand`] for messages and one for bytes. Numbers are little-endian.

/// A router always keeps this fraction of a limit, so that it can start to publish.
const SHARE_MIN: f64 = 0.001;

/// What one router wants of a limit. One of the fields is zero.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) struct Demand {
    /// The rate that it used, if its share was enough.
    pub used_per_s: f32,
    /// Otherwise, the number of connections that waited.
    pub waiting: u32,
}

/// The demand for messages and for bytes.
pub(super) type Demands = [Demand; 2];

/// Returns a router's fraction of `limit`. Routers with enough keep what they use, and the others divide the rest by their
/// waiting connections. A router without any counts one, so its share is what it would get if it wanted more.
pub(super) fn share(limit: f64, own: Demand, others: impl Iterator<Item = Demand>) -> f64 {
    let own_waiting = f64::from(own.waiting.max(1));
    let (used, waiting) = others.fold((0.0, own_waiting), |(used, waiting), other| {
        (used + f64::from(other.used_per_s), waiting + f64::from(other.waiting))
    });
    (1.0 - used / limit.max(1.0)).max(SHARE_MIN) * own_waiting / waiting
}

pub(super) fn push_record(report: &mut Vec<u8>, key: &[u8], demands: Demands) {
    let Ok(key_bytes) = u8::try_from(key.len()) else { return };
    report.push(key_bytes);
    report.extend_from_slice(key);
    for demand in demands {
        report.extend_from_slice(&demand.used_per_s.to_le_bytes());
        report.extend_from_slice(&demand.waiting.to_le_bytes());
    }
}

/// Removes the first record from `records`. Returns `None` at the end and for a malformed record.
pub(super) fn pop_record<'a>(records: &mut &'a [u8]) -> Option<(&'a [u8], Demands)> {
    let (&key_bytes, rest) = records.split_first()?;
    let (key, rest) = rest.split_at_checked(usize::from(key_bytes))?;
    *records = rest;
    Some((key, [pop_demand(records)?, pop_demand(records)?]))
}

fn pop_demand(records: &mut &[u8]) -> Option<Demand> {
    let (used, rest) = records.split_first_chunk()?;
    let (waiting, rest) = rest.split_first_chunk()?;
    *records = rest;
    let demand = Demand { used_per_s: f32::from_le_bytes(*used), waiting: u32::from_le_bytes(*waiting) };
    (0.0..=f32::MAX).contains(&demand.used_per_s).then_some(demand)
}
