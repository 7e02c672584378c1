//! Restricts stream reads to the reader's subscribe permissions, in the accounts that opt in.
//! See `docs/design/identity.md#stream-reads`.
//!
//! A read request gets its sender's permissions as a header, which the jetstream_node enforces. A consumer delivery is
//! checked by the router of each receiver.

use std::sync::LazyLock;

use crate::connections::Conn;
use crate::engine::Engine;
use crate::monitoring::Violation;
use crate::protocol::error_codes::ErrorCode;
use crate::protocol::{errors, ConnKind, Message};
use crate::routing::{ConsumerDelivery, Deferred, ReadCheck};
use crate::subjects::permissions::ReadScope;
use crate::subjects::reserved::{is_api, is_delivery, WITHHELD};
use crate::subjects::subject;

const REVOKED_REASON: &[u8] = b" (it receives stream messages on a subject that the user may not subscribe to)";
static SCHEDULE_SOURCE_ERROR: LazyLock<String> = LazyLock::new(|| {
    let (code, text) =
        (ErrorCode::BadRequest as u16, "Nats-Schedule-Source is not allowed in an account that restricts stream reads");
    format!(r#"{{"error":{{"code":403,"err_code":{code},"description":"{text}"}},"stream":"","seq":0}}"#)
});

impl Engine {
    /// Replaces the set of accounts that restrict stream reads. They must be installed.
    pub fn set_restricted_accounts(&mut self, accounts: Vec<u32>) {
        let before = std::mem::replace(&mut self.reads.accounts, accounts);
        for (ids, restricts_reads) in [(&before, false), (&self.reads.accounts, true)] {
            for &id in ids {
                if let Some(account) = self.accounts.get_mut(id) {
                    account.restricts_reads = restricts_reads;
                }
            }
        }
    }

    pub(super) fn restricts_reads(&self, account: u32) -> bool {
        self.accounts.get(account).is_some_and(|account| account.restricts_reads)
    }

    /// Like `dispatch`, in a restricted account or for a request that may have a forged header.
    #[cold]
    pub(super) fn dispatch_restricted(
        &mut self,
        local: &Message<'_>,
        message: &Message<'_>,
        matched: u32,
        requester: Option<&[u8]>,
    ) -> (u64, bool) {
        let origin = Some(message.account).filter(|&account| self.restricts_reads(account)).or(self.reads.origin);
        let delivery = ConsumerDelivery::from_message(local).filter(|_| origin.is_some());
        let (block, is_read) = (message.parts().0, is_read_request(message));
        let claimed = ReadScope::find(block).filter(|_| is_read);
        let conn = self.conns.get(message.from).filter(|_| is_read);
        self.reads.check = Some(Box::new(ReadCheck {
            is_restricted: origin.is_some(),
            reader: conn.and_then(|conn| self.identify_reader(conn, message, claimed)),
            stored_subject: delivery.as_ref().map(|delivery| delivery.subject.to_vec()),
            ..ReadCheck::default()
        }));
        let (receivers, has_services) = match claimed.map(|_| ReadScope::remove_from(block)) {
            Some(headers) => local.with_headers(&headers, |local| {
                message.with_headers(&headers, |message| self.dispatch(local, message, matched, requester))
            }),
            None => self.dispatch(local, message, matched, requester),
        };
        let Some(check) = self.reads.check.take() else { return (receivers, has_services) };
        let (account, now_ns) = (message.account, message.now_ns);
        if check.has_schedule_source && !message.reply.is_empty() {
            let (subject, payload) = (message.reply.to_vec(), SCHEDULE_SOURCE_ERROR.as_bytes().to_vec());
            self.reads.deferred.push(Deferred::Publish { account, subject, payload, now_ns });
        }
        if let Some((delivery, origin)) = delivery.zip(origin) {
            self.revoke_receivers(&check, message);
            // The router of the stream's leader reports a delivery without receivers anyway.
            let is_lost = receivers == 0 && message.from_kind != ConnKind::JetStream;
            if is_lost && self.reads.was_revoked(account, message.subject, now_ns) {
                self.share.settle();
                let (subject, payload) = (delivery.reply.to_vec(), WITHHELD.to_vec());
                self.reads.deferred.push(Deferred::Publish { account: origin, subject, payload, now_ns });
            }
        }
        (receivers, has_services)
    }

    /// Returns the scope of a request's sender, or `None` if it needs none. `claimed` is the header that it arrived with.
    fn identify_reader(&self, conn: &Conn, message: &Message<'_>, claimed: Option<ReadScope<'_>>) -> Option<Vec<u8>> {
        // Only a message that arrived under this subject keeps its queue list, and only then has the peer checked it.
        let relayed = claimed.filter(|_| conn.identifies_requesters() && message.queue_filter.is_some());
        if relayed.is_some() || !self.restricts_reads(message.account) {
            return relayed.map(|scope| scope.0.to_vec());
        }
        let is_from_restricted = self.imported_by.is_none_or(|requester| self.restricts_reads(requester.account));
        Some(match conn.kind {
            ConnKind::Client | ConnKind::Link | ConnKind::Internal => conn.read_scope().intersect(ReadScope::ALL),
            // A leafnode can only narrow the permissions of its connection.
            ConnKind::LeafSpoke | ConnKind::LeafHub => claimed.unwrap_or(ReadScope::ALL).intersect(conn.read_scope()),
            // A mirror or source. Only a restricted account has checked the user who configured it.
            ConnKind::JetStream if is_from_restricted => ReadScope::ALL.0.to_vec(),
            _ => ReadScope::UNKNOWN.0.to_vec(),
        })
    }

    /// Ends the subscriptions that would keep drawing messages from the consumer without receiving them. One that ends
    /// in `>` only observes, and stays.
    fn revoke_receivers(&mut self, check: &ReadCheck, message: &Message<'_>) {
        let is_observer = |id| self.subs.get(id).is_none_or(|sub| subject::tokens(&sub.subject).last() == Some(b">"));
        let mut revoked: Vec<u32> = check.denied_subs.iter().copied().filter(|&id| !is_observer(id)).collect();
        if let Some(account) = self.accounts.get(message.account).filter(|_| !check.denied_leafnodes.is_empty()) {
            let binds = |id: &&u32| {
                let sub = self.subs.get(**id);
                sub.is_some_and(|sub| check.denied_leafnodes.contains(&sub.conn) && *sub.subject == *message.subject)
            };
            account.sublist.for_each_match(message.subject, |found| revoked.extend(found.iter().filter(binds)));
        }
        if !revoked.is_empty() {
            self.reads.record_revoked(message.account, message.subject, message.now_ns);
            self.reads.deferred.extend(revoked.into_iter().map(|sub| Deferred::Revoke { sub }));
        }
    }

    #[cold]
    pub(super) fn run_deferred_reads(&mut self) {
        for work in std::mem::take(&mut self.reads.deferred) {
            match work {
                Deferred::Revoke { sub } => self.revoke_sub(sub),
                Deferred::Publish { account, subject, payload, now_ns } => {
                    self.publish_internal(account, &subject, b"", 0, &payload, now_ns);
                }
            }
        }
    }

    fn revoke_sub(&mut self, id: u32) {
        let Some(sub) = self.subs.get(id) else { return };
        let (slot, subject, queue, sid) = (sub.conn, sub.subject.clone(), sub.queue.clone(), sub.sid.clone());
        if sub.weight > 0 {
            // A leafnode closes the connection on `-ERR`.
            self.conns.report_violation(slot, Violation::Subscribe, &subject);
        } else {
            let mut text = Vec::new();
            errors::push_permissions_violation_for_subscription(&mut text, &subject);
            text.extend_from_slice(REVOKED_REASON);
            self.conns.reject_subscription(slot, (&subject, queue.as_deref(), &sid), &text);
        }
        self.remove_sub(id);
    }
}

/// Whether the message is an API request, an ack that pulls, or a returned delivery.
fn is_read_request(message: &Message<'_>) -> bool {
    let payload = message.parts().1;
    is_api(message.subject) || (is_delivery(message.subject) && (payload.starts_with(b"+NXT") || payload == WITHHELD))
}
