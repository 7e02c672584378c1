//! The control plane's handle to the stream worker.

mod config;
mod file_checks;
mod lifecycle;
mod worker;

use std::io;
use std::os::fd::RawFd;
use std::sync::Arc;
use std::thread::JoinHandle;

pub use natsfleet_streams::backup;
pub use natsfleet_streams::raft::{PeerId, Role};
pub use natsfleet_streams::stream::{ApiError, AuditEncoder, AuditedRequest, StreamSetup};

pub use self::config::NodeConfig;
use self::worker::StreamWorker;
use crate::api_reads::AnsweredCounts;
use crate::clock::Clock;
use crate::exchange::commands::Command;
pub use crate::exchange::commands::{Placement, StorageLimits};
pub use crate::exchange::events::Event;
use crate::exchange::events::EventQueue;
use crate::exchange::Exchange;
use crate::forwarder::Forwarder;
use crate::replicas::led_usage::LedUsage;
use crate::storage::stall::StallGauge;

/// A handle to the streams of this process.
pub struct Streams {
    exchange: Arc<Exchange>,
    events: Arc<EventQueue>,
    peer_id: PeerId,
    has_meta_group: bool,
    groups: Vec<u32>,
    api_counts: AnsweredCounts,
    led_usage: LedUsage,
    stall_gauge: StallGauge,
    thread: Option<JoinHandle<()>>,
}

