//! The stream worker as a Python object.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::os::fd::RawFd;
use std::path::PathBuf;
use std::time::Duration;

use natsfleet_core::engine::Engine;
use natsfleet_core::role_link::stream_input::Record;
use natsfleet_jetstream::interface::NodeConfig;
use natsfleet_jetstream::storage::encryption::Keys;
use natsfleet_jetstream::Streams;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

use crate::convert::{In, Out};
use crate::engine::{ForwardingEngine, Message};
use crate::interface::commands::Command;
use crate::interface::operations::{DataKey, Operation, PeerId, TierUsage};
use crate::interface::queries::Query;
use crate::interface::stream_events::StreamEvent;

/// A subscription of a jetstream_node.
pub struct Subscription {
    pub account: u32,
    pub subject: String,
    /// A group ID shifted left by `KIND_BITS`, and the kind of message. A tag that is wider than 32 bits makes the messages
    /// `Delivery` events instead.
    pub tag: u64,
    // The remaining fields are optional in Python.
    pub queue: String,
}

/// The thread that owns the WAL and all streams and consumers.
///
/// No method but `stop` waits for it. The response to a request is an event with the `request_id`. Request 0 gets none.
#[pyclass]
pub struct StreamWorker {
    streams: Streams,
    engine: Py<ForwardingEngine>,
}

fn non_empty(text: &str) -> Option<&[u8]> {
    (!text.is_empty()).then_some(text.as_bytes())
}

impl StreamWorker {
    fn submit(&self, py: Python<'_>, command: impl FnOnce(&mut Engine, u64) + Send + 'static) {
        self.engine.borrow(py).submit(command);
    }
}

#[pymethods]
impl StreamWorker {
    /// Opens the WAL in `directory`, starts the thread and attaches it to `engine`.
    ///
    /// `node` is this node's ID in its Raft groups. The backlog is what waits to be stored. New files use the last key.
    #[new]
    #[pyo3(signature = (engine, *, directory, sync_interval_ns, node, system_account, raft_prefix, backlog_bytes_max, backlog_messages_max, workers, keys))]
    #[expect(clippy::too_many_arguments, reason = "Python passes them by name")]
    fn new(
        py: Python<'_>,
        engine: Py<ForwardingEngine>,
        directory: PathBuf,
        sync_interval_ns: u64,
        node: u32,
        system_account: u32,
        raft_prefix: String,
        backlog_bytes_max: Option<usize>,
        backlog_messages_max: Option<usize>,
        workers: usize,
        keys: In<Vec<DataKey>>,
    ) -> PyResult<Self> {
        let config = NodeConfig {
            directory,
            sync_interval: Duration::from_nanos(sync_interval_ns),
            number: node,
            system_account,
            raft_prefix,
            pending_max: (backlog_bytes_max, backlog_messages_max),
            workers: NonZeroUsize::new(workers).ok_or_else(|| PyValueError::new_err("workers must be at least 1"))?,
            keys: Keys::from_parts(keys.0)?,
        };
        let streams = Streams::start(engine.borrow(py).forwarder(), &config)?;
        Ok(Self { streams, engine })
    }

    /// The peer ID that this node uses in new groups.
    #[getter]
    fn peer_id(&self) -> Out<PeerId> {
        Out(self.streams.peer_id)
    }

    /// Whether the WAL contained the meta group at startup.
    #[getter]
    fn has_meta_group(&self) -> bool {
        self.streams.has_meta_group
    }

    /// The stream groups that had local data at startup. Some may since have been deleted.
    #[getter]
    fn groups(&self) -> Vec<u32> {
        self.streams.groups.clone()
    }

    /// A descriptor that is readable while events are pending.
    #[getter]
    fn events_fd(&self) -> RawFd {
        self.streams.events_fd()
    }

    /// Takes up to `at_most` events.
    fn events(&self, at_most: usize) -> Out<Vec<StreamEvent>> {
        Out(self.streams.events(at_most))
    }

    /// Submits an operation.
    #[pyo3(signature = (operation, request_id=0))]
    fn operate(&self, operation: In<Operation>, request_id: u64) {
        self.streams.operate(operation.0, request_id);
    }

    /// Submits a command to a stream. It fails as unavailable if this node is not the leader, or loses its leadership.
    fn command(&self, group: u32, command: In<Command>, request_id: u64) {
        self.streams.command(group, command.0, request_id);
    }

    /// Submits a query to a stream.
    fn query(&self, group: u32, query: In<Query>, request_id: u64) {
        self.streams.query(group, query.0, request_id);
    }

    /// Returns how many counted API requests of each account the worker has answered since the last call.
    fn take_api_counts(&self) -> BTreeMap<u32, u64> {
        self.streams.take_api_counts()
    }

    /// Returns the totals of an account's streams that this node leads. They include all acknowledged changes.
    fn led_totals(&self, account: u32) -> Out<Vec<TierUsage>> {
        Out(self.streams.led_totals(account))
    }

