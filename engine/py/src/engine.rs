//! The forwarding thread as a Python object.

use std::collections::BTreeMap;
use std::os::fd::{FromRawFd, OwnedFd, RawFd};
use std::sync::Arc;

use natsfleet_core::connections::SubCursor;
use natsfleet_core::engine::{Engine, LocalServer};
use natsfleet_core::protocol::errors::CloseReason;
use natsfleet_core::protocol::line_text::is_argument;
use natsfleet_driver::{EventLoop, Forwarder, Layers, WsSession};
use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;

use crate::convert::{In, Out};
use crate::interface::events::Event;
use crate::interface::handover::{
    Admission, ListenerConfig, RateLimit, RateReports, Settings, TimeoutOverrides, WsOptions,
};
use crate::interface::rule_specs::{StampedAccount, TraceDestination};
use crate::interface::views::{
    AccountView, ConnectionView, GatewayAccountView, InterestReport, PendingRequestView, PublishOutcome,
    SubscriptionPage, SubscriptionView, Totals,
};
use crate::rules::{CompiledPermissions, Imports, Mappings};
use crate::s2::S2Session;
use crate::tls::{handed_over, TlsSession};
use crate::websocket::WebsocketSession;
use natsfleet_core::monitoring::Refusals;

/// Connections per query. Forwarding pauses during a query and resumes between batches.
const BATCH_SIZE: usize = 32;

/// A message that the control plane publishes.
pub struct Message {
    pub account: u32,
    pub subject: Vec<u8>,
    // The remaining fields are optional in Python.
    pub payload: Vec<u8>,
    pub reply: Vec<u8>,
    /// The complete header block, or empty.
    pub headers: Vec<u8>,
}

/// The forwarding thread and the sockets that were handed over to it.
///
/// A method with a result waits until the thread has finished its current batch. The others return at once.
#[pyclass]
pub struct ForwardingEngine {
    forwarder: Forwarder,
}

impl ForwardingEngine {
    /// Runs a query on the forwarding thread with the GIL released.
    pub(crate) fn query<T: Send + 'static>(
        &self,
        py: Python<'_>,
        read: impl FnOnce(&mut EventLoop) -> T + Send + 'static,
    ) -> PyResult<T> {
        py.detach(|| self.forwarder.call(read))
            .map_err(|_| PyRuntimeError::new_err("the forwarding thread has stopped"))
    }

    /// Runs a query for each batch of connections, and joins the results.
    fn query_batches<T: Send + 'static>(
        &self,
        py: Python<'_>,
        cids: &[u64],
        read: fn(&mut EventLoop, &[u64]) -> Vec<T>,
    ) -> PyResult<Vec<T>> {
        let mut results = Vec::new();
        for batch in cids.chunks(BATCH_SIZE).map(<[u64]>::to_vec) {
            results.extend(self.query(py, move |event_loop| read(event_loop, &batch))?);
        }
        Ok(results)
    }

    /// Runs a query for each step of a listing of subscriptions, and joins the results.
    fn query_subs<T: Clone + Send + 'static>(
        &self,
        py: Python<'_>,
        cids: Vec<u64>,
        read: impl Fn(&Engine, &mut SubCursor) -> Vec<T> + Clone + Send + 'static,
    ) -> PyResult<Vec<T>> {
        let (mut results, mut cursor) = (Vec::new(), SubCursor::new(cids));
        while !cursor.is_finished() {
            let read = read.clone();
            let found;
            (found, cursor) = self.query(py, move |event_loop| (read(event_loop.engine(), &mut cursor), cursor))?;
            // The copy returns each step's memory to the forwarding thread's allocator. If all steps were freed
            // together, that thread's next allocation would have to merge millions of free chunks.
            results.extend_from_slice(&found);
        }
        Ok(results)
    }

    /// Queues a command that needs only the core and the time.
    pub(crate) fn submit(&self, command: impl FnOnce(&mut Engine, u64) + Send + 'static) {
        self.forwarder.submit(move |event_loop| {
            let now_ns = event_loop.now_ns();
            command(event_loop.engine(), now_ns);
        });
    }

    pub(crate) fn forwarder(&self) -> &Forwarder {
        &self.forwarder
    }
}

