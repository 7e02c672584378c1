//! Inbound traffic on leafnode connections.
//!
//! A leafnode connection is bound to one account. Its interest is stored in the account's sublist, and its messages go
//! through mappings and imports like a client's. Only the queue groups listed in a message receive it.
//!
//! Publish permissions govern inbound messages and subscribe permissions govern outbound ones. A leafnode that violates
//! them is closed; a denied message from a hub is only dropped. [Enrolled sites](super::sites) have stricter rules.

use crate::cluster::LOOP_PREFIX;
use crate::engine::rights::{needs_rights_check, to_parts, Headers, Verdict};
use crate::engine::stamps::has_unverified_stamp;
use crate::engine::Engine;
use crate::imports::restate_requester;
use crate::monitoring::Violation;
use crate::protocol::claim::may_have_marks;
use crate::protocol::errors::CloseReason;
use crate::protocol::server::RoutedMessage;
use crate::protocol::{errors, ConnKind, GatewayReply, Message};
use crate::subjects::mapping::Mapped;
use crate::subjects::reserved::{is_api, is_consumer_feedback, may_be_stream_output, mqtt_original};
use crate::subjects::subject;

/// Prefixes exempt from subscribe permissions.
const EXEMPT_SUB_PREFIXES: [&[u8]; 3] = [LOOP_PREFIX, b"_GR_.", b"$GR."];
/// The responses to imported requests are exempt from publish permissions. Their subjects cannot be guessed.
const EXEMPT_PUB_PREFIX: &[u8] = b"_R_.";

impl Engine {
    /// Checks a leafnode subscription for loops and permissions. On failure, closes the connection and returns false.
    pub(super) fn check_leafnode_sub(&mut self, slot: u32, account_id: u32, subject: &[u8]) -> bool {
        let Some(conn) = self.conns.get(slot) else { return false };
        let Some(account) = self.accounts.get(account_id) else { return false };
        if self.leafnodes.is_loop_subject(account_id, subject) {
            let text = [b"Loop detected for leafnode account=\"", &*account.name, b"\". "].concat();
            let text = String::from_utf8_lossy(&text).into_owned() + "Delaying attempt to reconnect for 30s";
            self.close_now(slot, CloseReason::ProtocolViolation, Some(&text), &text);
            return false;
        }
        let checked = conn.kind == ConnKind::LeafSpoke
            && !subject::has_wildcard(subject)
            && !EXEMPT_SUB_PREFIXES.iter().any(|prefix| subject.starts_with(prefix));
        let permitted =
            conn.admission.permissions.as_ref().is_none_or(|permissions| permissions.can_subscribe(subject, None));
        if checked && !permitted {
            let mut text = Vec::new();
            errors::push_permissions_violation_for_subscription(&mut text, subject);
            self.close_for_violation(slot, Violation::Subscribe, subject, &text);
            return false;
        }
        true
    }

    pub(super) fn close_for_violation(&mut self, slot: u32, kind: Violation, subject: &[u8], text: &[u8]) {
        self.conns.report_violation(slot, kind, subject);
        let text = String::from_utf8_lossy(text).into_owned();
        self.close_now(slot, CloseReason::ProtocolViolation, Some(&text), "");
    }

    /// Checks publish permissions. A violation closes the connection unless the peer is a hub.
    fn check_leafnode_publish(&mut self, slot: u32, subject: &[u8], now_ns: u64) -> bool {
        let Some(conn) = self.conns.get_mut(slot) else { return false };
        let plain = GatewayReply::parse(subject).map_or(subject, |routed| routed.reply);
        let permitted =
            conn.admission.permissions.as_ref().is_none_or(|permissions| permissions.leafnode_can_publish(plain))
                || plain.starts_with(EXEMPT_PUB_PREFIX)
                || conn.reply_grants.as_mut().is_some_and(|replies| replies.consume(subject, now_ns as i64));
        // nats-server forwards the stored copies of MQTT messages whatever their original subject is.
        if permitted || conn.kind != ConnKind::LeafSpoke || mqtt_original(subject).is_some() {
            return permitted;
        }
        if is_consumer_feedback(plain) {
            // An ack can arrive after its grant has expired.
            self.conns.report_violation(slot, Violation::Publish, subject);
        } else {
            let mut text = Vec::new();
            errors::push_permissions_violation_for_publish(&mut text, subject);
            self.close_for_violation(slot, Violation::Publish, subject, &text);
        }
        false
    }

    /// Checks the subjects that a message names.
    fn judge_leafnode_rights(&mut self, slot: u32, p: &RoutedMessage<'_>, now_ns: u64) -> Verdict {
        let Some(conn) = self.conns.get(slot) else { return Verdict::Refused };
        let account_id = conn.admission.account;
        let Some(account) = self.accounts.get(account_id) else { return Verdict::Refused };
        // Not even a leafnode without restrictions may name an API subject, because it may not check its own clients.
        if !needs_rights_check(conn, account, !p.reply.is_empty() || p.header_bytes.is_some()) && !is_api(p.reply) {
            return Verdict::Allowed;
        }
        let message = to_parts(p.subject, p.header_bytes, p.body);
        self.judge_rights(slot, account_id, message, p.reply, Headers::MayChange, now_ns)
    }

