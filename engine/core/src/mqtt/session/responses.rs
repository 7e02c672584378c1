//! Requests with correlation data. A NATS responder knows only the reply subject, so the session gives each request its
//! own and remembers the rest.

use std::collections::VecDeque;

/// Limits on the remembered requests. The oldest are forgotten first.
const REQUESTS_MAX: usize = 4096;
const BYTES_MAX: usize = 1 << 20;

#[derive(Debug)]
pub(super) struct Request {
    /// The subject of the response topic.
    pub subject: Box<[u8]>,
    pub correlation: Box<[u8]>,
}

impl Request {
    fn bytes(&self) -> usize {
        self.subject.len() + self.correlation.len()
    }
}

#[derive(Debug, Default)]
pub(super) struct Requests {
    recent: VecDeque<Request>,
    /// The number of the oldest request.
    first: usize,
    bytes: usize,
}

impl Requests {
    /// Returns the number of the request.
    pub fn push(&mut self, request: Request) -> usize {
        self.bytes += request.bytes();
        self.recent.push_back(request);
        while self.recent.len() > REQUESTS_MAX || self.bytes > BYTES_MAX {
            self.bytes -= self.recent.pop_front().map_or(0, |request| request.bytes());
            self.first += 1;
        }
        self.first + self.recent.len() - 1
    }

    pub fn get(&self, number: usize) -> Option<&Request> {
        self.recent.get(number.checked_sub(self.first)?)
    }
}