#[pymethods]
impl ForwardingEngine {
    /// `io_threads` additional threads read and write for the forwarding thread.
    /// See `docs/design/messages.md#forwarding`.
    #[new]
    fn new(settings: In<Settings>, seed: u64, io_threads: usize) -> PyResult<Self> {
        Ok(Self { forwarder: Forwarder::start(settings.0, seed, io_threads)? })
    }

    /// A descriptor that is readable while events are pending.
    #[getter]
    fn events_fd(&self) -> RawFd {
        self.forwarder.events_fd()
    }

    /// Takes up to `at_most` events, without waiting.
    fn events(&self, at_most: usize) -> Out<Vec<Event>> {
        Out(self.forwarder.events(at_most))
    }

    /// Returns the number of events dropped because the queue was full.
    fn dropped_events(&self) -> u64 {
        self.forwarder.dropped_events()
    }

    /// Returns the number of queued events.
    fn pending_events(&self) -> usize {
        self.forwarder.pending_events()
    }

    /// Replaces the settings that apply to all connections.
    fn configure(&self, settings: In<Settings>) {
        self.submit(move |engine, _| engine.set_settings(settings.0));
    }

    /// Sets where an account traces the messages that have a sampled `traceparent`.
    fn set_trace_destination(&self, account: u32, destination: In<Option<TraceDestination>>) {
        self.submit(move |engine, _| engine.set_trace_destination(account, destination.0));
    }

    /// Replaces the set of accounts that restrict stream reads.
    fn set_restricted_accounts(&self, accounts: Vec<u32>) {
        self.submit(move |engine, _| engine.set_restricted_accounts(accounts));
    }

    /// Replaces the set of accounts whose messages are stamped with their publisher.
    fn set_stamped_accounts(&self, accounts: In<Vec<StampedAccount>>) {
        self.submit(move |engine, _| engine.set_stamped_accounts(accounts.0));
    }

    /// Describes this node for the identity of JetStream API clients.
    fn set_local_server(&self, name: String, cluster: String, system_account: Option<u32>) {
        let server = LocalServer { name, cluster, system_account };
        self.submit(move |engine, _| engine.set_local_server(server));
    }

    /// Creates an account or replaces its mappings.
    #[pyo3(signature = (number, mappings=None))]
    fn install_account(&self, number: u32, mappings: Option<Py<Mappings>>) {
        let mappings = mappings.map(|m| Arc::clone(&m.get().0));
        self.submit(move |engine, _| engine.install_account(number, mappings));
    }

    /// Sets an account's name on server connections. With `system`, internal subscriptions are propagated too.
    ///
    /// `name` must be one argument of a protocol line. `slot` is the account's slot in the route pool. An account with
    /// a dedicated route has none.
    #[pyo3(signature = (number, name, *, system, slot))]
    fn register_account(&self, number: u32, name: String, system: bool, slot: Option<u32>) {
        self.submit(move |engine, _| engine.register_account(number, name.as_bytes(), system, slot));
    }

    /// Removes the interest that a remote server registered in an account over this connection.
    fn remove_remote_interest(&self, cid: u64, account: String) {
        self.submit(move |engine, _| engine.remove_remote_interest(cid, account.as_bytes()));
    }

    /// Sets whether a route of the pool carries a pinned account.
    fn set_pooled_pin(&self, cid: u64, account: u32, is_pooled: bool) {
        self.submit(move |engine, _| engine.set_pooled_pin(cid, account, is_pooled));
    }

    /// Sets the prefixes of gateway INFO commands and gateway reply subjects.
    fn set_gateway_identity(&self, info: Vec<u8>, reply_prefix: Vec<u8>) {
        self.submit(move |engine, _| engine.set_gateway_identity(&info, &reply_prefix));
    }

    /// Starts or completes a gateway's switch to interest-only mode for an account.
    fn switch_interest_mode(&self, cid: u64, account: Vec<u8>, complete: bool) {
        self.submit(move |engine, _| engine.switch_interest_mode(cid, &account, complete));
    }

    /// Sends a protocol line to another server.
    fn send_to_peer(&self, cid: u64, line: Vec<u8>) {
        self.submit(move |engine, _| engine.send_to_peer(cid, &line));
    }

