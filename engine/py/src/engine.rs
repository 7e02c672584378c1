//! The forwarding thread as a Python object.

use std::os::fd::{FromRawFd, OwnedFd, RawFd};
use std::sync::Arc;

use natsfleet_core::connections::{
    Admission, LeafnodeInfo, NoAuthRule, OriginSupport, RemoteServer, RouteAccounts, TimeoutOverrides,
};
use natsfleet_core::engine::LocalServer;
use natsfleet_core::engine::{Engine as Core, Settings};
use natsfleet_core::protocol::errors::CloseReason;
use natsfleet_core::protocol::{ConnKind, ConnectOptions};
use natsfleet_core::transport::websocket::WsOptions;
use natsfleet_drive as drive;
use natsfleet_drive::{EventLoop, Forwarder, Layers, ListenerConfig, StoppedError};
use pyo3::exceptions::{PyRuntimeError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::PyDict;

use crate::imports::{self, Imports};
use crate::mappings::Mappings;
use crate::permissions::CompiledPermissions;
use crate::s2::S2Session;
use crate::tls::{handed_over, TlsSession};
use crate::websocket::WebsocketSession;
use crate::{events, explain, views};

/// Owns the sockets and subscriptions of admitted connections.
#[pyclass]
pub struct Engine {
    forwarder: Forwarder,
}

fn stopped_error(_: StoppedError) -> PyErr {
    PyRuntimeError::new_err("the forwarding thread has stopped")
}

pub(crate) fn parse_close_reason(code: u8) -> PyResult<CloseReason> {
    CloseReason::from_code(code).ok_or_else(|| PyValueError::new_err(format!("unknown close reason {code}")))
}

/// Limits for all connections, extracted from a Python mapping.
#[derive(FromPyObject)]
#[pyo3(from_item_all)]
pub(crate) struct Limits {
    control_line_max: usize,
    pending_max: usize,
    pending_total_max: usize,
    write_deadline_ns: u64,
    write_deadline: String,
    write_retry: bool,
    ping_max: u32,
    sub_tokens_max: u32,
    trace: bool,
    trace_headers: bool,
    trace_body_max: usize,
    no_stall: bool,
    match_cache: bool,
    debug_events: bool,
    conns_max: u64,
    routes: bool,
    gateways: bool,
    resolves_accounts: bool,
    siblings: bool,
}

impl From<Limits> for Settings {
    fn from(limits: Limits) -> Self {
        Self {
            control_line_max: limits.control_line_max,
            pending_max: limits.pending_max,
            pending_total_max: limits.pending_total_max,
            write_deadline_ns: limits.write_deadline_ns,
            write_deadline: limits.write_deadline.into(),
            write_retry: limits.write_retry,
            ping_max: limits.ping_max,
            sub_tokens_max: limits.sub_tokens_max,
            trace: limits.trace,
            trace_headers: limits.trace_headers,
            trace_body_max: limits.trace_body_max,
            no_stall: limits.no_stall,
            match_cache: limits.match_cache,
            debug_events: limits.debug_events,
            conns_max: limits.conns_max,
            routes: limits.routes,
            gateways: limits.gateways,
            resolves_accounts: limits.resolves_accounts,
            siblings: limits.siblings,
        }
    }
}

/// A connection kind, extracted from its name.
struct KindName(ConnKind);

impl<'py> FromPyObject<'_, 'py> for KindName {
    type Error = PyErr;

    fn extract(name: pyo3::Borrowed<'_, 'py, PyAny>) -> PyResult<Self> {
        let name = name.extract::<&str>()?;
        let kind = ConnKind::from_name(name);
        kind.map(Self).ok_or_else(|| PyValueError::new_err(format!("unknown connection kind {name:?}")))
    }
}

