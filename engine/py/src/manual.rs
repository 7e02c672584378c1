//! The core driven from Python without a thread, for simulations and connections that Python owns.

use std::sync::Arc;

use natsfleet_core::engine::LocalServer;
use natsfleet_core::monitoring::AcceptInfo;
use natsfleet_drive::{FeedStatus, ManualDriver};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict};

use crate::engine::{client_info, parse_close_reason, ClientInfo, HandoverArgs, Limits};
use crate::imports::{self, Imports};
use crate::mappings::Mappings;
use crate::permissions::CompiledPermissions;
use crate::{events, views};

/// An engine whose I/O and clock are supplied by the caller.
#[pyclass]
pub struct ManualEngine {
    manual: ManualDriver,
}

/// `(listener, ip, port, nonce, at_ns)`
#[derive(FromPyObject)]
pub(crate) struct AcceptTuple(u32, String, u16, Vec<u8>, u64);

impl From<AcceptTuple> for AcceptInfo {
    fn from(AcceptTuple(listener, ip, port, nonce, at_ns): AcceptTuple) -> Self {
        Self { listener, ip: ip.into(), port, nonce: nonce.into(), at_ns }
    }
}

#[pymethods]
impl ManualEngine {
    #[new]
    fn new(limits: Limits, seed: u64) -> Self {
        Self { manual: ManualDriver::new(limits.into(), seed) }
    }

    /// Returns the time last set by `tick`.
    fn now_ns(&self) -> u64 {
        self.manual.now_ns()
    }

    /// Returns the time of the next timer.
    fn next_due_ns(&self) -> Option<u64> {
        self.manual.next_due_ns()
    }

    /// Advances the clock and fires due timers.
    fn tick(&mut self, now_ns: u64) {
        self.manual.tick(now_ns);
    }

    /// Allocates a client ID.
    fn next_cid(&mut self) -> u64 {
        self.manual.next_cid()
    }

    /// Opens a connection and returns its client ID.
    #[pyo3(signature = (handover, initial_output, accept_info=None))]
    fn open(&mut self, handover: HandoverArgs, initial_output: &[u8], accept_info: Option<AcceptTuple>) -> u64 {
        let admission: natsfleet_core::connections::Admission = handover.into();
        let cid = admission.cid;
        self.manual.open(admission, accept_info.map(AcceptInfo::from), initial_output);
        cid
    }

    /// Feeds input and returns `(status, until_ns)`. The status is "processed", "stalled" (until `until_ns`),
    /// "awaiting_auth" (CONNECT pending) or "closed".
    fn feed(&mut self, cid: u64, input: &[u8]) -> (&'static str, u64) {
        match self.manual.feed(cid, input) {
            FeedStatus::Processed => ("processed", 0),
            FeedStatus::StalledUntil(until_ns) => ("stalled", until_ns),
            FeedStatus::AwaitingAuth => ("awaiting_auth", 0),
            FeedStatus::Closed => ("closed", 0),
        }
    }