    /// Has the engine's listeners refuse the clients beyond `count` with `error`. None ends that.
    fn limit_clients(&self, count: Option<u64>, error: String) {
        self.submit(move |engine, _| engine.limit_clients(count, error));
    }

    /// Begins or ends the limit under which each client and leafnode can add only a few more subscriptions.
    fn limit_subscriptions(&self, is_limited: bool) {
        self.submit(move |engine, _| engine.limit_subscriptions(is_limited));
    }

    /// Pings a server whose round trip time is unknown. Its PONG follows all the interest that it had at the start.
    fn measure_rtt(&self, cid: u64) {
        self.submit(move |engine, now_ns| engine.measure_rtt(cid, now_ns));
    }

    /// Starts to watch whether the input from another server lags. Call before that server gets its first PING.
    fn watch_input_lag(&self, cid: u64) {
        self.submit(move |engine, _| engine.watch_input_lag(cid));
    }

    /// Returns the watched connections among `cids` on which a PONG takes over two seconds.
    fn select_lagging(&self, py: Python<'_>, cids: Vec<u64>) -> PyResult<Vec<u64>> {
        self.query_batches(py, &cids, |event_loop, batch| {
            let now_ns = event_loop.now_ns();
            event_loop.engine().select_lagging(batch, now_ns)
        })
    }

    /// Stops reading from an account's NATS clients. Returns those that need `resume_peer`.
    fn pause_clients(&self, py: Python<'_>, account: u32) -> PyResult<Vec<u64>> {
        self.query(py, move |event_loop| event_loop.engine().pause_clients(account))
    }

    /// Resumes a server connection after its INFO was handled, or a paused client.
    fn resume_peer(&self, cid: u64) {
        self.forwarder.submit(move |event_loop| {
            event_loop.engine().resume_peer(cid);
            event_loop.resume_cid(cid);
        });
    }

    /// Atomically replaces the imports of the given accounts.
    fn install_imports(&self, changes: BTreeMap<u32, Py<Imports>>) {
        let changes = changes.iter().map(|(account, imports)| (*account, Arc::clone(&imports.get().0))).collect();
        self.submit(move |engine, _| engine.install_imports(changes));
    }

    /// Takes over a connected socket. `initial_output` is sent first; `received` was already read from the socket.
    ///
    /// The engine takes the sessions in `framing`, `tls` and `s2` with their buffered data, which leaves those objects
    /// unusable. Without `framing`, it creates a session from `websocket` if that is given.
    #[pyo3(signature = (fd, admission, *, initial_output=Vec::new(), received=Vec::new(), websocket=None, framing=None, tls=None, s2=None))]
    #[expect(clippy::too_many_arguments, reason = "Python passes them by name")]
    fn adopt(
        &self,
        fd: RawFd,
        admission: In<Admission>,
        initial_output: Vec<u8>,
        received: Vec<u8>,
        websocket: Option<In<WsOptions>>,
        framing: Option<PyRefMut<'_, WebsocketSession>>,
        tls: Option<PyRefMut<'_, TlsSession>>,
        s2: Option<PyRefMut<'_, S2Session>>,
    ) -> PyResult<()> {
        // SAFETY: the caller transfers ownership of the descriptor.
        let fd = unsafe { OwnedFd::from_raw_fd(fd) };
        let session = tls.map(|mut tls| tls.take().ok_or_else(handed_over)).transpose()?;
        let s2 = s2.map(|mut s2| s2.take()).transpose()?;
        let framing = framing.map(|mut framing| framing.take()).transpose()?;
        let framing = framing.or_else(|| websocket.map(|options| WsSession::new(options.0, None)));
        let layers = Layers::new(session, framing, s2);
        self.forwarder.submit(move |event_loop| event_loop.adopt(fd, layers, admission.0, &initial_output, received));
        Ok(())
    }

    /// Allocates a client ID for a connection to be adopted.
    fn next_cid(&self) -> u64 {
        self.forwarder.next_cid()
    }

    /// Skips client IDs.
    fn skip_cids(&self, count: u64) {
        self.forwarder.skip_cids(count);
    }

