//! The control plane's handle to the stream worker.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::RawFd;
use std::sync::atomic::Ordering;
use std::sync::Arc;

use natsfleet_driver::host::{self, Thread};
use natsfleet_driver::steps::SharedThread;
use natsfleet_driver::Forwarder;
use natsfleet_streams::api::{Command, Query};
use natsfleet_streams::raft::PeerId;

use crate::api_reads::AnsweredCounts;
use crate::clock::Clock;
use crate::exchange::events::EventQueue;
use crate::exchange::{Exchange, Request};
use crate::interface::{NodeConfig, Operation, StreamEvent, TierUsage};
use crate::replicas::led_usage::LedUsage;
use crate::storage::stall::StallGauge;
use crate::worker::StreamWorker;

/// A handle to the streams of this process.
pub struct Streams {
    exchange: Arc<Exchange>,
    events: Arc<EventQueue>,
    /// The peer ID that this node uses in new groups. It changes if the WAL is lost.
    pub peer_id: PeerId,
    /// Whether the WAL contained the meta group at startup.
    pub has_meta_group: bool,
    /// The stream groups that had local data at startup.
    pub groups: Vec<u32>,
    api_counts: AnsweredCounts,
    led_usage: LedUsage,
    stall_gauge: StallGauge,
    thread: Option<Thread>,
}

impl Streams {
    /// Opens the WAL, starts the worker thread and attaches it to `forwarder`.
    pub fn start(forwarder: &Forwarder, node: &NodeConfig) -> io::Result<Self> {
        let exchange = Arc::new(Exchange::new(forwarder.share_loop()?, node.pending_max.0, node.pending_max.1)?);
        let events = Arc::new(EventQueue::new()?);
        let mut worker = StreamWorker::open(Arc::clone(&exchange), Clock::system(), Arc::clone(&events), node)?;
        let (peer_id, has_meta_group) = (worker.peer_id(), worker.has_meta_group());
        let groups = worker.local_groups()?.into_iter().collect();
        let (api_counts, led_usage, stall_gauge) = (worker.api_counts(), worker.led_usage(), worker.stall_gauge());
        let attached = Arc::clone(&exchange);
        forwarder.submit(move |event_loop| event_loop.attach_streams(attached));
        worker.enable_background_writes();
        let thread = match host::simulator() {
            Some(simulator) => Thread::Simulated(simulator.start_thread(SharedThread::StreamWorker, Box::new(worker))),
            None => Thread::spawn("nf-streams", SharedThread::StreamWorker, move || worker.run())?,
        };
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

    /// Returns how many counted API requests of each account the worker has answered since the last call.
    pub fn take_api_counts(&self) -> BTreeMap<u32, u64> {
        self.api_counts.take()
    }

    /// Returns the totals of an account's streams that this node leads. Does not wait for the worker.
    pub fn led_totals(&self, account: u32) -> Vec<TierUsage> {
        self.led_usage.totals(account)
    }

    /// Returns for how long a slow or hung disk has been delaying the worker. Does not wait for the worker.
    pub fn stalled_ns(&self) -> u64 {
        self.stall_gauge.stalled_ns()
    }

    /// Returns for how long the worker has been in its current iteration. Does not wait for the worker.
    pub fn busy_ns(&self) -> u64 {
        self.stall_gauge.busy_ns()
    }

    /// Returns a number that stays the same while the streams and Raft groups are idle. Does not wait for the worker.
    pub fn changes(&self) -> u64 {
        self.exchange.changes.load(Ordering::Acquire)
    }

    /// Returns a descriptor that is readable while events are pending.
    pub fn events_fd(&self) -> RawFd {
        self.events.fd()
    }

    /// Takes up to `max` events.
    pub fn events(&self, max: usize) -> Vec<StreamEvent> {
        self.events.take(max)
    }

    /// Submits an operation. Its response is an event with this `id`.
    pub fn operate(&self, operation: Operation, id: u64) {
        self.exchange.submit(Request::Operation { operation, id });
    }

    /// Submits a command to a stream that this node leads.
    pub fn command(&self, group: u32, command: Command, id: u64) {
        self.exchange.submit(Request::Command { group, command, id });
    }

    /// Submits a query to a stream.
    pub fn query(&self, group: u32, query: Query, id: u64) {
        self.exchange.submit(Request::Query { group, query, id });
    }

    /// Checkpoints the largest changed streams (`docs/design/storage.md#the-wal`) and stops the thread.
    pub fn stop(&mut self) {
        self.exchange.stop();
        if let Some(thread) = self.thread.take() {
            thread.join();
        }
    }
}

impl Drop for Streams {
    fn drop(&mut self) {
        self.stop();
    }
}
