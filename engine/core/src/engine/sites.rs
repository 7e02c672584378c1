//! Inbound traffic from enrolled sites: leafnodes on untrusted devices that share an account with other connections.
//!
//! A site reads and changes nothing beyond its permissions, and one without permissions has no rights. Unlike with an
//! ordinary leafnode:
//!
//! - No subject is exempt from the publish permissions.
//! - The site gets a reply subject `R` as `$EDGE.<name>.hub.R`, and may publish there while `R` is granted.
//! - The site's own reply subject `R` becomes `$EDGE.<name>.reply.R`, so every response leads back to the site.
//! - Its messages are not traced, and lose the headers and queue names that servers act on.
//! - Its subscriptions are narrowed to its subscribe allow list.
//!
//! Ack and flow control subjects get no prefix in either direction, because their receivers parse them.

use crate::cluster::LOOP_PREFIX;
use crate::connections::Conn;
use crate::engine::mqtt::with_copy_headers;
use crate::engine::remote_interest::RemoteInterest;
use crate::engine::Engine;
use crate::monitoring::Violation;
use crate::protocol::claim::LinkedStream;
use crate::protocol::errors::{self, CloseReason};
use crate::protocol::server::RoutedMessage;
use crate::protocol::site_headers::{sanitize, stalled_subjects};
use crate::protocol::trace_headers::TraceHeaders;
use crate::routing::ack_subject;
use crate::subjects::permissions::Permissions;
use crate::subjects::reserved::{
    is_consumer_feedback, is_delivery, is_mqtt_store_request, is_router_queue, mqtt_original,
};
use crate::subjects::site::{is_server_subject, SiteSpace};
use crate::subjects::subject;