    /// Takes over the file in which the node's routers count their clients. `index` is this router's place in it.
    fn share_client_counts(&self, py: Python<'_>, fd: RawFd, index: usize) -> PyResult<()> {
        // SAFETY: the caller transfers ownership of the descriptor.
        let fd = unsafe { OwnedFd::from_raw_fd(fd) };
        Ok(self.query(py, move |event_loop| event_loop.share_client_counts(fd, index))??)
    }

    /// Returns the number of clients of each router of the node.
    fn count_clients_by_router(&self, py: Python<'_>) -> PyResult<Vec<u64>> {
        self.query(py, EventLoop::count_clients_by_router)
    }

    /// Takes over a listening socket and accepts from it. If epoll rejects the socket, closes it and raises OSError.
    fn add_listener(&self, py: Python<'_>, fd: RawFd, config: In<ListenerConfig>) -> PyResult<()> {
        // SAFETY: the caller transfers ownership of the descriptor.
        let fd = unsafe { OwnedFd::from_raw_fd(fd) };
        Ok(self.query(py, move |event_loop| event_loop.add_listener(fd, config.0))??)
    }

    /// Replaces the configuration of the listener with the same ID.
    fn update_listener(&self, config: In<ListenerConfig>) {
        self.forwarder.submit(move |event_loop| event_loop.update_listener(&config.0));
    }

    /// Closes all listeners.
    fn close_listeners(&self) {
        self.forwarder.submit(|event_loop| event_loop.close_listeners());
    }

    /// Accepts a CONNECT: applies the admission, drops the connection's old subscriptions and resumes it.
    fn readmit(&self, admission: In<Admission>) {
        let In(admission) = admission;
        self.forwarder.submit(move |event_loop| {
            let (cid, now_ns) = (admission.cid, event_loop.now_ns());
            event_loop.engine().readmit(cid, admission, now_ns);
            event_loop.resume_cid(cid);
        });
    }

    /// Closes a connection, with an `-ERR` first if `text` is given.
    #[pyo3(signature = (cid, reason, text=None))]
    fn close(&self, cid: u64, reason: In<CloseReason>, text: Option<String>) {
        self.submit(move |engine, _| engine.close(cid, reason.0, text.as_deref()));
    }

    /// Starts to note the requests of these clients, or of all present ones, for `close_when_answered`.
    #[pyo3(signature = (cids=None))]
    fn track_requests(&self, cids: Option<Vec<u64>>) {
        self.submit(move |engine, _| engine.track_requests(cids));
    }

    /// From now on, a request without a receiver closes its client instead of getting "no responders".
    fn close_unserved_clients(&self) {
        self.submit(|engine, _| engine.close_unserved_clients());
    }

    /// Lets requests without a receiver wait for the node's streams. Call in a router that has been restarted.
    fn await_streams(&self) {
        self.submit(|engine, _| engine.await_streams());
    }

    /// Tells the router behind a link that all streams have subscribed.
    fn announce_streams(&self, cid: u64) {
        self.submit(move |engine, _| engine.announce_streams(cid));
    }

    /// Like `close`, once the client's requests have been answered, or after about 2 s.
    #[pyo3(signature = (cid, reason, text=None))]
    fn close_when_answered(&self, cid: u64, reason: In<CloseReason>, text: Option<String>) {
        self.submit(move |engine, now_ns| engine.close_when_answered(cid, reason.0, text, now_ns));
    }

    /// Sends an INFO line to the connections that accept asynchronous INFO.
    fn send_info(&self, cids: Vec<u64>, info: Vec<u8>) {
        self.submit(move |engine, _| cids.into_iter().for_each(|cid| engine.send_async_info(cid, &info)));
    }

    /// Replaces a connection's permissions and returns the removed subscriptions for logging.
    fn set_permissions(
        &self,
        py: Python<'_>,
        cid: u64,
        permissions: Option<Py<CompiledPermissions>>,
    ) -> PyResult<Vec<String>> {
        let permissions = permissions.map(|p| Arc::clone(&p.get().0));
        self.query(py, move |event_loop| event_loop.engine().set_permissions(cid, permissions))
    }

    /// Changes a connection's limits.
    fn set_limits(&self, cid: u64, payload_max: u64, subs_max: u32) {
        self.forwarder.submit(move |event_loop| {
            event_loop.engine().set_limits(cid, payload_max, subs_max);
            event_loop.engine().close_if_over_subs(cid);
        });
    }

