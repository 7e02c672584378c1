//! The requests of a client that await their response, so that lame duck mode can close it between two.

use std::collections::HashMap;

/// A request counts as lost after this long.
pub(crate) const ANSWER_NS: u64 = 2_000_000_000;
const REQUESTS_MAX: usize = 16_384;

#[derive(Debug, Default)]
pub(crate) struct Unanswered {
    /// When each request was sent, by reply subject.
    sent_ns: HashMap<Box<[u8]>, u64>,
    purge_ns: u64,
}

impl Unanswered {
    pub(crate) fn on_request(&mut self, reply: &[u8], now_ns: u64) {
        self.forget_lost(now_ns);
        if self.sent_ns.len() < REQUESTS_MAX {
            self.sent_ns.insert(reply.into(), now_ns);
        }
    }

    #[cold]
    pub(crate) fn on_delivery(&mut self, subject: &[u8]) {
        self.sent_ns.remove(subject);
    }

    pub(crate) fn forget_lost(&mut self, now_ns: u64) {
        if self.purge_ns <= now_ns {
            self.purge_ns = now_ns + ANSWER_NS / 8;
            self.sent_ns.retain(|_, sent_ns| now_ns < *sent_ns + ANSWER_NS);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.sent_ns.is_empty()
    }
}
