//! Holds the API requests that another node answers, so that they do not wake this node's control plane.
//!
//! The control plane needs them only if leadership moves while they are in flight (ADR-0022).

use std::collections::{BTreeMap, VecDeque};

use crate::monitoring::Event;
use crate::role_link::api_subject::{ApiSubject, ApiTarget};

/// The limits of `services/jetstream_node/api/serving/request_handoff.py`.
const RETENTION_NS: u64 = 5_000_000_000;
const REQUESTS_MAX: usize = 1024;
pub(super) const REQUEST_BYTES_MAX: usize = 16 << 10;

#[derive(Debug, Default)]
pub(super) struct Parking {
    /// Until when another node answers, by account and stream name. The empty name stands for the meta leader.
    leases: BTreeMap<u32, BTreeMap<Box<[u8]>, u64>>,
    /// Deliveries with their time of arrival.
    requests: VecDeque<(u64, Event)>,
}

impl Parking {
    pub fn lease(&mut self, account: u32, stream: &[u8], until_ns: u64) {
        self.leases.entry(account).or_default().insert(stream.into(), until_ns);
    }

    pub fn end_leases(&mut self) {
        self.leases.clear();
    }

    pub fn covers(&self, account: u32, subject: &ApiSubject<'_>, now_ns: u64) -> bool {
        let until_ns = self.leases.get(&account).and_then(|streams| streams.get(subject.stream));
        subject.target != ApiTarget::Other && until_ns.is_some_and(|until_ns| now_ns < *until_ns)
    }

    pub fn park(&mut self, request: Event, now_ns: u64) {
        if self.requests.len() == REQUESTS_MAX {
            self.requests.pop_front();
        }
        self.requests.push_back((now_ns, request));
    }

    /// Ends all leases and returns the requests whose clients may still be waiting.
    pub fn release(&mut self, now_ns: u64) -> impl Iterator<Item = Event> {
        self.end_leases();
        let requests = std::mem::take(&mut self.requests).into_iter();
        requests.filter_map(move |(arrived_ns, request)| (now_ns < arrived_ns + RETENTION_NS).then_some(request))
    }
}
