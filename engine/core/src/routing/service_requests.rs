//! Requests in flight through service imports.
//!
//! One publish passes through at most [`IMPORT_HOPS_MAX`] imports in total, nested at most [`IMPORT_DEPTH_MAX`] deep.

use crate::connections::Connections;
use crate::imports::{LatencySample, Outcome, PendingResponse, RemoteRequests, ResponseTable};
use crate::monitoring::{Event, PendingRequestView, Responder};

/// Maximum length of an import chain.
const IMPORT_DEPTH_MAX: u32 = 32;
/// Maximum number of imports traversed by all copies of one message.
const IMPORT_HOPS_MAX: u32 = 1024;

/// The imported requests that await a response, and the import budget of the current message.
#[derive(Debug)]
pub(crate) struct ServiceRequests {
    pub responses: ResponseTable,
    pub remote: RemoteRequests,
    /// Import nesting depth of the current message.
    depth: u32,
    hops_left: u32,
}

impl ServiceRequests {
    pub fn new(seed: u64) -> Self {
        Self {
            responses: ResponseTable::new(seed),
            remote: RemoteRequests::default(),
            depth: 0,
            hops_left: IMPORT_HOPS_MAX,
        }
    }

    /// Resets the hop budget unless the message is already inside an import.
    pub fn begin(&mut self) {
        if self.depth == 0 {
            self.hops_left = IMPORT_HOPS_MAX;
        }
    }

    /// Enters an import. Returns false if a limit has been reached.
    pub fn enter(&mut self) -> bool {
        if self.depth >= IMPORT_DEPTH_MAX || self.hops_left == 0 {
            return false;
        }
        self.depth += 1;
        self.hops_left -= 1;
        true
    }

    pub fn leave(&mut self) {
        self.depth -= 1;
    }

    /// Reports latency-tracked requests that have timed out.
    pub(crate) fn report_expired_requests(&mut self, conns: &mut Connections, now_ns: u64) {
        while let Some(PendingResponse { responder_account, sample, .. }) = self.responses.take_expired(now_ns) {
            if let Some(sample) = sample {
                report_latency(conns, responder_account, sample, Outcome::TimedOut, None, now_ns);
            }
        }
    }

    /// Reports the pending latency-tracked requests of a disconnected client.
    pub(crate) fn report_abandoned_requests(&mut self, conns: &mut Connections, cid: u64) {
        while let Some(PendingResponse { responder_account, sample, .. }) = self.responses.take_by_requester(cid) {
            if let Some(sample) = sample {
                let at_ns = sample.started_ns;
                report_latency(conns, responder_account, sample, Outcome::RequesterGone, None, at_ns);
            }
        }
    }

    /// Returns up to `limit` imported requests that await a response in `account`.
    pub(crate) fn pending_requests(&self, account: u32, limit: usize) -> Vec<PendingRequestView> {
        let found = self.responses.pending_in(account).take(limit);
        found
            .map(|(subject, response)| PendingRequestView {
                subject: subject.into(),
                requester_account: response.account,
                reply: response.reply.clone(),
                shared: response.import.as_ref().is_some_and(|import| import.share),
                latency: response
                    .sample
                    .as_ref()
                    .and(response.import.as_ref())
                    .and_then(|import| import.latency.clone()),
            })
            .collect()
    }
}

pub(crate) fn report_latency(
    conns: &mut Connections,
    account: u32,
    sample: Box<LatencySample>,
    outcome: Outcome,
    responder: Option<Box<Responder>>,
    now_ns: u64,
) {
    let elapsed_ns = now_ns.saturating_sub(sample.started_ns);
    conns.emit(Event::LatencySampled { account, outcome, sample, elapsed_ns, responder });
}
