//! The streams of a process as a Python object.

use std::os::fd::RawFd;
use std::path::PathBuf;
use std::time::Duration;

use natsfleet_drive::storage::encryption::Keys;
use natsfleet_drive::streams::{
    Event, NodeConfig, PeerId, Placement, Role, StorageLimits, StreamSetup, Streams as StreamsHandle,
};
use pyo3::prelude::*;
use pyo3::types::PyBytes;

use crate::engine::Engine;

/// Owns the WAL, the streams and their consumers.
#[pyclass]
pub struct Streams {
    inner: StreamsHandle,
}

/// A stream's identity, extracted from a Python mapping.
#[derive(FromPyObject)]
#[pyo3(from_item_all)]
pub(crate) struct StreamIdentity {
    name: String,
    account: u32,
    group: u32,
    origin: u64,
    domain: String,
    ack_account: String,
    system_account: Option<u32>,
    dead_letter_prefix: String,
    seed: u64,
    payload_bytes_max: u64,
}

impl From<StreamIdentity> for StreamSetup {
    fn from(identity: StreamIdentity) -> Self {
        Self {
            name: identity.name,
            account: identity.account,
            group: identity.group,
            process_id: identity.origin,
            domain: identity.domain,
            ack_account: identity.ack_account,
            system_account: identity.system_account,
            dead_letter_prefix: identity.dead_letter_prefix,
            seed: identity.seed,
            payload_bytes_max: identity.payload_bytes_max,
            in_memory: false,
        }
    }
}

fn to_python<'py>(py: Python<'py>, event: Event) -> PyResult<Bound<'py, PyAny>> {
    let tuple = match event {
        Event::MetaCommitted { index, data } => {
            ("MetaEntryCommitted", index, PyBytes::new(py, &data)).into_pyobject(py)?.into_any()
        }
        Event::MetaSnapshot { index, state } => {
            ("MetaSnapshotReceived", index, PyBytes::new(py, &state)).into_pyobject(py)?.into_any()
        }
        Event::Role { group, role, leader, term } => {
            let role = match role {
                Role::Leader => "leader",
                Role::Follower(_) => "follower",
                Role::NonMember => "non_member",
            };
            ("RoleChanged", group, role, leader, term).into_pyobject(py)?.into_any()
        }
        Event::MembershipChanged { group, change_id, nodes } => {
            ("MembershipChanged", group, change_id, nodes).into_pyobject(py)?.into_any()
        }
        Event::Response { request_id, result } => {
            let error = result.as_ref().err().map(|cause| (cause.code, cause.err_code, cause.description.clone()));
            ("RequestCompleted", request_id, result.ok(), error).into_pyobject(py)?.into_any()
        }
        Event::BackupChunk { request_id, next, data } => {
            ("ArchiveChunk", request_id, next, PyBytes::new(py, &data)).into_pyobject(py)?.into_any()
        }
        Event::Notification { group, text } => ("StreamNotification", group, text).into_pyobject(py)?.into_any(),
        Event::Incident { group, text } => ("IncidentReported", group, text).into_pyobject(py)?.into_any(),
        Event::StorageWarning(text) => ("StorageWarning", text).into_pyobject(py)?.into_any(),
        Event::StorageFailure(text) => ("WalStatusChanged", text).into_pyobject(py)?.into_any(),
    };
    Ok(tuple)
}

#[pymethods]
impl Streams {
    /// Opens the WAL in `directory`, starts the stream worker and attaches it to `engine`.
    #[new]
    fn new(
        engine: PyRef<'_, Engine>,
        directory: PathBuf,
        sync_interval_ns: u64,
        number: u32,
        raft_address: (u32, String),
        pending_max: (Option<usize>, Option<usize>),
        keys: Vec<(u64, String, [u8; 32])>,
    ) -> PyResult<Self> {
        let sync_interval = Duration::from_nanos(sync_interval_ns);
        let keys = Keys::from_parts(keys)?;
        let (system_account, raft_prefix) = raft_address;
        let node = NodeConfig { directory, sync_interval, number, system_account, raft_prefix, pending_max, keys };
        let inner = StreamsHandle::start(engine.forwarder(), &node)?;
        Ok(Self { inner })
    }

    /// This node's ID and storage epoch.
    #[getter]
    fn peer_id(&self) -> (u32, u32) {
        let PeerId { node, storage_epoch } = self.inner.peer_id();
        (node, storage_epoch)
    }

    /// Whether the WAL contained the meta group at startup.
    #[getter]
    fn has_meta_group(&self) -> bool {
        self.inner.has_meta_group()
    }

