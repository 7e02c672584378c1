//! Message tracing (`Nats-Trace-Dest`).
//!
//! The engine records the subscriptions that received, or would have received, a traced message. The control plane
//! publishes the trace event.

use crate::accounts::Accounts;
use crate::connections::{Conn, Sub};
use crate::monitoring::{Event, TraceStep};
use crate::protocol::client::Publish;
use crate::protocol::trace_headers::{Encoding, TraceHeaders};
use crate::subjects::subject;

/// Maximum steps per trace. Further steps are only counted.
const STEPS_MAX: usize = 1024;

/// Trace options from a message's headers.
pub(crate) struct TraceRequest {
    destination: Box<[u8]>,
    trace_only: bool,
    encoding: Option<Encoding>,
}

impl TraceRequest {
    pub(crate) fn destination(&self) -> &[u8] {
        &self.destination
    }
}

/// The trace of the message being delivered.
#[derive(Debug)]
pub(crate) struct MessageTrace {
    /// Record the path without delivering the message.
    pub trace_only: bool,
    /// Subject after mapping.
    mapped: Box<[u8]>,
    origin_account: u32,
    current_account: u32,
    steps: Vec<TraceStep>,
    omitted: usize,
    /// Deliveries through stream imports: step index, exporting account and exported subject.
    imported_steps: Vec<(usize, u32, Box<[u8]>)>,
}

impl MessageTrace {
    pub(crate) fn new(request: &TraceRequest, origin_account: u32, subject: &[u8]) -> Self {
        Self {
            trace_only: request.trace_only,
            mapped: subject.into(),
            origin_account,
            current_account: origin_account,
            steps: Vec::new(),
            omitted: 0,
            imported_steps: Vec::new(),
        }
    }

    /// Records that delivery is starting in `account`.
    pub(crate) fn enter(&mut self, account: u32, subject: &[u8]) {
        self.current_account = account;
        if account == self.origin_account && self.steps.is_empty() {
            self.mapped = subject.into();
        }
    }

    /// Records delivery to a subscription. `subject` is the subject in the current account; `delivered` is the one that
    /// the subscriber sees after any stream import.
    pub(crate) fn record_egress(&mut self, cid: u64, sub: &Sub, subject: &[u8], delivered: &[u8]) {
        if sub.account != self.current_account {
            self.push(TraceStep::StreamExport { account: sub.account, to: delivered.into() });
            self.imported_steps.push((self.steps.len(), self.current_account, subject.into()));
        }
        let account =
            Some(sub.account).filter(|&account| account != self.origin_account || sub.account != self.current_account);
        let queue = sub.queue.clone().unwrap_or_default();
        self.push(TraceStep::Egress { cid, account, subject: sub.subject.clone(), queue });
    }

    pub(crate) fn record_service_import(&mut self, account: u32, from: &[u8], to: &[u8]) {
        self.push(TraceStep::ServiceImport { account, from: from.into(), to: to.into() });
    }

    fn push(&mut self, step: TraceStep) {
        if self.steps.len() < STEPS_MAX {
            self.steps.push(step);
        } else {
            self.omitted += 1;
        }
    }

    /// Completes the trace of a message that `conn` published.
    pub(crate) fn into_event(
        mut self,
        accounts: &Accounts,
        conn: &Conn,
        request: TraceRequest,
        p: &Publish<'_>,
    ) -> Event {
        self.filter_imported_steps(accounts);
        Event::MessageTrace {
            cid: conn.admission.cid,
            account: conn.admission.account,
            destination: request.destination,
            subject: p.subject.into(),
            mapped: self.mapped,
            header: p.body.get(..p.header_bytes.unwrap_or(0)).unwrap_or(&[]).into(),
            bytes: p.body.len(),
            gzip: request.encoding == Some(Encoding::Gzip),
            steps: self.steps,
            omitted: self.omitted,
        }
    }

    /// Removes deliveries through stream imports that do not allow tracing, and maps the other subscriptions into the
    /// exporter's namespace.
    fn filter_imported_steps(&mut self, accounts: &Accounts) {
        for (at, exporter, subject) in std::mem::take(&mut self.imported_steps).into_iter().rev() {
            let Some(TraceStep::Egress { account: Some(importer), subject: local, .. }) = self.steps.get_mut(at) else {
                continue;
            };
            let imported = accounts.get(*importer).and_then(|account| account.imported.as_ref());
            let allowed = imported.and_then(|imported| imported.imports.traced_subscription(exporter, &subject, local));
            match allowed {
                Some(remote) => *local = remote.into(),
                None => {
                    self.steps.remove(at);
                }
            }
        }
    }
}

/// Parses the trace headers. Returns `None` if the destination is invalid, tracing is disabled or the server-only
/// origin header is present.
pub(crate) fn parse_trace_request(block: &[u8]) -> Option<TraceRequest> {
    let headers = TraceHeaders::scan(block)?;
    let destination = block.get(headers.destination?)?;
    let valid = subject::is_valid_literal(destination) && headers.origin_account.is_none() && !headers.disabled;
    valid.then(|| TraceRequest {
        destination: destination.into(),
        trace_only: headers.only,
        encoding: headers.accept_encoding,
    })
}