    /// Changes the largest message that is sent on a leafnode connection.
    fn set_peer_payload_max(&self, cid: u64, payload_max: u64) {
        self.forwarder.submit(move |event_loop| event_loop.engine().set_peer_payload_max(cid, payload_max));
    }

    /// Replaces a connection's rate limits.
    fn set_rate_limits(&self, cid: u64, limits: In<Vec<RateLimit>>) {
        self.submit(move |engine, now_ns| engine.set_rate_limits(cid, limits.0, now_ns));
    }

    /// Starts to publish this router's demand for rate limits.
    fn share_rate_limits(&self, reports: In<RateReports>) {
        self.submit(move |engine, _| engine.share_rate_limits(reports.0));
    }

    /// Applies the demand for rate limits that another router has published.
    fn apply_rate_report(&self, report: Vec<u8>) {
        self.submit(move |engine, now_ns| engine.apply_rate_report(&report, now_ns));
    }

    /// Changes a connection's ping and write timeout settings.
    fn set_timeouts(&self, cid: u64, ping_interval_ns: u64, overrides: In<TimeoutOverrides>) {
        self.submit(move |engine, now_ns| engine.set_timeouts(cid, ping_interval_ns, overrides.0, now_ns));
    }

    /// Replaces the import and export permissions of a server connection.
    fn set_peer_permissions(&self, cid: u64, permissions: Option<Py<CompiledPermissions>>) {
        let permissions = permissions.map(|p| Arc::clone(&p.get().0));
        self.submit(move |engine, _| engine.set_route_permissions(cid, permissions));
    }

    /// Resends the local interest to a remote server.
    fn resend_interest(&self, cid: u64) {
        self.submit(move |engine, _| engine.resend_route_interest(cid));
    }

    /// Changes the mode of compressed connections.
    fn set_compression(&self, cids: Vec<u64>, mode: &str, thresholds_ns: Vec<u64>) -> PyResult<()> {
        let compression = crate::s2::parse_mode(mode, thresholds_ns)?;
        self.forwarder.submit(move |event_loop| {
            cids.into_iter().for_each(|cid| event_loop.set_compression(cid, compression.clone()))
        });
        Ok(())
    }

    /// Replaces a connection's monitoring metadata.
    fn set_metadata(&self, cid: u64, metadata: Vec<u8>) {
        self.submit(move |engine, _| engine.set_metadata(cid, metadata.into()));
    }

    /// Replaces the client information shared with imported services.
    fn set_client_info(&self, cid: u64, info: In<Option<Arc<[Vec<u8>; 3]>>>) {
        self.submit(move |engine, _| engine.set_client_info(cid, info.0));
    }

    /// Adds an internal subscription. Messages arrive as `Delivery` events with `tag`.
    #[pyo3(signature = (account, subject, tag, queue=None))]
    fn subscribe(&self, account: u32, subject: Vec<u8>, tag: u64, queue: Option<Vec<u8>>) {
        self.forwarder.submit(move |event_loop| {
            event_loop.engine().subscribe_internal(account, &subject, queue.as_deref(), tag);
        });
    }

    /// Removes an internal subscription.
    fn unsubscribe(&self, tag: u64) {
        self.submit(move |engine, _| engine.unsubscribe_internal(tag));
    }

    /// Publishes messages, with one wake-up of the thread. One whose subject would break its protocol line is dropped.
    fn publish(&self, messages: In<Vec<Message>>) {
        self.forwarder.submit(move |event_loop| {
            for Message { account, subject, payload, reply, headers } in messages.0 {
                if !is_argument(&subject) || !is_argument(&reply) {
                    continue;
                }
                let (header_bytes, now_ns) = (headers.len(), event_loop.now_ns());
                let body = if headers.is_empty() { payload } else { [headers, payload].concat() };
                event_loop.engine().publish_internal(account, &subject, &reply, header_bytes, &body, now_ns);
            }
        });
    }

    /// Publishes a message that follows the account's service imports.
    fn publish_report(&self, account: u32, subject: Vec<u8>, body: Vec<u8>) {
        if is_argument(&subject) {
            self.submit(move |engine, now_ns| engine.publish_report(account, &subject, &body, now_ns));
        }
    }

