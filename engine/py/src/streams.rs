//! The streams of a process as a Python object.

use std::os::fd::RawFd;
use std::path::PathBuf;
use std::time::Duration;

use natsfleet_drive::streams::encryption::Keys;
use natsfleet_drive::streams::{Allowance, Event, Home, Node, PeerId, Role, Setup, Streams as Kept};
use pyo3::prelude::*;
use pyo3::types::PyBytes;

use crate::engine::Engine;

/// Owns the log, the streams and their consumers.
#[pyclass]
pub struct Streams {
    kept: Kept,
}

/// Who a stream is, as a mapping from Python.
#[derive(FromPyObject)]
#[pyo3(from_item_all)]
pub(crate) struct Who {
    name: String,
    account: u32,
    group: u32,
    origin: u64,
    domain: String,
    ack_account: String,
    seed: u64,
    payload_bytes_max: u64,
}

impl From<Who> for Setup {
    fn from(who: Who) -> Self {
        Self {
            name: who.name,
            account: who.account,
            group: who.group,
            origin: who.origin,
            domain: who.domain,
            ack_account: who.ack_account,
            seed: who.seed,
            payload_bytes_max: who.payload_bytes_max,
            in_memory: false,
        }
    }
}

fn to_python<'py>(py: Python<'py>, event: Event) -> PyResult<Bound<'py, PyAny>> {
    let tuple = match event {
        Event::Meta { index, data } => ("meta", index, PyBytes::new(py, &data)).into_pyobject(py)?.into_any(),
        Event::MetaState { index, state } => {
            ("meta_state", index, PyBytes::new(py, &state)).into_pyobject(py)?.into_any()
        }
        Event::Role { group, role, leader, term } => {
            let role = match role {
                Role::Leader => "leader",
                Role::Follower(_) => "follower",
                Role::Outsider => "outsider",
            };
            ("role", group, role, leader, term).into_pyobject(py)?.into_any()
        }
        Event::Members { group, order, nodes } => ("members", group, order, nodes).into_pyobject(py)?.into_any(),
        Event::Answer { ticket, result } => {
            let why = result.as_ref().err().map(|no| (no.code, no.err_code, no.description.clone()));
            ("answer", ticket, result.ok(), why).into_pyobject(py)?.into_any()
        }
        Event::Piece { ticket, next, data } => {
            ("piece", ticket, next, PyBytes::new(py, &data)).into_pyobject(py)?.into_any()
        }
        Event::Note { group, text } => ("note", group, text).into_pyobject(py)?.into_any(),
        Event::Incident { group, text } => ("incident", group, text).into_pyobject(py)?.into_any(),
        Event::Found(text) => ("found", text).into_pyobject(py)?.into_any(),
        Event::Failed(text) => ("failed", text).into_pyobject(py)?.into_any(),
    };
    Ok(tuple)
}

#[pymethods]
impl Streams {
    /// Opens the log in a directory and starts the thread beside that of `engine`.
    #[new]
    fn new(
        engine: PyRef<'_, Engine>,
        directory: PathBuf,
        sync_interval_ns: u64,
        number: u32,
        raft_address: (u32, String),
        waiting_max: (Option<usize>, Option<usize>),
        keys: Vec<(u64, String, [u8; 32])>,
    ) -> PyResult<Self> {
        let sync_interval = Duration::from_nanos(sync_interval_ns);
        let keys = Keys::named(keys)?;
        let (system_account, raft_prefix) = raft_address;
        let node = Node { directory, sync_interval, number, system_account, raft_prefix, waiting_max, keys };
        let kept = Kept::start(engine.forwarder(), &node)?;
        Ok(Self { kept })
    }

    /// Number and life of this node.
    #[getter]
    fn me(&self) -> (u32, u32) {
        let PeerId { node, life } = self.kept.me();
        (node, life)
    }

