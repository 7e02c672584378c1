//! Refuses the messages that would have others publish where their sender may not.
//! See `docs/design/identity.md#subjects-that-a-client-names`.

use serde_json::json;

use crate::accounts::Account;
use crate::connections::Conn;
use crate::engine::Engine;
use crate::monitoring::Violation;
use crate::mqtt::session::Parts;
use crate::protocol::confined_header::with_confined;
use crate::protocol::error_codes::ErrorCode;
use crate::protocol::{ConnKind, GatewayReply, Message};
use crate::rights::{Refusal, Sender};
use crate::routing::Deferred;
use crate::subjects::reserved::is_consumer_feedback;

/// An error response shows this much of a subject.
const SHOWN_BYTES_MAX: usize = 256;

/// Whether the caller can publish a message with other headers. If not, one that would be confined is refused.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Headers {
    MayChange,
    Fixed,
}

/// What becomes of a message that has been checked.
#[derive(PartialEq, Eq)]
pub(super) enum Verdict {
    Allowed,
    /// It is published with this header block.
    Confined(Vec<u8>),
    /// It is dropped, and its sender has been told.
    Refused,
}

/// Returns false for a message that cannot name a subject beyond its sender's rights. `names_subjects` says that it has
/// a reply subject or headers.
#[inline]
pub(super) fn needs_rights_check(conn: &Conn, account: &Account, names_subjects: bool) -> bool {
    conn.admission.permissions.is_some() || (names_subjects && account.importers.is_some())
}

/// Splits the body of a message.
pub(super) fn to_parts<'a>(subject: &'a [u8], header_bytes: Option<usize>, body: &'a [u8]) -> Parts<'a> {
    let (headers, payload) = body.split_at(header_bytes.unwrap_or(0).min(body.len()));
    Parts { subject, headers, payload }
}

impl Engine {
    pub(super) fn sender(&self, slot: u32, account: u32) -> Option<Sender<'_>> {
        let Self { conns, accounts, subs, stream_subjects, .. } = self;
        Some(Sender { conns, accounts, subs, streams: stream_subjects, slot, conn: conns.get(slot)?, account })
    }

    /// Checks the subjects that a message from a client or a link names, and reports a refusal.
    #[inline(never)]
    pub(super) fn judge_rights(
        &mut self,
        slot: u32,
        account: u32,
        message: Parts<'_>,
        reply: &[u8],
        headers: Headers,
        now_ns: u64,
    ) -> Verdict {
        let Some(sender) = self.sender(slot, account) else { return Verdict::Refused };
        let Err(refusal) = sender.check_message(message, reply) else { return Verdict::Allowed };
        if headers == Headers::MayChange && matches!(refusal, Refusal::Unconfined { .. }) {
            let confined = with_confined(message.headers);
            // A leafnode would close its connection on a message that has outgrown the limit.
            if (confined.len() + message.payload.len()) as u64 <= sender.conn.admission.payload_max {
                return Verdict::Confined(confined);
            }
        }
        self.report_refusal(slot, message.subject, &refusal);
        self.answer_refusal(account, reply, &refusal, now_ns);
        Verdict::Refused
    }

    /// Like `judge_rights`, for a request of the account `requester` that a service import takes to `remote`.
    pub(super) fn judge_import(
        &mut self,
        message: &Message<'_>,
        requester: u32,
        exporter: u32,
        remote: &[u8],
    ) -> Verdict {
        let Some(sender) = self.sender(message.from, requester) else { return Verdict::Allowed };
        let request = to_parts(remote, message.header_bytes, message.body);
        let outcome = sender
            .check_pull(remote, message.reply)
            .and_then(|()| sender.check_import(exporter, request, !message.reply.is_empty()))
            .and_then(|()| sender.confine_pull(request, message.reply));
        match outcome {
            Ok(()) => Verdict::Allowed,
            Err(Refusal::Unconfined { .. }) => Verdict::Confined(with_confined(request.headers)),
            Err(refusal) => {
                self.report_refusal(message.from, message.subject, &refusal);
                self.answer_refusal(message.account, message.reply, &refusal, message.now_ns);
                Verdict::Refused
            }
        }
    }

    /// Checks a message from a route or a gateway against the permissions of the route, and against the importers that
    /// the first server may not have loaded.
    #[inline(never)]
    pub(super) fn check_routed_rights(&mut self, message: &Message<'_>) -> bool {
        let Some((conn, account)) = self.conns.get(message.from).zip(self.accounts.get(message.account)) else {
            return false;
        };
        let subject = GatewayReply::parse(message.subject).map_or(message.subject, |routed| routed.reply);
        let scope = account.subject_scope(subject);
        if scope.is_internal() {
            return true;
        }
        if !conn.may_send(scope, subject) {
            self.conns.report_violation(message.from, Violation::Publish, subject);
            return false;
        }
        // The server of the consumer, or that of its leafnode, has chosen or checked an ack subject.
        if conn.admission.permissions.is_none() && is_consumer_feedback(message.reply) {
            return true;
        }
        let parts = to_parts(subject, message.header_bytes, message.body);
        let verdict =
            self.judge_rights(message.from, message.account, parts, message.reply, Headers::Fixed, message.now_ns);
        verdict == Verdict::Allowed
    }

    #[cold]
    fn report_refusal(&mut self, slot: u32, own_subject: &[u8], refusal: &Refusal) {
        let (kind, subject) = match refusal {
            Refusal::Reply(subject) => (Violation::Reply, subject.as_slice()),
            Refusal::Header(subject) | Refusal::Unconfined { subject, .. } | Refusal::Request { subject, .. } => {
                (Violation::Publish, subject.as_slice())
            }
            Refusal::InvalidJson(_) => return,
        };
        // A subject from a body can be of any length, and its protocol line could end the client's connection.
        let subject = if subject.len() > self.conns.settings().control_line_max { own_subject } else { subject };
        match self.conns.get(slot).map(|conn| conn.kind) {
            Some(ConnKind::Client) => self.conns.reject_publish(slot, kind, subject),
            // No `-ERR`: one client's message must not close a link that others share.
            Some(link) if !link.is_in_node() => self.conns.report_violation(slot, kind, subject),
            _ => {}
        }
    }

    /// Sends the error response to a refused API request.
    #[cold]
    fn answer_refusal(&mut self, account: u32, reply: &[u8], refusal: &Refusal, now_ns: u64) {
        let (code, err_code, description) = match refusal {
            Refusal::Reply(_) | Refusal::Header(_) => return,
            Refusal::InvalidJson(error) => (400, ErrorCode::InvalidJson, format!("invalid JSON: {error}")),
            Refusal::Request { setting, subject } | Refusal::Unconfined { setting, subject } => {
                (403, ErrorCode::BadRequest, describe_denial(setting, subject))
            }
        };
        if reply.is_empty() || is_consumer_feedback(reply) {
            return;
        }
        let response = json!({"error": {"code": code, "err_code": err_code as u16, "description": description}});
        let payload = response.to_string().into_bytes();
        self.reads.deferred.push(Deferred::Publish { account, subject: reply.to_vec(), payload, now_ns });
    }
}

fn describe_denial(setting: &str, subject: &[u8]) -> String {
    let shown = String::from_utf8_lossy(subject.get(..SHOWN_BYTES_MAX).unwrap_or(subject));
    format!("permissions violation: {setting} needs permission to publish to {shown:?}")
}