    /// While `hold` is set, commands are queued without waking the forwarding thread.
    fn hold_commands(&self, hold: bool) {
        self.forwarder.hold_commands(hold);
    }

    /// Reads the engine's clock.
    fn now_ns(&self, py: Python<'_>) -> PyResult<u64> {
        self.query(py, |event_loop| event_loop.now_ns())
    }

    /// Returns engine-wide counters.
    fn totals(&self, py: Python<'_>) -> PyResult<Out<Totals>> {
        self.query(py, |event_loop| Out(event_loop.engine().totals()))
    }

    /// Returns what was refused or dropped since the last call.
    fn take_refusals(&self, py: Python<'_>) -> PyResult<Out<Vec<Refusals>>> {
        self.query(py, |event_loop| Out(event_loop.engine().take_refusals()))
    }

    /// Returns the IDs of all open clients, or of those in `account`.
    #[pyo3(signature = (account=None))]
    fn client_ids(&self, py: Python<'_>, account: Option<u32>) -> PyResult<Vec<u64>> {
        self.query(py, move |event_loop| event_loop.engine().client_ids(account))
    }

    /// Returns all open clients, or those among `cids` that are still open.
    #[pyo3(signature = (cids=None))]
    fn connections(&self, py: Python<'_>, cids: Option<Vec<u64>>) -> PyResult<Out<Vec<ConnectionView>>> {
        let cids = cids.map_or_else(|| self.client_ids(py, None), Ok)?;
        self.query_batches(py, &cids, |event_loop, batch| event_loop.engine().conn_views(batch)).map(Out)
    }

    /// Returns a leafnode connection, or None if it has closed.
    fn leafnode(&self, py: Python<'_>, cid: u64) -> PyResult<Out<Option<ConnectionView>>> {
        self.query(py, move |event_loop| Out(event_loop.engine().leafnode_view(cid)))
    }

    /// Returns all route connections.
    fn routes(&self, py: Python<'_>) -> PyResult<Out<Vec<ConnectionView>>> {
        self.query(py, |event_loop| Out(event_loop.engine().route_views()))
    }

    /// Returns a jetstream_node's connections to its peers.
    fn raft_connections(&self, py: Python<'_>) -> PyResult<Out<Vec<ConnectionView>>> {
        self.query(py, |event_loop| Out(event_loop.engine().raft_connection_views()))
    }

    /// Returns all gateway connections.
    fn gateways(&self, py: Python<'_>) -> PyResult<Out<Vec<ConnectionView>>> {
        self.query(py, |event_loop| Out(event_loop.engine().gateway_views()))
    }

    /// Returns an outbound gateway's interest by account.
    fn gateway_accounts(&self, py: Python<'_>, cid: u64) -> PyResult<Out<Vec<GatewayAccountView>>> {
        self.query(py, move |event_loop| Out(event_loop.engine().gateway_account_views(cid)))
    }