/// Why a site's message is not published.
enum Denial<'a> {
    /// A correct site can send such a message, so it is only reported.
    Drop(&'a [u8]),
    /// The site has ignored the permissions that it was told, and is disconnected.
    Close(Violation, &'a [u8]),
}

impl Engine {
    /// Gives a new connection, if it is that of a site, the interest in the responses to its requests.
    pub(super) fn subscribe_to_site_replies(&mut self, slot: u32) {
        if let Some(conn) = self.conns.get(slot).filter(|conn| conn.is_enrolled_site()) {
            let replies = conn.site_name().add_prefix(SiteSpace::Reply, b">");
            self.handle_remote_sub(slot, RemoteInterest::of_leafnode(&replies, None), 1);
        }
    }

    /// Disconnects a site whose permissions change to other subjects, and returns whether it did. The interest that was
    /// exchanged depends on them, and only a new connection makes the site repeat the subscriptions that were ignored.
    pub(super) fn close_site_if_changed(&mut self, slot: u32, after: Option<&Permissions>) -> bool {
        let Some(conn) = self.conns.get(slot).filter(|conn| conn.is_enrolled_site()) else { return false };
        let is_changed = match (conn.admission.permissions.as_deref(), after) {
            (Some(before), Some(after)) => !before.has_same_subjects(after),
            (before, after) => before.is_some() != after.is_some(),
        };
        if is_changed {
            self.close_now(slot, CloseReason::Kicked, None, "The permissions of the site have changed");
            self.run_deferred();
        }
        is_changed
    }

    /// Handles `LS+`. A site advertises all of its subscriptions, so one that is not allowed is no violation.
    pub(super) fn handle_site_sub(&mut self, slot: u32, subject: &[u8], queue: Option<(&[u8], u32)>) {
        let Some(account_id) = self.conns.get(slot).map(|conn| conn.admission.account) else { return };
        let (name, weight) = queue.map_or((None, 1), |(name, weight)| (Some(name), weight));
        if !subject::is_valid_filter(subject) {
            self.conns.send_err(slot, errors::INVALID_SUBSCRIPTION.as_bytes());
        } else if subject.starts_with(LOOP_PREFIX) {
            self.check_leafnode_sub(slot, account_id, subject);
        } else if !name.is_some_and(is_router_queue) || LinkedStream::parse(name).is_some() {
            self.set_site_interest(slot, subject, name, weight);
        }
    }

    /// Sets the weight of a subscription that a site has advertised, or removes it if that is 0.
    pub(super) fn set_site_interest(&mut self, slot: u32, subject: &[u8], queue: Option<&[u8]>, weight: u32) {
        let queue = self.widen_rollups(slot, subject, queue);
        let narrowed = if weight > 0 { self.narrow_site_sub(slot, subject, queue) } else { Vec::new() };
        let Some(conn) = self.conns.get_mut(slot) else { return };
        let Some(interest) = conn.leaf.as_mut().map(|leaf| &mut leaf.site_interest) else { return };
        let totals = interest.set((subject, queue), weight, narrowed);
        if interest.len() > conn.admission.subs_max as usize {
            return self.close_for_max_subs(slot);
        }
        for (narrowed, total) in totals {
            match total {
                // The previous subject may have exceeded the subscription limit.
                _ if self.conns.get(slot).is_none_or(|conn| conn.closing.is_some()) => return,
                0 => self.handle_remote_unsub(slot, RemoteInterest::of_leafnode(&narrowed, queue)),
                _ => self.handle_remote_sub(slot, RemoteInterest::of_leafnode(&narrowed, queue), total),
            }
        }
    }

    /// Returns the queue name for a site's interest. A stream whose subject is narrowed has more than what remains.
    fn widen_rollups<'q>(&self, slot: u32, filter: &[u8], queue: Option<&'q [u8]>) -> Option<&'q [u8]> {
        let permissions = self.conns.get(slot).and_then(|conn| conn.admission.permissions.as_deref());
        match LinkedStream::parse(queue) {
            Some(LinkedStream::RollsUpSubject) if permissions.is_some_and(|each| !each.can_subscribe(filter, None)) => {
                Some(LinkedStream::RollsUpOtherSubjects.queue())
            }
            _ => queue,
        }
    }

    /// Returns the intersections of a subscription with the site's subscribe allow list.
    fn narrow_site_sub(&self, slot: u32, filter: &[u8], queue: Option<&[u8]>) -> Vec<Vec<u8>> {
        let Some(conn) = self.conns.get(slot) else { return Vec::new() };
        let Some((permissions, account)) =
            conn.admission.permissions.as_deref().zip(self.accounts.get(conn.admission.account))
        else {
            return Vec::new();
        };
        let is_stored = |narrowed: &Vec<u8>| {
            let names = [&*account.name, &conn.admission.leaf.cluster].concat();
            permissions.can_subscribe(narrowed, None)
                && permissions.can_subscribe(narrowed, queue)
                && !is_server_subject(narrowed)
                // The connection has this interest for as long as it exists.
                && conn.site_name().strip_prefix(SiteSpace::Reply, narrowed).is_none()
                // A longer line would close the routes that it is sent to.
                && self.conns.fits_route_control_line([&names, narrowed, queue.unwrap_or_default()])
        };
        let intersections =
            permissions.subscribe_filters().filter_map(|allowed| subject::intersection(allowed, filter));
        let mut narrowed: Vec<Vec<u8>> = intersections.filter(is_stored).collect();
        narrowed.sort_unstable();
        narrowed.dedup();
        narrowed
    }

    /// Publishes a message received from a site.
    pub(super) fn publish_from_site(&mut self, slot: u32, p: &RoutedMessage<'_>, buffer: &[u8], now_ns: u64) {
        self.count_from_leafnode(slot, p.body.len() as u64);
        let quota_bytes = self.conns.settings().site_mqtt_bytes_max;
        let Some(conn) = self.conns.get_mut(slot) else { return };
        let response_to = conn.site_name().strip_prefix(SiteSpace::Hub, p.subject);
        let checked = check_subject(conn, p.subject, response_to, now_ns).and_then(|()| rewrite_reply(conn, p));
        let rewritten = match checked {
            Ok(rewritten) => rewritten,
            Err(denial) => return self.deny_site_message(slot, denial),
        };
        let reply = rewritten.as_deref().unwrap_or(p.reply);
        let (block, payload) = p.body.split_at(p.header_bytes.unwrap_or(0).min(p.body.len()));
        // Without its trace headers, a message that is only meant to be traced would be delivered.
        let is_trace_only = |found: TraceHeaders| found.only && (found.destination.is_some() || found.ambiguous);
        if !is_delivery(reply) && TraceHeaders::scan(block).is_some_and(is_trace_only) {
            return;
        }
        let room = usize::try_from(conn.admission.payload_max).unwrap_or(usize::MAX).saturating_sub(payload.len());
        let headers = sanitize(block, is_delivery(reply), room);
        let headers = with_copy_headers(conn, p.subject, block, headers, room, quota_bytes);
        if let Some(stalled) = stalled_subjects(&headers).find(|stalled| !is_own_feedback(conn, stalled)) {
            return self.deny_site_message(slot, Denial::Drop(stalled));
        }
        let subject =
            response_to.map_or(p.subject, |to| self.gateways.resolve_own_reply(&self.conns, &self.routes, to));
        let queues = without_router_queues(p.queues);
        let tail = p.tail.filter(|_| rewritten.is_none());
        let message = RoutedMessage { subject, reply, queues: &queues, tail, ..*p };
        if headers == block {
            return self.deliver_from_leafnode(slot, &message, response_to.is_some(), buffer, now_ns);
        }
        message.with_headers(&headers, |message| {
            self.deliver_from_leafnode(slot, message, response_to.is_some(), buffer, now_ns)
        })
    }

    #[cold]
    fn deny_site_message(&mut self, slot: u32, denial: Denial<'_>) {
        match denial {
            // No `-ERR`, on which the site would close the connection.
            Denial::Drop(subject) => self.conns.report_violation(slot, Violation::Publish, subject),
            Denial::Close(kind, subject) => {
                let mut text = Vec::new();
                match kind {
                    Violation::Reply => errors::push_permissions_violation_for_reply(&mut text, subject),
                    _ => errors::push_permissions_violation_for_publish(&mut text, subject),
                }
                self.close_for_violation(slot, kind, subject, &text);
            }
        }
    }
}