/// Per-connection settings, extracted from a Python mapping.
#[derive(FromPyObject)]
#[pyo3(from_item_all)]
pub(crate) struct HandoverArgs {
    cid: u64,
    account: u32,
    permissions: Option<Py<CompiledPermissions>>,
    verbose: bool,
    pedantic: bool,
    echo: bool,
    headers: bool,
    no_responders: bool,
    payload_max: u64,
    subs_max: u32,
    ping_interval_ns: u64,
    timeouts: TimeoutParts,
    first_pong_info: Vec<u8>,
    metadata: Vec<u8>,
    client_info: Option<ClientInfo>,
    system: bool,
    kind: KindName,
    pool_slot: Option<u32>,
    one_account: bool,
    auth_timeout_ns: Option<u64>,
    connect_optional: bool,
    no_auth_rule: Option<NoAuthRuleParts>,
    remote: Option<(String, bool, bool, Vec<u8>)>,
    leaf: (Vec<u8>, bool),
    origins: (bool, bool, bool),
    peer_hash: Vec<u8>,
    interest_only: bool,
    jetstream: bool,
    natsfleet: bool,
    mqtt: bool,
}

/// `(before_account, after_account, after_rtt)`
pub(crate) type ClientInfo = (Vec<u8>, Vec<u8>, Vec<u8>);

pub(crate) fn client_info(parts: Option<ClientInfo>) -> Option<Arc<[Vec<u8>; 3]>> {
    parts.map(|(before_account, after_account, after_rtt)| Arc::new([before_account, after_account, after_rtt]))
}

/// `(info_before, info_after, metadata, headers)`
#[derive(FromPyObject)]
struct NoAuthRuleParts(Vec<u8>, Vec<u8>, Vec<u8>, bool);

impl From<NoAuthRuleParts> for NoAuthRule {
    fn from(parts: NoAuthRuleParts) -> Self {
        let NoAuthRuleParts(before, after, metadata, headers) = parts;
        Self { info: [before, after], metadata, headers }
    }
}

/// `(ping_max, (write_deadline_ns, display_text), write_retry)`
#[derive(FromPyObject)]
struct TimeoutParts(Option<u32>, Option<(u64, String)>, Option<bool>);

impl From<TimeoutParts> for TimeoutOverrides {
    fn from(parts: TimeoutParts) -> Self {
        let TimeoutParts(ping_max, deadline, write_retry) = parts;
        Self { ping_max, write_deadline: deadline.map(|(ns, text)| (ns, text.into())), write_retry }
    }
}

impl From<HandoverArgs> for Admission {
    fn from(handover: HandoverArgs) -> Self {
        Self {
            cid: handover.cid,
            account: handover.account,
            permissions: handover.permissions.map(|p| Arc::clone(&p.get().0)),
            options: ConnectOptions {
                verbose: handover.verbose,
                pedantic: handover.pedantic,
                echo: handover.echo,
                headers: handover.headers,
                no_responders: handover.no_responders,
            },
            payload_max: handover.payload_max,
            subs_max: handover.subs_max,
            ping_interval_ns: handover.ping_interval_ns,
            timeouts: handover.timeouts.into(),
            first_pong_info: handover.first_pong_info.into(),
            metadata: handover.metadata.into(),
            client_info: client_info(handover.client_info),
            system: handover.system,
            kind: handover.kind.0,
            route_accounts: if handover.one_account {
                RouteAccounts::Pinned
            } else {
                handover.pool_slot.map_or(RouteAccounts::All, RouteAccounts::Pooled)
            },
            auth_timeout_ns: handover.auth_timeout_ns,
            connect_optional: handover.connect_optional,
            no_auth_rule: handover.no_auth_rule.map(|config| Arc::new(config.into())),
            remote: handover.remote.map(|(name, traces, identifies_requesters, metadata)| {
                Box::new(RemoteServer { name, traces, identifies_requesters, metadata: metadata.into() })
            }),
            leaf: LeafnodeInfo { cluster: handover.leaf.0.into(), isolated: handover.leaf.1 },
            origin_support: OriginSupport {
                clustered: handover.origins.0,
                on_unsubscribe: handover.origins.1,
                unclustered: handover.origins.2,
            },
            peer_hash: handover.peer_hash.into(),
            interest_only: handover.interest_only,
            jetstream: handover.jetstream,
            natsfleet: handover.natsfleet,
            mqtt: handover.mqtt,
        }
    }
}