    /// Returns each connection's compression mode, if any.
    fn compressions(&self, py: Python<'_>, cids: Vec<u64>) -> PyResult<Vec<Option<&'static str>>> {
        self.query(py, move |event_loop| cids.iter().map(|&cid| event_loop.compression(cid)).collect())
    }

    /// Returns all established leafnode connections.
    fn leafnodes(&self, py: Python<'_>) -> PyResult<Out<Vec<ConnectionView>>> {
        self.query(py, |event_loop| Out(event_loop.engine().leafnode_views()))
    }

    /// Returns each peer's certificate chain, leaf first.
    fn peer_certificates(&self, py: Python<'_>, cids: Vec<u64>) -> PyResult<Vec<Vec<Vec<u8>>>> {
        self.query(py, move |event_loop| cids.iter().map(|&cid| event_loop.peer_certificates(cid)).collect())
    }

    /// Returns true if the connection is gone or its peer has hung up.
    fn has_hung_up(&self, py: Python<'_>, cid: u64) -> PyResult<bool> {
        self.query(py, move |event_loop| event_loop.has_hung_up(cid))
    }

    /// Returns the subscription subjects of those connections that have any, ordered by SID.
    fn subjects(&self, py: Python<'_>, cids: Vec<u64>) -> PyResult<BTreeMap<u64, Vec<String>>> {
        let mut views = self.query_subs(py, cids, Engine::sub_views)?;
        Ok(py.detach(|| {
            views.sort_unstable_by(|a, b| (a.cid, a.sid.len(), &a.sid).cmp(&(b.cid, b.sid.len(), &b.sid)));
            let mut subjects = BTreeMap::<u64, Vec<String>>::new();
            for view in views {
                subjects.entry(view.cid).or_default().push(String::from_utf8_lossy(&view.subject).into_owned());
            }
            subjects
        }))
    }

    /// Returns those of the connections that have a subscription which overlaps `filter`. An ID may be repeated.
    fn overlapping_subscribers(&self, py: Python<'_>, cids: Vec<u64>, filter: Vec<u8>) -> PyResult<Vec<u64>> {
        self.query_subs(py, cids, move |engine, cursor| engine.overlapping_subscribers(cursor, &filter))
    }

    /// Returns the last subject of each client that has published on `filter`, and watches for a minute for more.
    fn watch_publishers(&self, py: Python<'_>, account: u32, filter: String) -> PyResult<BTreeMap<u64, String>> {
        let found = self.query(py, move |event_loop| {
            let now_ns = event_loop.now_ns();
            event_loop.engine().watch_publishers(account, filter.as_bytes(), now_ns)
        })?;
        Ok(found.into_iter().map(|(cid, subject)| (cid, String::from_utf8_lossy(&subject).into_owned())).collect())
    }

    /// Returns the subscriptions of the given connections.
    fn subscriptions(&self, py: Python<'_>, cids: Vec<u64>) -> PyResult<Out<Vec<SubscriptionView>>> {
        self.query_subs(py, cids, Engine::sub_views).map(Out)
    }

    /// Returns a page of the subscriptions in `account`, or in all accounts. `test` must match them.
    fn subscription_page(
        &self,
        py: Python<'_>,
        account: Option<u32>,
        test: Option<Vec<u8>>,
        offset: usize,
        limit: usize,
    ) -> PyResult<Out<SubscriptionPage>> {
        self.query(py, move |event_loop| Out(event_loop.engine().sub_page(account, test.as_deref(), offset, limit)))
    }

    /// Returns a version number of the account's interest as of the last events, or 0 if it is unknown.
    ///
    /// This does not wait. Only the most recently queried account is tracked.
    fn interest_stamp(&self, account: u32) -> u64 {
        self.forwarder.interest_stamp(account)
    }

    /// Returns whether each subject has other subscribers in the account.
    fn has_interest(&self, py: Python<'_>, account: u32, subjects: Vec<Vec<u8>>) -> PyResult<Out<InterestReport>> {
        self.query(py, move |event_loop| Out(event_loop.engine().query_interest(account, &subjects)))
    }

    /// Returns all accounts in the order of their IDs, or the given ones at a cost that does not depend on the others.
    #[pyo3(signature = (numbers=None))]
    fn accounts(&self, py: Python<'_>, numbers: Option<Vec<u32>>) -> PyResult<Out<Vec<AccountView>>> {
        self.query(py, move |event_loop| match numbers {
            Some(numbers) => Out(event_loop.engine().selected_account_views(&numbers)),
            None => Out(event_loop.engine().account_views()),
        })
    }

    /// Returns the service requests from other accounts that await a response in `account`.
    fn pending_requests(&self, py: Python<'_>, account: u32, at_most: usize) -> PyResult<Out<Vec<PendingRequestView>>> {
        self.query(py, move |event_loop| Out(event_loop.engine().pending_requests(account, at_most)))
    }

    /// Explains how a message would be routed if a client published it now, or if it came from a route.
    fn explain_routing(
        &self,
        py: Python<'_>,
        account: u32,
        subject: String,
        from_route: bool,
    ) -> PyResult<Out<Vec<PublishOutcome>>> {
        self.query(py, move |event_loop| {
            Out(event_loop.engine().explain_publish(account, subject.as_bytes(), from_route))
        })
    }

    /// Stops the forwarding thread and closes all sockets.
    fn stop(&mut self, py: Python<'_>) {
        py.detach(|| self.forwarder.stop());
    }
}
