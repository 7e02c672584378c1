//! Latency-tracked requests that came from other servers.
//!
//! Their reply subjects have the form `_R_.<account>.<token>.<server hash>.T`. When a local client responds, the control
//! plane sends the service time and the responder to the requester's server.

use std::collections::HashMap;

/// At least this many of the most recent requests are remembered, and at most twice as many.
const GENERATION_MAX: usize = 8192;
const REPLY_BYTES_MAX: usize = 64;

type Arrivals = HashMap<(u32, Box<[u8]>), u64>;

/// The arrival time of each request, by account and reply subject.
#[derive(Debug, Default)]
pub(crate) struct RemoteRequests {
    current: Arrivals,
    previous: Arrivals,
}

impl RemoteRequests {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.current.is_empty() && self.previous.is_empty()
    }

    /// Remembers a request if its reply subject marks it as tracked.
    #[inline]
    pub fn record(&mut self, account: u32, reply: &[u8], now_ns: u64) {
        if is_tracked(reply) {
            if self.current.len() >= GENERATION_MAX {
                self.previous = std::mem::take(&mut self.current);
            }
            self.current.insert((account, reply.into()), now_ns);
        }
    }

    /// Forgets the request that a response on `subject` answers, and returns when it arrived.
    pub fn take(&mut self, account: u32, subject: &[u8]) -> Option<u64> {
        let key = is_tracked(subject).then(|| (account, subject.into()))?;
        self.current.remove(&key).or_else(|| self.previous.remove(&key))
    }
}

fn is_tracked(reply: &[u8]) -> bool {
    reply.ends_with(b".T") && reply.starts_with(b"_R_.") && reply.len() <= REPLY_BYTES_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remembers_recent_tracked_requests_once() {
        let mut requests = RemoteRequests::default();
        requests.record(1, b"_R_.a.b", 1);
        assert!(requests.is_empty());
        let reply = |number: usize| format!("_R_.a.{number}.hash.T").into_bytes();
        for number in 0..=2 * GENERATION_MAX {
            requests.record(1, &reply(number), 7);
        }
        let recent = reply(GENERATION_MAX);
        assert_eq!(requests.take(1, &reply(0)), None);
        assert_eq!(requests.take(2, &recent), None);
        assert_eq!([requests.take(1, &recent), requests.take(1, &recent)], [Some(7), None]);
    }
}