/// `(compress, masked_input, frame_bytes_max, fragment_compressed, message_bytes_max)`
#[derive(FromPyObject)]
pub struct WebsocketArgs(bool, bool, Option<usize>, bool, usize);

impl From<WebsocketArgs> for WsOptions {
    fn from(w: WebsocketArgs) -> Self {
        let WebsocketArgs(compress, masked_input, frame_bytes_max, fragment_compressed, message_bytes_max) = w;
        Self { compress, masked_input, frame_bytes_max, fragment_compressed, message_bytes_max }
    }
}

impl Engine {
    /// Runs a query on the forwarding thread with the GIL released.
    fn query<T: Send + 'static>(
        &self,
        py: Python<'_>,
        read: impl FnOnce(&mut EventLoop) -> T + Send + 'static,
    ) -> PyResult<T> {
        py.detach(|| self.forwarder.call(read)).map_err(stopped_error)
    }

    pub(crate) fn forwarder(&self) -> &Forwarder {
        &self.forwarder
    }
}

/// `(account, subject, queue, tag)`
type StreamSubscription = (u32, Vec<u8>, Option<Vec<u8>>, u64);

#[pymethods]
impl Engine {
    #[new]
    fn new(limits: Limits, seed: u64, io_threads: usize) -> PyResult<Self> {
        Ok(Self { forwarder: Forwarder::start(limits.into(), seed, io_threads)? })
    }

    /// Returns a descriptor that is readable while events are pending.
    fn events_fd(&self) -> RawFd {
        self.forwarder.events_fd()
    }

