//! Temporary publish permissions for the reply subjects of received requests (`allow_responses`).

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use super::ResponseSpec;

/// Maximum reply subjects per connection. The oldest is evicted first.
pub const REPLIES_MAX: usize = 65_536;
/// Maximum total size of the reply subjects per connection.
pub const REPLIES_BYTES_MAX: usize = 4 << 20;

/// Permission to publish to one reply subject.
#[derive(Debug)]
struct Grant {
    /// Responses still allowed; `None` if unlimited.
    remaining: Option<u64>,
    /// `None` if the grant never expires.
    expires_ns: Option<i64>,
    /// Serial of the latest request, used to detect stale entries in `order`.
    serial: u64,
}

/// No sweep runs until `order` exceeds this many entries or bytes.
const SWEEP_MIN: usize = 64;
const SWEEP_MIN_BYTES: usize = 64 << 10;

impl Grant {
    fn is_valid(&self, now_ns: i64) -> bool {
        self.remaining != Some(0) && self.expires_ns.is_none_or(|until| now_ns < until)
    }
}

/// The reply subjects that one connection may publish to. Grants accumulate: two requests with the same reply subject
/// allow twice as many responses.
///
/// Bounded by [`REPLIES_MAX`] and [`REPLIES_BYTES_MAX`]. Expired grants are swept periodically, and the oldest are
/// evicted at the limit.
#[derive(Debug, Default)]
pub struct ReplyGrants {
    open: HashMap<Arc<[u8]>, Grant>,
    /// Subjects in request order. Stale entries are skipped and eventually swept.
    order: VecDeque<(Arc<[u8]>, u64)>,
    /// Total size of the subjects in `open`.
    bytes: usize,
    /// Total size of the subjects in `order`.
    order_bytes: usize,
    last_serial: u64,
    sweep_at: usize,
    sweep_at_bytes: usize,
}

impl ReplyGrants {
    /// Grants responses to a request delivered at `now_ns`. Call only if the static permissions deny `reply`.
    pub fn grant(&mut self, reply: &[u8], spec: ResponseSpec, now_ns: i64) {
        if reply.is_empty() || reply.len() > REPLIES_BYTES_MAX {
            return;
        }
        let granted = u64::try_from(spec.max_msgs).ok();
        let expires_ns = (spec.expires_ns >= 0).then(|| now_ns.saturating_add(spec.expires_ns));
        let (key, remaining) = match self.open.remove_entry(reply) {
            Some((key, open)) => {
                self.bytes = self.bytes.saturating_sub(key.len());
                let remaining = match (open.remaining.filter(|_| open.is_valid(now_ns)), granted) {
                    (Some(remaining), Some(granted)) => Some(remaining.saturating_add(granted)),
                    (_, granted) => granted,
                };
                (key, remaining)
            }
            None => (Arc::from(reply), granted),
        };
        self.last_serial += 1;
        let serial = self.last_serial;
        self.bytes += reply.len();
        self.order_bytes += reply.len();
        self.order.push_back((Arc::clone(&key), serial));
        self.open.insert(key, Grant { remaining, expires_ns, serial });
        if self.order.len() > self.sweep_at.max(SWEEP_MIN)
            || self.order_bytes > self.sweep_at_bytes.max(SWEEP_MIN_BYTES)
        {
            self.sweep(now_ns);
        }
        while self.open.len() > REPLIES_MAX || self.bytes > REPLIES_BYTES_MAX {
            self.evict_oldest();
        }
    }

    /// Consumes one granted response. Returns false if `reply` has no valid grant.
    pub fn consume(&mut self, reply: &[u8], now_ns: i64) -> bool {
        let Some(open) = self.open.get_mut(reply) else {
            return false;
        };
        let valid = open.is_valid(now_ns);
        if let (true, Some(remaining)) = (valid, &mut open.remaining) {
            *remaining = remaining.saturating_sub(1);
        }
        if !open.is_valid(now_ns) {
            self.open.remove(reply);
            self.bytes = self.bytes.saturating_sub(reply.len());
        }
        valid
    }

    /// Returns the number of grants, including expired ones that have not been swept.
    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.open.len()
    }

    /// Returns true if there are no grants.
    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Removes exhausted, stale and expired entries. Runs each time `order` doubles, which amortizes the cost.
    fn sweep(&mut self, now_ns: i64) {
        let Self { open, order, .. } = self;
        let mut bytes = 0;
        open.retain(|_, open| open.is_valid(now_ns));
        order.retain(|(reply, serial)| {
            let current = open.get(reply).is_some_and(|open| open.serial == *serial);
            bytes += if current { reply.len() } else { 0 };
            current
        });
        self.bytes = bytes;
        self.order_bytes = bytes;
        self.sweep_at = order.len().saturating_mul(2);
        self.sweep_at_bytes = bytes.saturating_mul(2);
    }

    fn evict_oldest(&mut self) {
        let Some((reply, serial)) = self.order.pop_front() else {
            return;
        };
        self.order_bytes = self.order_bytes.saturating_sub(reply.len());
        if self.open.get(&reply).is_some_and(|open| open.serial == serial) {
            self.open.remove(&reply);
            self.bytes = self.bytes.saturating_sub(reply.len());
        }
    }

    #[cfg(test)]
    pub(super) fn order_size(&self) -> (usize, usize) {
        (self.order.len(), self.order_bytes)
    }
}