    /// Whether the log had the group of the control plane at the start.
    #[getter]
    fn knows_meta(&self) -> bool {
        self.kept.knows_meta()
    }

    /// The groups of streams of which this node had something at the start.
    #[getter]
    fn groups(&self) -> Vec<u32> {
        self.kept.groups().to_vec()
    }

    /// The descriptor that becomes readable when there are events.
    fn events_fd(&self) -> RawFd {
        self.kept.events_fd()
    }

    /// Takes up to `max` events as tuples.
    fn events<'py>(&self, py: Python<'py>, max: usize) -> PyResult<Vec<Bound<'py, PyAny>>> {
        self.kept.events(max).into_iter().map(|event| to_python(py, event)).collect()
    }

    /// Opens a stream, or makes it; the answer has its consumers.
    fn open_stream(&self, who: Who, config: String, birth: Vec<(u32, u32)>, nodes: Vec<u32>, ticket: u64) {
        let birth = birth.into_iter().map(|(node, life)| PeerId { node, life }).collect();
        self.kept.open_stream(who.into(), config, Home { birth, nodes }, ticket);
    }

    /// Removes a stream with everything that it has.
    fn remove_stream(&self, group: u32, ticket: u64) {
        self.kept.remove_stream(group, ticket);
    }

    /// Orders something of a stream.
    fn order(&self, group: u32, text: String, ticket: u64) {
        self.kept.order(group, text, ticket);
    }

    /// Asks a stream something.
    fn view(&self, group: u32, question: String, ticket: u64) {
        self.kept.view(group, question, ticket);
    }

    /// Asks for messages from one to another in the form of a backup, about so many bytes.
    fn archive(&self, group: u32, first: u64, last: u64, bytes: usize, ticket: u64) {
        self.kept.archive(group, (first, last), bytes, ticket);
    }

    /// Puts messages of a backup into a stream.
    fn restore(&self, group: u32, entries: Vec<u8>, ticket: u64) {
        self.kept.restore(group, entries, ticket);
    }

    /// Limits what the streams of an account take all together, or those of all accounts.
    #[pyo3(signature = (account, memory, file))]
    fn allow(&self, account: Option<u32>, memory: Option<u64>, file: Option<u64>) {
        self.kept.allow(account, Allowance { memory, file });
    }

    /// Has a group live on these nodes.
    fn change_members(&self, group: u32, order: u64, nodes: Vec<u32>) {
        self.kept.change_members(group, order, nodes);
    }

    /// Has another node lead a group; 0 for the one that is most up to date.
    fn transfer(&self, group: u32, number: u32) {
        self.kept.transfer(group, number);
    }

    /// Carries out an operation about health or recovery.
    fn operate(&self, text: String, ticket: u64) {
        self.kept.operate(text, ticket);
    }

    /// Asks how a group looks from here.
    fn group_view(&self, group: u32, ticket: u64) {
        self.kept.group_view(group, ticket);
    }

    /// Asks whether this node still leads a group.
    fn confirm(&self, group: u32, ticket: u64) {
        self.kept.confirm(group, ticket);
    }

    /// Makes the group of the control plane, of this node alone.
    fn create_meta(&self) {
        self.kept.create_meta();
    }

    /// Has this node be taken into the group of the control plane, which some of these nodes have.
    fn join_meta(&self, nodes: Vec<u32>) {
        self.kept.join_meta(nodes);
    }

    /// Puts an entry of the control plane into the log; it comes back as an event when it is committed.
    fn propose(&self, data: Vec<u8>, ticket: u64) {
        self.kept.propose(data, ticket);
    }

    /// The control plane has everything up to this entry on disk itself, as `state`.
    fn stored(&self, index: u64, state: Vec<u8>) {
        self.kept.stored(index, state);
    }

    /// Writes everything down and ends the thread.
    fn stop(&mut self, py: Python<'_>) {
        py.detach(|| self.kept.stop());
    }
}