    /// Publishes a message received from a leafnode or hub.
    pub(super) fn publish_from_leafnode(&mut self, slot: u32, p: &RoutedMessage<'_>, buffer: &[u8], now_ns: u64) {
        self.count_from_leafnode(slot, p.body.len() as u64);
        match self.restate_requester(slot, p) {
            Some(headers) => p.with_headers(&headers, |p| self.check_and_deliver(slot, p, buffer, now_ns)),
            None => self.check_and_deliver(slot, p, buffer, now_ns),
        }
    }

    /// Returns other headers for a message that names a requester whom this server cannot verify.
    #[inline]
    fn restate_requester(&self, slot: u32, p: &RoutedMessage<'_>) -> Option<Vec<u8>> {
        let (block, payload) = p.body.split_at_checked(p.header_bytes?)?;
        let conn = self.conns.get(slot).filter(|conn| !conn.vouches_for_requesters())?;
        let account = self.accounts.get(conn.admission.account)?;
        // Another leafnode would close its connection on a message that has outgrown the limit.
        let payload_max = usize::try_from(conn.admission.payload_max).unwrap_or(usize::MAX);
        restate_requester(block, p.reply, &account.name, payload_max.saturating_sub(payload.len()))
    }

    #[inline]
    fn check_and_deliver(&mut self, slot: u32, p: &RoutedMessage<'_>, buffer: &[u8], now_ns: u64) {
        let is_permitted = self.check_leafnode_publish(slot, p.subject, now_ns);
        let verdict = if is_permitted { self.judge_leafnode_rights(slot, p, now_ns) } else { Verdict::Refused };
        match verdict {
            Verdict::Allowed => self.deliver_from_leafnode(slot, p, false, buffer, now_ns),
            Verdict::Confined(headers) => {
                p.with_headers(&headers, |p| self.deliver_from_leafnode(slot, p, false, buffer, now_ns))
            }
            Verdict::Refused => {
                if let Some(tracing) = &mut self.tracing {
                    tracing.record_denial(p.subject);
                }
            }
        }
    }

    #[inline]
    pub(super) fn count_from_leafnode(&mut self, slot: u32, bytes: u64) {
        let Some(conn) = self.conns.get_mut(slot) else { return };
        conn.traffic.in_msgs += 1;
        conn.traffic.in_bytes += bytes;
        let (account_id, from_kind) = (conn.admission.account, conn.kind);
        self.conns.count_received_from_server(1, bytes);
        let Some(account) = self.accounts.get_mut(account_id) else { return };
        account.traffic.in_msgs += 1;
        account.traffic.in_bytes += bytes;
        account.server_traffic.count_received(from_kind, bytes);
    }

    /// Stamps, maps and delivers a permitted message. `is_site_response` says that an enrolled site has sent it under another
    /// subject, because it responds to a request.
    #[inline]
    pub(super) fn deliver_from_leafnode(
        &mut self,
        slot: u32,
        p: &RoutedMessage<'_>,
        is_site_response: bool,
        buffer: &[u8],
        now_ns: u64,
    ) {
        if self.stamp_of(slot).is_none() && self.conns.get(slot).is_none_or(|conn| !has_unverified_stamp(conn, p)) {
            return self.map_and_deliver(slot, p, is_site_response, buffer, now_ns);
        }
        self.with_restamped(slot, p, |engine, p| engine.map_and_deliver(slot, p, is_site_response, buffer, now_ns))
    }

    #[inline]
    fn map_and_deliver(
        &mut self,
        slot: u32,
        p: &RoutedMessage<'_>,
        is_site_response: bool,
        buffer: &[u8],
        now_ns: u64,
    ) {
        if may_have_marks(Some(p.queues)) && self.pass_from_leafnode(slot, p, buffer, now_ns) {
            return;
        }
        let Some(conn) = self.conns.get(slot) else { return };
        let (account_id, from_cid, from_kind, cluster) =
            (conn.admission.account, conn.admission.cid, conn.kind, conn.site());
        let Some(account) = self.accounts.get(account_id) else { return };
        let mappings = account.mappings.clone().filter(|mappings| mappings.matches(p.subject));
        let mut mapped = Vec::new();
        let (roll, rng) = (self.rng.below(100), &mut self.rng);
        let subject = match mappings.map(|m| m.apply(p.subject, roll, &mut |bound| rng.below(bound), &mut mapped)) {
            Some(Mapped::Dropped) => return,
            Some(Mapped::Rewritten) => {
                if let Some(tracing) = &mut self.tracing {
                    tracing.record_mapping(&mapped);
                }
                &mapped
            }
            Some(Mapped::Unchanged) | None => p.subject,
        };
        if !subject::has_no_empty_token(subject) {
            return;
        }
        let mut scratch = Vec::new();
        let message = Message {
            from_cid,
            cluster,
            // The sender's queue group list does not apply to a mapped subject.
            queue_filter: if mapped.is_empty() && !is_site_response { Some(p.queues) } else { None },
            // The sender keeps stream output off API subjects, but local mappings and imports could still rewrite it to
            // one. A site's response is never an API request, whatever reply subject the requester has chosen.
            is_stream_output: is_site_response || (may_be_stream_output(p.reply) && !is_api(p.subject)),
            subject,
            now_ns,
            ..Message::from_routed(slot, from_kind, account_id, p, buffer, &mut scratch)
        };
        let matched = self.match_subject(account_id, subject);
        if self.is_stored_by_leafnode(slot, p.queues) {
            return self.without_acking_streams(false, |engine| {
                engine.deliver_with_imports(&message, matched);
            });
        }
        if self.deliver_with_imports(&message, matched) == 0 && !p.reply.is_empty() {
            self.hold_leafnode_pull(&message);
        }
    }
}