    /// Returns for how long a slow or hung disk has been delaying the worker.
    fn stalled_ns(&self) -> u64 {
        self.streams.stalled_ns()
    }

    /// Returns for how long the worker has been in its current iteration, whether it computes or waits.
    fn busy_ns(&self) -> u64 {
        self.streams.busy_ns()
    }

    /// Returns a number that stays the same while the streams and Raft groups are idle.
    fn changes(&self) -> u64 {
        self.streams.changes()
    }

    /// Adds subscriptions, or advertises drained ones again.
    fn subscribe(&self, py: Python<'_>, subscriptions: In<Vec<Subscription>>) {
        self.submit(py, move |engine, _| {
            for Subscription { account, subject, tag, queue } in subscriptions.0 {
                engine.subscribe_streams(account, subject.as_bytes(), non_empty(&queue), tag);
            }
        });
    }

    /// Removes subscriptions. With `drain`, it withdraws their interest but accepts messages in flight.
    #[pyo3(signature = (subscriptions, *, drain=false))]
    fn unsubscribe(&self, py: Python<'_>, subscriptions: In<Vec<Subscription>>, drain: bool) {
        let end = if drain { Engine::drain_stream_subscription } else { Engine::unsubscribe_streams };
        self.submit(py, move |engine, _| {
            subscriptions.0.iter().for_each(|each| end(engine, each.account, each.subject.as_bytes(), each.tag));
        });
    }

    /// Reports the current interest in a subject, and later changes, to the stream that `watch` identifies.
    fn watch_interest(&self, py: Python<'_>, account: u32, subject: String, queue: String, watch: u64) {
        self.submit(py, move |engine, _| engine.watch_interest(account, subject.as_bytes(), non_empty(&queue), watch));
    }

    /// Like `watch_interest`, but a subject that a stream stores has no interest.
    fn watch_confined_interest(&self, py: Python<'_>, account: u32, subject: String, queue: String, watch: u64) {
        self.submit(py, move |engine, _| {
            engine.watch_confined_interest(account, subject.as_bytes(), non_empty(&queue), watch)
        });
    }

    /// Sets whether a stream that has subscribed to its subjects answers the publishes that do not fit into its queue.
    #[pyo3(signature = (group, *, sends_acks))]
    fn set_stream_acks(&self, py: Python<'_>, group: u32, sends_acks: bool) {
        self.submit(py, move |engine, _| engine.set_stream_acks(group, sends_acks));
    }

    /// Cancels an interest watch.
    fn unwatch_interest(&self, py: Python<'_>, watch: u64) {
        self.submit(py, move |engine, _| engine.unwatch_interest(watch));
    }

    /// Sets the key of the meta group, from which those of the groups that forward messages follow.
    fn set_meta_key(&self, py: Python<'_>, group_key: u64) {
        self.submit(py, move |engine, _| engine.set_meta_key(group_key));
    }

    /// Has all routers keep the messages for a group until it is claimed again. Unless it is 0, `watch` reports
    /// interest once the messages that they have already sent have arrived.
    fn suspend_claims(&self, py: Python<'_>, group_key: u64, watch: u64) {
        self.submit(py, move |engine, _| engine.suspend_claims(group_key, watch));
    }

    /// Has `watch` report interest once the group's next leader cannot overtake what this node has republished.
    fn flush_output(&self, py: Python<'_>, group_key: u64, watch: u64) {
        self.engine.borrow(py).forwarder().submit(move |event_loop| event_loop.flush_stream_output(group_key, watch));
    }

    /// Tells this node's router that a group will not be claimed again.
    fn end_claims(&self, py: Python<'_>, group_key: u64) {
        self.submit(py, move |engine, _| engine.end_claims(group_key));
    }

    /// Has `watch` report interest once no message waits in this node's router.
    fn await_forwarding(&self, py: Python<'_>, watch: u64) {
        self.submit(py, move |engine, _| engine.await_forwarding(watch));
    }

    /// Tells the router that has asked for a receipt that its request is finished.
    fn send_receipt(&self, py: Python<'_>, receipt: u64) {
        self.submit(py, move |engine, _| engine.send_receipt(receipt));
    }

    /// Sends an API request on to the leader of a group, which then confirms its `receipt` unless that is 0.
    fn forward_request(&self, py: Python<'_>, group_key: u64, request: In<Message>, receipt: u64) {
        self.submit(py, move |engine, _| {
            let Message { account, subject, payload, reply, headers } = &request.0;
            engine.forward_request(group_key, *account, &Record { tag: 0, subject, reply, headers, payload }, receipt);
        });
    }

    /// Checkpoints the largest changed streams (`docs/design/storage.md#the-wal`) and stops the thread.
    fn stop(&mut self, py: Python<'_>) {
        py.detach(|| self.streams.stop());
    }
}
