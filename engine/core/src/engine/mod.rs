//! The engine: the connections, accounts and subscriptions of one forwarding thread.
//!
//! ```text
//! open ── feed ── feed ── … ── close              connection lifecycle, driven by the caller
//!           │
//!           └─ take_dirty() / out() / flushed()   pending output
//!           └─ events()                           events for the control plane
//! ```
//!
//! [`Engine`] sequences the operations that span several parts. Each part owns its state and receives the other parts
//! that it needs as arguments.
//!
//! [`Engine::check_invariants`] states the rules that hold between operations.

mod accounts;
mod api_requests;
mod claims;
mod client_input;
mod connections;
mod gateways;
mod holds;
mod interest_checks;
mod interest_jobs;
mod invariants;
mod jetstream_link;
mod lame_duck;
mod leafnodes;
mod local_interest;
mod low_memory;
mod matching;
mod monitoring;
mod mqtt;
mod new_streams;
mod outcomes;
mod output;
mod publish;
mod rate_limits;
mod remote_interest;
mod restricted_reads;
mod returns;
mod rights;
mod role_restarts;
mod runs;
mod server_input;
mod service_imports;
mod sites;
mod stamps;
mod streams;
mod subscribe;
mod targets;
mod timers;
mod tracing;
mod unknown_accounts;

use crate::accounts::Accounts;
pub use crate::accounts::TraceDestination;
use crate::cluster::{Gateways, Leafnodes, Routes};
use crate::collections::hash::Rng;
use crate::connections::{Connections, RequesterCache, Subscriptions};
use crate::monitoring::EventQueue;
use crate::rights::StreamSubjects;
use crate::role_link::{JetStreamLink, RouterLink};
use crate::routing::holds::Holds;
use crate::routing::{BatchPublisher, MessageTrace, RestrictedReads, ServiceRequests};
pub use crate::settings::Settings;

pub use api_requests::LocalServer;
pub use client_input::FeedResult;
pub use monitoring::ObjectCounts;
pub use rate_limits::RateReports;
pub use stamps::StampedAccount;

/// The sans-IO state machine that parses input, routes messages and queues output.
#[derive(Debug)]
pub struct Engine {
    conns: Connections,
    accounts: Accounts,
    unknown_accounts: unknown_accounts::UnknownAccounts,
    subs: Subscriptions,
    routes: Routes,
    gateways: Gateways,
    leafnodes: Leafnodes,
    interest_jobs: interest_jobs::InterestJobs,
    services: ServiceRequests,
    /// Role link state, used in a router.
    jetstream: JetStreamLink,
    /// Role link state, used in a jetstream_node.
    router: RouterLink,
    claims: claims::ClaimState,
    stream_subjects: StreamSubjects,
    evictions: lame_duck::Evictions,
    client_limit: Option<connections::ClientLimit>,
    allowances: Option<low_memory::Allowances>,
    awaited_streams: new_streams::AwaitedStreams,
    interest_checks: interest_checks::InterestChecks,
    streams_state: role_restarts::StreamsState,
    /// Connections whose paused input may continue.
    resumed: Vec<u64>,
    holds: Holds,
    share: returns::RoutedShare,
    rates: rate_limits::RateLimits,
    mqtt: mqtt::Mqtt,
    batch: BatchPublisher,
    /// Reused for the messages of a run.
    run_messages: Vec<runs::RunMessage>,
    rng: Rng,
    /// Trace of the current message, if it requested one.
    tracing: Option<Box<MessageTrace>>,
    last_trace_id: u64,
    /// A second of the clock, and the passive traces that were due in it.
    exports: (u64, u32),
    /// The requester, while a message is delivered through a service import.
    imported_by: Option<service_imports::Requester>,
    server: LocalServer,
    requesters: RequesterCache,
    reads: RestrictedReads,
    stamps: stamps::Stamps,
    publishers: crate::monitoring::PublisherWatches,
    /// Reused to normalize the tail of a publish.
    scratch: Vec<u8>,
    /// Reused for a publish that the engine builds itself.
    frame: Vec<u8>,
    /// Reused for the control line of a consumer delivery.
    line: Vec<u8>,
}

impl Engine {
    /// Creates an engine with no accounts or connections. Outside simulations, `seed` must be unpredictable.
    pub fn new(settings: Settings, seed: u64) -> Self {
        Self {
            conns: Connections::new(settings, seed),
            unknown_accounts: Default::default(),
            accounts: Accounts::new(seed),
            subs: Subscriptions::default(),
            routes: Routes::default(),
            gateways: Gateways::default(),
            leafnodes: Leafnodes::default(),
            interest_jobs: Default::default(),
            services: ServiceRequests::new(seed),
            jetstream: JetStreamLink::default(),
            router: RouterLink::default(),
            claims: Default::default(),
            client_limit: None,
            allowances: None,
            stream_subjects: StreamSubjects::default(),
            evictions: Default::default(),
            awaited_streams: Default::default(),
            interest_checks: Default::default(),
            streams_state: Default::default(),
            resumed: Vec::new(),
            holds: Holds::default(),
            share: Default::default(),
            rates: Default::default(),
            mqtt: mqtt::Mqtt::default(),
            batch: BatchPublisher::default(),
            run_messages: Vec::new(),
            rng: Rng::new(seed),
            tracing: None,
            last_trace_id: 0,
            exports: (0, 0),
            imported_by: None,
            server: LocalServer::default(),
            requesters: RequesterCache::default(),
            reads: RestrictedReads::default(),
            stamps: Default::default(),
            publishers: Default::default(),
            scratch: Vec::new(),
            frame: Vec::new(),
            line: Vec::new(),
        }
    }

    /// Replaces the settings.
    pub fn set_settings(&mut self, settings: Settings) {
        self.conns.set_settings(settings)
    }

    /// Returns the queue of events for the control plane.
    pub fn events(&mut self) -> &mut EventQueue {
        self.conns.events()
    }

    /// Runs work deferred during delivery: auto-unsubscribes, slow consumer closes, revocations, refusals,
    /// evictions and interest watches.
    fn run_deferred(&mut self) {
        while let Some(sub) = self.subs.pop_exhausted() {
            self.remove_sub(sub);
        }
        while let Some((slot, reason)) = self.conns.pop_pending_close() {
            self.close_slow_consumer(slot, reason);
        }
        if !self.reads.deferred.is_empty() {
            self.run_deferred_reads();
        }
        if self.claims.has_refusals() {
            self.send_refusals();
        }
        if !self.evictions.is_empty() {
            self.close_answered();
        }
        self.check_watches();
    }
}