/// Checks that a site may publish to `subject`. `response_to` is the subject without the prefix of the hub's replies.
fn check_subject<'a>(
    conn: &mut Conn,
    subject: &'a [u8],
    response_to: Option<&[u8]>,
    now_ns: u64,
) -> Result<(), Denial<'a>> {
    let mut is_granted = |reply| conn.reply_grants.as_mut().is_some_and(|grants| grants.consume(reply, now_ns as i64));
    if let Some(reply) = response_to {
        return if is_granted(reply) { Ok(()) } else { Err(Denial::Drop(subject)) };
    }
    let is_allowed = conn.admission.permissions.as_ref().is_some_and(|permissions| permissions.can_publish(subject));
    if (is_allowed && !is_server_subject(subject)) || (is_consumer_feedback(subject) && is_granted(subject)) {
        return Ok(());
    }
    // An ack can be late, and nats-server sends the others to a wildcard subscription whatever its permissions are.
    match is_consumer_feedback(subject) || is_server_subject(subject) || mqtt_original(subject).is_some() {
        true => Err(Denial::Drop(subject)),
        false => Err(Denial::Close(Violation::Publish, subject)),
    }
}

/// Returns the reply subject with which a site's message is published, or `None` if it stays as it is.
fn rewrite_reply<'a>(conn: &Conn, p: &RoutedMessage<'a>) -> Result<Option<Vec<u8>>, Denial<'a>> {
    if p.reply.is_empty() {
        return Ok(None);
    }
    // The site's sessions must not depend on what the hub's MQTT streams answer.
    if is_mqtt_store_request(p.subject, p.reply) {
        return Ok(Some(Vec::new()));
    }
    // The stored subject is dropped from a reply subject that gets the prefix, because no router would remove it.
    let (name, reply) = (conn.site_name(), ack_subject(p.reply));
    let is_in = |space| name.strip_prefix(space, p.subject).is_some();
    if (is_in(SiteSpace::Up) || is_in(SiteSpace::Hub)) && is_own_feedback(conn, reply) {
        Ok(None)
    } else if is_in(SiteSpace::Up) && is_consumer_feedback(reply) {
        Err(Denial::Close(Violation::Reply, p.reply))
    } else {
        Ok(Some(name.add_prefix(SiteSpace::Reply, reply)))
    }
}

/// Whether a subject is that of an ack or a flow control response to one of the site's own consumers.
fn is_own_feedback(conn: &Conn, subject: &[u8]) -> bool {
    is_consumer_feedback(subject)
        && subject::is_valid_literal(subject)
        && conn.admission.permissions.as_ref().is_some_and(|permissions| permissions.can_subscribe(subject, None))
}

fn without_router_queues(queues: &[u8]) -> Vec<u8> {
    let names = queues.split(u8::is_ascii_whitespace).filter(|name| !name.is_empty() && !is_router_queue(name));
    names.collect::<Vec<_>>().join(&b' ')
}