impl Streams {
    /// Opens the WAL, starts the worker thread and attaches it to `forwarder`.
    pub fn start(forwarder: &Forwarder, node: &NodeConfig) -> io::Result<Self> {
        let exchange = Arc::new(Exchange::new(forwarder.waker(), node.pending_max.0, node.pending_max.1));
        let events = Arc::new(EventQueue::new()?);
        let mut worker = StreamWorker::open(Arc::clone(&exchange), Clock::system(), Arc::clone(&events), node)?;
        let (peer_id, has_meta_group) = (worker.peer_id(), worker.has_meta_group());
        let groups = worker.local_groups()?.into_iter().collect();
        let (api_counts, led_usage, stall_gauge) = (worker.api_counts(), worker.led_usage(), worker.stall_gauge());
        let attached = Arc::clone(&exchange);
        forwarder.submit(move |event_loop| event_loop.attach_streams(attached));
        let thread = std::thread::Builder::new().name("nf-streams".into()).spawn(move || {
            // Abort on panic rather than serve from inconsistent state.
            if std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| worker.run())).is_err() {
                std::process::abort();
            }
        })?;
        Ok(Self {
            exchange,
            events,
            peer_id,
            has_meta_group,
            groups,
            api_counts,
            led_usage,
            stall_gauge,
            thread: Some(thread),
        })
    }

    /// Returns the peer ID that this node uses in new groups. It changes if the WAL is lost.
    pub fn peer_id(&self) -> PeerId {
        self.peer_id
    }

    /// Returns true if the WAL contained the meta group at startup.
    pub fn has_meta_group(&self) -> bool {
        self.has_meta_group
    }

    /// Returns the stream groups that had local data at startup.
    pub fn groups(&self) -> &[u32] {
        &self.groups
    }

    /// Returns how many counted API requests of each account the worker has answered since the last call.
    pub fn take_api_counts(&self) -> Vec<(u32, u64)> {
        self.api_counts.take()
    }

    /// Returns the totals of an account's streams that this node leads, as JSON. Does not wait for the worker.
    pub fn led_totals(&self, account: u32) -> String {
        self.led_usage.to_json(account)
    }

    /// Returns for how long a slow or hung disk has been delaying the worker. Does not wait for the worker.
    pub fn stalled_ns(&self) -> u64 {
        self.stall_gauge.stalled_ns()
    }

    /// Returns a descriptor that is readable while events are pending.
    pub fn events_fd(&self) -> RawFd {
        self.events.fd()
    }

    /// Takes up to `max` events.
    pub fn events(&self, max: usize) -> Vec<Event> {
        self.events.take(max)
    }

    /// Opens or creates a stream. A role event follows the response.
    pub fn open_stream(&self, setup: StreamSetup, config: String, placement: Placement, request_id: u64) {
        self.exchange.submit(Command::OpenStream { setup, config, placement, request_id });
    }

    /// Removes a stream and all its local data.
    pub fn remove_stream(&self, group: u32, request_id: u64) {
        self.exchange.submit(Command::RemoveStream { group, request_id });
    }

    /// Submits a JSON command to a stream that this node leads.
    pub fn command(&self, group: u32, text: String, request_id: u64) {
        self.exchange.submit(Command::Submit { group, text, request_id });
    }

    /// Submits a JSON query to a stream.
    pub fn query(&self, group: u32, query: String, request_id: u64) {
        self.exchange.submit(Command::Query { group, query, request_id });
    }

    /// Requests about `bytes` of messages from a sequence range, in backup format.
    pub fn archive(&self, group: u32, range: (u64, u64), bytes: usize, request_id: u64) {
        self.exchange.submit(Command::Archive { group, range, bytes, request_id });
    }

    /// Restores messages from a backup into a stream.
    pub fn restore(&self, group: u32, entries: Vec<u8>, request_id: u64) {
        self.exchange.submit(Command::Restore { group, entries, request_id });
    }

    /// Sets an account's storage limits, or the server's if `account` is `None`.
    pub fn set_limits(&self, account: Option<u32>, limits: StorageLimits) {
        self.exchange.submit(Command::SetLimits { account, limits });
    }

    /// Changes a group's members to `nodes`. `Event::MembershipChanged` reports completion. Change IDs start at 1 in
    /// each group.
    pub fn change_members(&self, group: u32, change_id: u64, nodes: Vec<u32>) {
        self.exchange.submit(Command::ChangeMembers { group, change_id, nodes });
    }

    /// Transfers leadership to `node`, or to the most up-to-date follower if it is 0.
    pub fn transfer_leadership(&self, group: u32, node: u32) {
        self.exchange.submit(Command::TransferLeadership { group, node });
    }

    /// Runs a health or recovery operation, given as JSON.
    pub fn operate(&self, text: String, request_id: u64) {
        self.exchange.submit(Command::Operate { text, request_id });
    }

    /// Requests the local Raft status of a group.
    pub fn group_status(&self, group: u32, request_id: u64) {
        self.exchange.submit(Command::GroupStatus { group, request_id });
    }

    /// Confirms with a quorum that this node still leads the group (ReadIndex).
    pub fn confirm_leadership(&self, group: u32, request_id: u64) {
        self.exchange.submit(Command::ConfirmLeadership { group, request_id });
    }

    /// Bootstraps the meta group with this node as its only voter.
    pub fn create_meta(&self) {
        self.exchange.submit(Command::CreateMeta);
    }

    /// Asks to join the meta group, which is hosted by some of `nodes`.
    pub fn join_meta(&self, nodes: Vec<u32>) {
        self.exchange.submit(Command::JoinMeta { nodes });
    }

    /// Proposes a meta entry, which is reported as an event once committed. A response is sent only if the entry may
    /// never commit.
    pub fn propose(&self, data: Vec<u8>, request_id: u64) {
        self.exchange.submit(Command::ProposeMeta { data, request_id });
    }

    /// Reports that the control plane has persisted `state`, which covers entries up to `index`.
    pub fn meta_stored(&self, index: u64, state: Vec<u8>) {
        self.exchange.submit(Command::MetaStored { index, state });
    }

    /// Checkpoints the largest changed streams (ADR-0042) and stops the thread.
    pub fn stop(&mut self) {
        self.exchange.stop();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

impl Drop for Streams {
    fn drop(&mut self) {
        self.stop();
    }
}