    /// Takes up to `max` events as tuples.
    fn events<'py>(&self, py: Python<'py>, max: usize) -> PyResult<Vec<Bound<'py, PyAny>>> {
        self.forwarder.events(max).into_iter().map(|event| events::to_python(py, event)).collect()
    }

    /// Returns the number of events dropped because the queue was full.
    fn dropped_events(&self) -> u64 {
        self.forwarder.dropped_events()
    }

    /// Returns the number of queued events.
    fn pending_events(&self) -> usize {
        self.forwarder.pending_events()
    }

    /// Replaces the limits.
    fn configure(&self, limits: Limits) {
        let settings = limits.into();
        self.forwarder.submit(move |event_loop| event_loop.engine().set_settings(settings));
    }

    /// Sets an account's trace destination and sampling percentage.
    fn set_trace_destination(&self, account: u32, destination: Option<(Vec<u8>, u32)>) {
        self.forwarder.submit(move |event_loop| event_loop.engine().set_trace_destination(account, destination));
    }

    /// Replaces the set of accounts that restrict stream reads.
    fn set_restricted_accounts(&self, accounts: Vec<u32>) {
        self.forwarder.submit(move |event_loop| event_loop.engine().set_restricted_accounts(accounts));
    }

    /// Describes this node for the identity of JetStream API clients.
    fn set_local_server(&self, name: String, cluster: String, system_account: Option<u32>) {
        let server = LocalServer { name, cluster, system_account };
        self.forwarder.submit(move |event_loop| event_loop.engine().set_local_server(server));
    }

    /// Creates an account or replaces its mappings.
    #[pyo3(signature = (number, mappings=None))]
    fn install_account(&self, number: u32, mappings: Option<Py<Mappings>>) {
        let mappings = mappings.map(|m| Arc::clone(&m.get().0));
        self.forwarder.submit(move |event_loop| event_loop.engine().install_account(number, mappings));
    }

    /// Sets an account's name on server connections and its route pool slot.
    #[pyo3(signature = (number, name, system, slot))]
    fn register_account(&self, number: u32, name: Vec<u8>, system: bool, slot: Option<u32>) {
        self.forwarder.submit(move |event_loop| {
            event_loop.engine().register_account(number, &name, system, slot);
        });
    }

    /// Removes the interest that a remote server registered in an account over this connection.
    fn remove_remote_interest(&self, cid: u64, account: Vec<u8>) {
        self.forwarder.submit(move |event_loop| event_loop.engine().remove_remote_interest(cid, &account));
    }

    /// Sets the prefixes of gateway INFO commands and gateway reply subjects.
    fn set_gateway_identity(&self, info: Vec<u8>, reply_prefix: Vec<u8>) {
        self.forwarder.submit(move |event_loop| event_loop.engine().set_gateway_identity(&info, &reply_prefix));
    }

    /// Starts or completes a gateway's switch to interest-only mode for an account.
    fn switch_interest_mode(&self, cid: u64, account: Vec<u8>, complete: bool) {
        self.forwarder.submit(move |event_loop| event_loop.engine().switch_interest_mode(cid, &account, complete));
    }

    /// Sends a protocol line to another server.
    fn send_to_peer(&self, cid: u64, line: Vec<u8>) {
        self.forwarder.submit(move |event_loop| event_loop.engine().send_to_peer(cid, &line));
    }

    /// Resumes a server connection after its INFO was handled.
    fn resume_peer(&self, cid: u64) {
        self.forwarder.submit(move |event_loop| {
            event_loop.engine().resume_peer(cid);
            event_loop.resume_cid(cid);
        });
    }

    /// Atomically replaces the imports of the given accounts.
    fn install_imports(&self, changes: Vec<(u32, Py<Imports>)>) {
        let changes = imports::to_core(changes);
        self.forwarder.submit(move |event_loop| event_loop.engine().install_imports(changes));
    }

    /// Takes over a connected socket. `input` was already read from it, and `initial_output` is sent first.
    ///
    /// The sessions are moved out of `framing`, `tls` and `s2`, along with their buffered data.
    #[pyo3(signature = (fd, handover, initial_output, input, websocket=None, framing=None, tls=None, s2=None))]
    #[expect(clippy::too_many_arguments, reason = "mirrors the Python signature")]
    fn adopt(
        &self,
        fd: RawFd,
        handover: HandoverArgs,
        initial_output: Vec<u8>,
        input: Vec<u8>,
        websocket: Option<WebsocketArgs>,
        framing: Option<PyRefMut<'_, WebsocketSession>>,
        tls: Option<PyRefMut<'_, TlsSession>>,
        s2: Option<PyRefMut<'_, S2Session>>,
    ) -> PyResult<()> {
        // SAFETY: the caller transfers ownership of the descriptor.
        let fd = unsafe { OwnedFd::from_raw_fd(fd) };
        let session = tls.map(|mut tls| tls.take().ok_or_else(handed_over)).transpose()?;
        let s2 = s2.map(|mut s2| s2.take()).transpose()?;
        let admission = handover.into();
        let framing = framing.map(|mut framing| framing.take()).transpose()?;
        let framing = framing.or_else(|| websocket.map(|options| drive::WsSession::new(options.into(), None)));
        let layers = Layers::new(session, framing, s2);
        self.forwarder.submit(move |event_loop| event_loop.adopt(fd, layers, admission, &initial_output, input));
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

    /// Starts accepting from a listening socket. Each client gets an INFO built from the two halves of `info` around
    /// its ID, address and nonce. `initial_handover` applies until its CONNECT. Raises OSError if epoll rejects it.
    fn add_listener(
        &self,
        py: Python<'_>,
        fd: RawFd,
        number: u32,
        initial_handover: HandoverArgs,
        info: (Vec<u8>, Vec<u8>),
        nonce: bool,
    ) -> PyResult<()> {
        // SAFETY: the caller transfers ownership of the descriptor.
        let fd = unsafe { OwnedFd::from_raw_fd(fd) };
        let config =
            ListenerConfig { number, initial_admission: initial_handover.into(), info: [info.0, info.1], nonce };
        Ok(self.query(py, move |event_loop| event_loop.add_listener(fd, config))??)
    }

    /// Replaces a listener's configuration.
    fn update_listener(&self, number: u32, initial_handover: HandoverArgs, info: (Vec<u8>, Vec<u8>), nonce: bool) {
        let config =
            ListenerConfig { number, initial_admission: initial_handover.into(), info: [info.0, info.1], nonce };
        self.forwarder.submit(move |event_loop| event_loop.update_listener(&config));
    }

    /// Closes all listeners.
    fn close_listeners(&self) {
        self.forwarder.submit(|event_loop| event_loop.close_listeners());
    }

    /// Resumes a connection whose CONNECT was accepted.
    fn readmit(&self, handover: HandoverArgs) {
        let admission: Admission = handover.into();
        self.forwarder.submit(move |event_loop| {
            let (cid, now_ns) = (admission.cid, event_loop.now_ns());
            event_loop.engine().readmit(cid, admission, now_ns);
            event_loop.resume_cid(cid);
        });
    }

    /// Closes a connection, with an `-ERR` first if `text` is given.
    #[pyo3(signature = (cid, code, text=None))]
    fn close(&self, cid: u64, code: u8, text: Option<String>) -> PyResult<()> {
        let reason = parse_close_reason(code)?;
        self.forwarder.submit(move |event_loop| event_loop.engine().close(cid, reason, text.as_deref()));
        Ok(())
    }

    /// Sends an INFO line to the connections that accept asynchronous INFO.
    fn send_info(&self, cids: Vec<u64>, info: Vec<u8>) {
        self.forwarder
            .submit(move |event_loop| cids.into_iter().for_each(|cid| event_loop.engine().send_async_info(cid, &info)));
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

    /// Changes a connection's ping and write timeout settings.
    fn set_timeouts(&self, cid: u64, ping_interval_ns: u64, overrides: TimeoutParts) {
        self.forwarder.submit(move |event_loop| {
            let now_ns = event_loop.now_ns();
            event_loop.engine().set_timeouts(cid, ping_interval_ns, overrides.into(), now_ns);
        });
    }

    /// Replaces the import and export permissions of a server connection.
    #[pyo3(signature = (cid, permissions))]
    fn set_peer_permissions(&self, cid: u64, permissions: Option<Py<CompiledPermissions>>) {
        let permissions = permissions.map(|p| Arc::clone(&p.get().0));
        self.forwarder.submit(move |event_loop| event_loop.engine().set_route_permissions(cid, permissions));
    }

    /// Resends the local interest to a remote server.
    fn resend_interest(&self, cid: u64) {
        self.forwarder.submit(move |event_loop| event_loop.engine().resend_route_interest(cid));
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
        self.forwarder.submit(move |event_loop| event_loop.engine().set_metadata(cid, metadata.into()));
    }

    /// Replaces the client information shared with imported services.
    #[pyo3(signature = (cid, info))]
    fn set_client_info(&self, cid: u64, info: Option<ClientInfo>) {
        let info = client_info(info);
        self.forwarder.submit(move |event_loop| event_loop.engine().set_client_info(cid, info));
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
        self.forwarder.submit(move |event_loop| event_loop.engine().unsubscribe_internal(tag));
    }

    /// Subscribes the stream worker to subjects. Messages for tags wider than 32 bits become events instead.
    fn subscribe_streams(&self, subscriptions: Vec<StreamSubscription>) {
        self.forwarder.submit(move |event_loop| {
            for (account, subject, queue, tag) in subscriptions {
                event_loop.engine().subscribe_streams(account, &subject, queue.as_deref(), tag);
            }
        });
    }

    /// Removes `(account, subject, tag)` subscriptions. With `drain`, messages in flight are still accepted.
    fn unsubscribe_streams(&self, subscriptions: Vec<(u32, Vec<u8>, u64)>, drain: bool) {
        let end = if drain { Core::drain_stream_subscription } else { Core::unsubscribe_streams };
        self.forwarder.submit(move |event_loop| {
            subscriptions.iter().for_each(|(account, subject, tag)| end(event_loop.engine(), *account, subject, *tag));
        });
    }

    /// Reports changes of interest in a subject to a stream, until `unwatch_interest`.
    #[pyo3(signature = (account, subject, queue, watch))]
    fn watch_interest(&self, account: u32, subject: Vec<u8>, queue: Option<Vec<u8>>, watch: u64) {
        self.forwarder
            .submit(move |event_loop| event_loop.engine().watch_interest(account, &subject, queue.as_deref(), watch));
    }

    /// Keeps the API requests for a stream from the control plane, because another node answers them.
    fn park_api_requests(&self, account: u32, stream: Vec<u8>, for_ns: u64) {
        self.forwarder.submit(move |event_loop| {
            let until_ns = event_loop.now_ns() + for_ns;
            event_loop.engine().park_api_requests(account, &stream, until_ns);
        });
    }

    /// Stops parking API requests, and delivers the recent ones.
    fn release_api_requests(&self) {
        self.forwarder.submit(move |event_loop| {
            let now_ns = event_loop.now_ns();
            event_loop.engine().release_api_requests(now_ns);
        });
    }

    /// Cancels an interest watch.
    fn unwatch_interest(&self, watch: u64) {
        self.forwarder.submit(move |event_loop| event_loop.engine().unwatch_interest(watch));
    }

    /// Publishes messages `(account, subject, reply, header_bytes, body)`.
    fn publish(&self, messages: Vec<(u32, Vec<u8>, Vec<u8>, usize, Vec<u8>)>) {
        self.forwarder.submit(move |event_loop| {
            for (account, subject, reply, header_bytes, body) in messages {
                let now_ns = event_loop.now_ns();
                event_loop.engine().publish_internal(account, &subject, &reply, header_bytes, &body, now_ns);
            }
        });
    }

    /// While `hold` is set, commands are queued without waking the forwarding thread.
    fn hold_commands(&self, hold: bool) {
        self.forwarder.hold_commands(hold);
    }

    /// Returns engine-wide counters.
    fn totals<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyDict>> {
        let (totals, now_ns) = self.query(py, |event_loop| (event_loop.engine().totals(), event_loop.now_ns()))?;
        views::totals(py, &totals, now_ns)
    }

    /// Returns the IDs of all clients, or of those in `account`.
    fn client_ids(&self, py: Python<'_>, account: Option<u32>) -> PyResult<Vec<u64>> {
        self.query(py, move |event_loop| event_loop.engine().client_ids(account))
    }

    /// Returns views of the given clients.
    fn connections<'py>(&self, py: Python<'py>, cids: Vec<u64>) -> PyResult<Vec<Bound<'py, PyAny>>> {
        let items = self.query(py, move |event_loop| event_loop.engine().conn_views(&cids))?;
        items.iter().map(|view| views::conn(py, view)).collect()
    }

    /// Returns views of all route connections.
    fn routes<'py>(&self, py: Python<'py>) -> PyResult<Vec<Bound<'py, PyAny>>> {
        let items = self.query(py, |event_loop| event_loop.engine().route_views())?;
        items.iter().map(|view| views::conn(py, view)).collect()
    }

    /// Returns views of all gateway connections.
    fn gateways<'py>(&self, py: Python<'py>) -> PyResult<Vec<Bound<'py, PyAny>>> {
        let items = self.query(py, |event_loop| event_loop.engine().gateway_views())?;
        items.iter().map(|view| views::conn(py, view)).collect()
    }

    /// Returns a gateway's per-account interest: `(account, mode, no_interest, subs, queue_subs)`.
    fn gateway_accounts(&self, py: Python<'_>, cid: u64) -> PyResult<Vec<(u32, &'static str, usize, usize, usize)>> {
        let items = self.query(py, move |event_loop| event_loop.engine().gateway_account_views(cid))?;
        Ok(items.iter().map(|v| (v.account, v.mode.name(), v.no_interest, v.subs, v.queue_subs)).collect())
    }

    /// Returns each connection's compression mode, if any.
    fn compressions(&self, py: Python<'_>, cids: Vec<u64>) -> PyResult<Vec<Option<&'static str>>> {
        self.query(py, move |event_loop| cids.iter().map(|&cid| event_loop.compression(cid)).collect())
    }

    /// Returns views of all established leafnode connections.
    fn leafnodes<'py>(&self, py: Python<'py>) -> PyResult<Vec<Bound<'py, PyAny>>> {
        let items = self.query(py, |event_loop| event_loop.engine().leafnode_views())?;
        items.iter().map(|view| views::conn(py, view)).collect()
    }

    /// Returns each peer's certificate chain, leaf first.
    fn peer_certificates(&self, py: Python<'_>, cids: Vec<u64>) -> PyResult<Vec<Vec<Vec<u8>>>> {
        self.query(py, move |event_loop| cids.iter().map(|&cid| event_loop.peer_certificates(cid)).collect())
    }

    /// Returns true if the connection is gone or its peer has hung up.
    fn has_hung_up(&self, py: Python<'_>, cid: u64) -> PyResult<bool> {
        self.query(py, move |event_loop| event_loop.has_hung_up(cid))
    }

    /// Returns each connection's subscription subjects, separated by spaces.
    fn subjects(&self, py: Python<'_>, cids: Vec<u64>) -> PyResult<Vec<Vec<u8>>> {
        self.query(py, move |event_loop| event_loop.engine().subjects_of(&cids))
    }

    /// Returns views of the connections' subscriptions.
    fn subscriptions<'py>(&self, py: Python<'py>, cids: Vec<u64>) -> PyResult<Vec<Bound<'py, PyAny>>> {
        let items = self.query(py, move |event_loop| event_loop.engine().sub_views(&cids))?;
        items.iter().map(|view| views::sub(py, view)).collect()
    }

    /// Returns the total and one page of subscriptions, optionally filtered by account and by a matching subject.
    fn subscription_page<'py>(
        &self,
        py: Python<'py>,
        account: Option<u32>,
        test: Option<Vec<u8>>,
        offset: usize,
        limit: usize,
    ) -> PyResult<(usize, Vec<Bound<'py, PyAny>>)> {
        let page =
            move |event_loop: &mut EventLoop| event_loop.engine().sub_page(account, test.as_deref(), offset, limit);
        let (total, items) = self.query(py, page)?;
        Ok((total, items.iter().map(|view| views::sub(py, view)).collect::<PyResult<_>>()?))
    }

    /// Returns a version number of the account's interest as of the last events, or 0 if unknown.
    fn interest_stamp(&self, account: u32) -> u64 {
        self.forwarder.interest_stamp(account)
    }

    /// Returns the interest stamp and whether each subject has other subscribers in the account.
    fn has_interest(&self, py: Python<'_>, account: u32, subjects: Vec<Vec<u8>>) -> PyResult<(u64, Vec<bool>)> {
        self.query(py, move |event_loop| event_loop.engine().query_interest(account, &subjects))
    }

    /// Returns views of all accounts, ordered by ID.
    fn accounts<'py>(&self, py: Python<'py>) -> PyResult<Vec<Bound<'py, PyAny>>> {
        let items = self.query(py, |event_loop| event_loop.engine().account_views())?;
        items.iter().map(|view| views::account(py, view)).collect()
    }

    /// Returns views of the given accounts.
    fn selected_accounts<'py>(&self, py: Python<'py>, ids: Vec<u32>) -> PyResult<Vec<Bound<'py, PyAny>>> {
        let items = self.query(py, move |event_loop| event_loop.engine().selected_account_views(&ids))?;
        items.iter().map(|view| views::account(py, view)).collect()
    }

    /// Returns an account's pending service requests: `(subject, requester account, reply, shared, latency)`.
    fn pending_requests<'py>(&self, py: Python<'py>, account: u32, limit: usize) -> PyResult<Vec<Bound<'py, PyAny>>> {
        let items = self.query(py, move |event_loop| event_loop.engine().pending_requests(account, limit))?;
        items.iter().map(|request| views::pending_request(py, request)).collect()
    }

    /// Explains how a message would be routed if a client published it now, or if it came from a route.
    fn explain_routing(
        &self,
        py: Python<'_>,
        account: u32,
        subject: Vec<u8>,
        from_route: bool,
    ) -> PyResult<Vec<explain::Row>> {
        let items =
            self.query(py, move |event_loop| event_loop.engine().explain_publish(account, &subject, from_route))?;
        Ok(items.into_iter().map(explain::row).collect())
    }

    /// Stops the forwarding thread and closes all sockets.
    fn stop(&mut self, py: Python<'_>) {
        py.detach(|| self.forwarder.stop());
    }
}