    /// The stream groups that had local data at startup.
    #[getter]
    fn groups(&self) -> Vec<u32> {
        self.inner.groups().to_vec()
    }

    /// Returns how many counted API requests of each account the worker has answered since the last call.
    fn take_api_counts(&self) -> Vec<(u32, u64)> {
        self.inner.take_api_counts()
    }

    /// Returns the totals of an account's streams that this node leads, as JSON.
    fn led_totals(&self, account: u32) -> String {
        self.inner.led_totals(account)
    }

    /// Returns for how long a slow or hung disk has been delaying the worker.
    fn stalled_ns(&self) -> u64 {
        self.inner.stalled_ns()
    }

    /// Returns a descriptor that is readable while events are pending.
    fn events_fd(&self) -> RawFd {
        self.inner.events_fd()
    }

    /// Takes up to `max` events as tuples.
    fn events<'py>(&self, py: Python<'py>, max: usize) -> PyResult<Vec<Bound<'py, PyAny>>> {
        self.inner.events(max).into_iter().map(|event| to_python(py, event)).collect()
    }

    /// Opens or creates a stream.
    fn open_stream(
        &self,
        identity: StreamIdentity,
        config: String,
        initial_voters: Vec<(u32, u32)>,
        nodes: Vec<u32>,
        request_id: u64,
    ) {
        let initial_voters =
            initial_voters.into_iter().map(|(node, storage_epoch)| PeerId { node, storage_epoch }).collect();
        self.inner.open_stream(identity.into(), config, Placement { initial_voters, nodes }, request_id);
    }

    /// Removes a stream and all its local data.
    fn remove_stream(&self, group: u32, request_id: u64) {
        self.inner.remove_stream(group, request_id);
    }

    /// Submits a JSON command to a stream.
    fn command(&self, group: u32, text: String, request_id: u64) {
        self.inner.command(group, text, request_id);
    }

    /// Submits a JSON query to a stream.
    fn query(&self, group: u32, query: String, request_id: u64) {
        self.inner.query(group, query, request_id);
    }

    /// Requests about `bytes` of messages from a sequence range, in backup format.
    fn archive(&self, group: u32, first: u64, last: u64, bytes: usize, request_id: u64) {
        self.inner.archive(group, (first, last), bytes, request_id);
    }

    /// Restores messages from a backup into a stream.
    fn restore(&self, group: u32, entries: Vec<u8>, request_id: u64) {
        self.inner.restore(group, entries, request_id);
    }

    /// Sets an account's storage limits, or the server's if `account` is `None`.
    #[pyo3(signature = (account, memory, file, tier))]
    fn set_limits(&self, account: Option<u32>, memory: Option<u64>, file: Option<u64>, tier: usize) {
        self.inner.set_limits(account, StorageLimits { memory, file, tier });
    }

    /// Changes a group's members to `nodes`.
    fn change_members(&self, group: u32, change_id: u64, nodes: Vec<u32>) {
        self.inner.change_members(group, change_id, nodes);
    }

    /// Transfers leadership to node `number`, or to the most up-to-date follower if it is 0.
    fn transfer_leadership(&self, group: u32, number: u32) {
        self.inner.transfer_leadership(group, number);
    }

    /// Runs a health or recovery operation.
    fn operate(&self, text: String, request_id: u64) {
        self.inner.operate(text, request_id);
    }

    /// Requests the local Raft status of a group.
    fn group_status(&self, group: u32, request_id: u64) {
        self.inner.group_status(group, request_id);
    }

    /// Confirms with a quorum that this node still leads the group.
    fn confirm_leadership(&self, group: u32, request_id: u64) {
        self.inner.confirm_leadership(group, request_id);
    }

    /// Bootstraps the meta group with this node as its only voter.
    fn create_meta(&self) {
        self.inner.create_meta();
    }

    /// Asks to join the meta group, which is hosted by some of `nodes`.
    fn join_meta(&self, nodes: Vec<u32>) {
        self.inner.join_meta(nodes);
    }

    /// Proposes a meta entry, which is reported as an event once committed.
    fn propose(&self, data: Vec<u8>, request_id: u64) {
        self.inner.propose(data, request_id);
    }

    /// Reports that the control plane has persisted `state`, which covers entries up to `index`.
    fn meta_stored(&self, index: u64, state: Vec<u8>) {
        self.inner.meta_stored(index, state);
    }

    /// Checkpoints the largest changed streams (ADR-0042) and stops the thread.
    fn stop(&mut self, py: Python<'_>) {
        py.detach(|| self.inner.stop());
    }
}