    /// Takes some or all of a connection's output: `(bytes, ended)`.
    #[pyo3(signature = (cid, at_most=None))]
    fn take_output<'py>(&mut self, py: Python<'py>, cid: u64, at_most: Option<usize>) -> (Bound<'py, PyBytes>, bool) {
        let output = self.manual.take_output(cid, at_most.unwrap_or(usize::MAX));
        (PyBytes::new(py, &output.bytes), output.ended)
    }

    /// Returns the connections that have output or have closed.
    fn ready(&self) -> Vec<u64> {
        self.manual.ready()
    }

    /// Reports that the peer disconnected.
    #[pyo3(signature = (cid, code, detail=""))]
    fn connection_lost(&mut self, cid: u64, code: u8, detail: &str) -> PyResult<()> {
        self.manual.connection_lost(cid, parse_close_reason(code)?, detail);
        Ok(())
    }

    /// Takes up to `max` events as tuples.
    fn events<'py>(&mut self, py: Python<'py>, max: usize) -> PyResult<Vec<Bound<'py, PyAny>>> {
        let events = self.manual.engine().events();
        std::iter::from_fn(|| events.pop()).take(max).map(|event| events::to_python(py, event)).collect()
    }

    /// Returns the number of events dropped because the queue was full.
    fn dropped_events(&mut self) -> u64 {
        self.manual.engine().events().dropped()
    }

    /// Returns the number of queued events.
    fn pending_events(&mut self) -> usize {
        self.manual.engine().events().len()
    }

    /// Replaces the limits.
    fn configure(&mut self, limits: Limits) {
        self.manual.engine().set_settings(limits.into());
    }

    /// Sets an account's trace destination and sampling percentage.
    fn set_trace_destination(&mut self, account: u32, destination: Option<(Vec<u8>, u32)>) {
        self.manual.engine().set_trace_destination(account, destination);
    }

    /// Replaces the set of accounts that restrict stream reads.
    fn set_restricted_accounts(&mut self, accounts: Vec<u32>) {
        self.manual.engine().set_restricted_accounts(accounts);
    }

    /// Describes this node for the identity of JetStream API clients.
    fn set_local_server(&mut self, name: String, cluster: String, system_account: Option<u32>) {
        let server = LocalServer { name, cluster, system_account };
        self.manual.engine().set_local_server(server);
    }

    /// Creates an account or replaces its mappings.
    #[pyo3(signature = (number, mappings=None))]
    fn install_account(&mut self, number: u32, mappings: Option<Py<Mappings>>) {
        self.manual.engine().install_account(number, mappings.map(|m| Arc::clone(&m.get().0)));
    }

    /// Resumes a connection whose CONNECT was accepted.
    fn readmit(&mut self, handover: HandoverArgs) {
        self.manual.readmit(handover.into());
    }

    /// Closes a connection, with an `-ERR` first if `text` is given.
    #[pyo3(signature = (cid, code, text=None))]
    fn close(&mut self, cid: u64, code: u8, text: Option<&str>) -> PyResult<()> {
        self.manual.engine().close(cid, parse_close_reason(code)?, text);
        self.manual.flush_pending();
        Ok(())
    }

    /// Sends an INFO line to the connections that accept asynchronous INFO.
    fn send_info(&mut self, cids: Vec<u64>, info: &[u8]) {
        cids.into_iter().for_each(|cid| self.manual.engine().send_async_info(cid, info));
        self.manual.flush_pending();
    }

    /// Replaces a connection's permissions and returns the removed subscriptions for logging.
    fn set_permissions(&mut self, cid: u64, permissions: Option<Py<CompiledPermissions>>) -> Vec<String> {
        let removed = self.manual.engine().set_permissions(cid, permissions.map(|p| Arc::clone(&p.get().0)));
        self.manual.flush_pending();
        removed
    }

    /// Changes a connection's limits.
    fn set_limits(&mut self, cid: u64, payload_max: u64, subs_max: u32) {
        self.manual.engine().set_limits(cid, payload_max, subs_max);
        self.manual.engine().close_if_over_subs(cid);
        self.manual.flush_pending();
    }

    /// Replaces a connection's monitoring metadata.
    fn set_metadata(&mut self, cid: u64, metadata: Vec<u8>) {
        self.manual.engine().set_metadata(cid, metadata.into());
    }

    /// Replaces the client information shared with imported services.
    #[pyo3(signature = (cid, info))]
    fn set_client_info(&mut self, cid: u64, info: Option<ClientInfo>) {
        self.manual.engine().set_client_info(cid, client_info(info));
    }

    /// Atomically replaces the imports of the given accounts.
    fn install_imports(&mut self, changes: Vec<(u32, Py<Imports>)>) {
        self.manual.engine().install_imports(imports::to_core(changes));
    }

    /// Adds an internal subscription. Messages arrive as `Delivery` events with `tag`.
    #[pyo3(signature = (account, subject, tag, queue=None))]
    fn subscribe(&mut self, account: u32, subject: &[u8], tag: u64, queue: Option<&[u8]>) {
        self.manual.engine().subscribe_internal(account, subject, queue, tag);
    }

    /// Removes an internal subscription.
    fn unsubscribe(&mut self, tag: u64) {
        self.manual.engine().unsubscribe_internal(tag);
    }

    /// Publishes messages `(account, subject, reply, header_bytes, body)`.
    fn publish(&mut self, messages: Vec<(u32, Vec<u8>, Vec<u8>, usize, Vec<u8>)>) {
        let now_ns = self.manual.now_ns();
        for (account, subject, reply, header_bytes, body) in messages {
            self.manual.engine().publish_internal(account, &subject, &reply, header_bytes, &body, now_ns);
        }
        self.manual.flush_pending();
    }

    /// Returns engine-wide counters.
    fn totals<'py>(&mut self, py: Python<'py>) -> PyResult<Bound<'py, PyDict>> {
        let now_ns = self.manual.now_ns();
        views::totals(py, &self.manual.engine().totals(), now_ns)
    }

    /// Returns the IDs of all clients, or of those in `account`.
    fn client_ids(&mut self, account: Option<u32>) -> Vec<u64> {
        self.manual.engine().client_ids(account)
    }

    /// Returns views of the given clients.
    fn connections<'py>(&mut self, py: Python<'py>, cids: Vec<u64>) -> PyResult<Vec<Bound<'py, PyAny>>> {
        self.manual.engine().conn_views(&cids).iter().map(|view| views::conn(py, view)).collect()
    }

    /// Returns each connection's subscription subjects, separated by spaces.
    fn subjects(&mut self, cids: Vec<u64>) -> Vec<Vec<u8>> {
        self.manual.engine().subjects_of(&cids)
    }

    /// Returns views of the connections' subscriptions.
    fn subscriptions<'py>(&mut self, py: Python<'py>, cids: Vec<u64>) -> PyResult<Vec<Bound<'py, PyAny>>> {
        self.manual.engine().sub_views(&cids).iter().map(|view| views::sub(py, view)).collect()
    }

    /// Returns the total and one page of subscriptions, optionally filtered by account and by a matching subject.
    fn subscription_page<'py>(
        &mut self,
        py: Python<'py>,
        account: Option<u32>,
        test: Option<&[u8]>,
        offset: usize,
        limit: usize,
    ) -> PyResult<(usize, Vec<Bound<'py, PyAny>>)> {
        let (total, page) = self.manual.engine().sub_page(account, test, offset, limit);
        Ok((total, page.iter().map(|view| views::sub(py, view)).collect::<PyResult<_>>()?))
    }

    /// Returns a version number of the account's interest.
    fn interest_stamp(&mut self, account: u32) -> u64 {
        self.manual.engine().interest_generation(account)
    }

    /// Returns the interest stamp and whether each subject has other subscribers in the account.
    fn has_interest(&mut self, account: u32, subjects: Vec<Vec<u8>>) -> (u64, Vec<bool>) {
        self.manual.engine().query_interest(account, &subjects)
    }

    /// Returns views of all accounts, ordered by ID.
    fn accounts<'py>(&mut self, py: Python<'py>) -> PyResult<Vec<Bound<'py, PyAny>>> {
        self.manual.engine().account_views().iter().map(|view| views::account(py, view)).collect()
    }

    /// Returns views of the given accounts.
    fn selected_accounts<'py>(&mut self, py: Python<'py>, ids: Vec<u32>) -> PyResult<Vec<Bound<'py, PyAny>>> {
        self.manual.engine().selected_account_views(&ids).iter().map(|view| views::account(py, view)).collect()
    }

    /// Returns an account's pending service requests: `(subject, requester account, reply, shared, latency)`.
    fn pending_requests<'py>(
        &mut self,
        py: Python<'py>,
        account: u32,
        limit: usize,
    ) -> PyResult<Vec<Bound<'py, PyAny>>> {
        let requests = self.manual.engine().pending_requests(account, limit);
        requests.iter().map(|request| views::pending_request(py, request)).collect()
    }
}
