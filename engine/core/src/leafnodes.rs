//! Inbound traffic on leafnode connections.
//!
//! A leafnode connection is bound to one account. Its interest is stored in the account's sublist, and its messages go
//! through mappings and imports like a client's. Only the queue groups listed in a message receive it.
//!
//! Publish permissions govern inbound messages and subscribe permissions govern outbound ones. A leafnode that violates
//! them is closed; a denied message from a hub is only dropped.

use crate::conn::{ConnKind, LeafnodeState};
use crate::engine::Engine;
use crate::errors::{self, CloseReason};
use crate::event::{Event, Violation};
use crate::hash::{seeded_state, BytesMap};
use crate::mapping::Mapped;
use crate::message::{push_tail, Message};
use crate::outbuf::BORROW_MIN;
use crate::protocol::server::RoutedMessage;
use crate::reserved::{is_api, may_be_stream_output};
use crate::subject;

/// Prefix of loop detection subjects.
pub(crate) const LOOP_PREFIX: &[u8] = b"$LDS.";
const LOOP_DIGITS: usize = 22;
/// Limits on the number and length of interned leafnode cluster names.
const CLUSTERS_MAX: usize = 65_536;
const CLUSTER_BYTES_MAX: usize = 255;
/// Origin used on routes for an unclustered leafnode.
pub(crate) const NO_CLUSTER: &[u8] = b"_";
/// Prefixes exempt from subscribe permissions.
const EXEMPT_SUB_PREFIXES: [&[u8]; 3] = [LOOP_PREFIX, b"_GR_.", b"$GR."];
/// Prefixes exempt from publish permissions.
const EXEMPT_PUB_PREFIXES: [&[u8]; 2] = [b"_R_.", b"$JS.ACK."];

impl Engine {
    /// Registers an authenticated leafnode connection and sends it the account's interest.
    pub(crate) fn attach_leafnode(&mut self, slot: u32) {
        self.detach_leafnode(slot);
        let Some(conn) = self.conns.get(slot) else { return };
        let (account_id, cluster) = (conn.admission.account, conn.admission.leaf.cluster.clone());
        let cluster = self.intern_cluster(&cluster);
        let seed = self.rng.next_u64();
        let digits: Vec<u8> = (0..LOOP_DIGITS).map(|_| base62_digit(self.rng.below(62))).collect();
        let Some(account) = self.accounts.get_mut(account_id as usize) else { return };
        account.leafnodes.push(slot);
        if account.loop_subject.is_empty() {
            account.loop_subject = [LOOP_PREFIX, &digits].concat().into();
        }
        self.leafnode_count += 1;
        let Some(conn) = self.conns.get_mut(slot) else { return };
        conn.leaf = Some(Box::new(LeafnodeState { cluster, advertised: BytesMap::with_hasher(seeded_state(seed)) }));
        let info = std::mem::take(&mut conn.admission.first_pong_info);
        if !info.is_empty() {
            self.send(slot, &info);
        }
        self.resync_leafnode(slot);
    }

    /// Stops sending interest updates to a leafnode connection.
    pub(crate) fn detach_leafnode(&mut self, slot: u32) {
        let Some(account_id) = self.conns.get(slot).map(|conn| conn.admission.account) else { return };
        let Some(account) = self.accounts.get_mut(account_id as usize) else { return };
        let before = account.leafnodes.len();
        account.leafnodes.retain(|&leaf| leaf != slot);
        if account.leafnodes.len() < before {
            self.leafnode_count = self.leafnode_count.saturating_sub(1);
        }
    }

    /// Returns the ID of a cluster name, or 0 if it is empty. Names are never freed, so those over the length or count
    /// limit also map to 0 and their leafnodes are treated as unclustered.
    pub(crate) fn intern_cluster(&mut self, name: &[u8]) -> u32 {
        if name.is_empty() {
            return 0;
        }
        if let Some(&id) = self.clusters.get(name) {
            return id;
        }
        if name.len() > CLUSTER_BYTES_MAX || self.clusters.len() >= CLUSTERS_MAX {
            return 0;
        }
        let id = self.clusters.len() as u32 + 1;
        self.clusters.insert(name.into(), id);
        self.cluster_names.push(name.into());
        id
    }

    /// Returns the cluster ID for an origin argument: `None` if it is absent, 0 for an unclustered leafnode.
    pub(crate) fn intern_origin(&mut self, name: &[u8]) -> Option<u32> {
        match name {
            b"" => None,
            NO_CLUSTER => Some(0),
            _ => Some(self.intern_cluster(name)),
        }
    }

    /// Checks a leafnode subscription for loops and permissions. On failure, closes the connection and returns false.
    pub(crate) fn check_leafnode_sub(&mut self, slot: u32, account_id: u32, subject: &[u8]) -> bool {
        let Some(conn) = self.conns.get(slot) else { return false };
        let Some(account) = self.accounts.get(account_id as usize) else { return false };
        if *account.loop_subject == *subject {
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

    fn close_for_violation(&mut self, slot: u32, kind: Violation, subject: &[u8], text: &[u8]) {
        if let Some(conn) = self.conns.get(slot) {
            let cid = conn.admission.cid;
            self.events.push(Event::Violation {
                cid,
                kind,
                subject: subject.into(),
                queue: Box::default(),
                sid: Box::default(),
            });
        }
        let text = String::from_utf8_lossy(text).into_owned();
        self.close_now(slot, CloseReason::ProtocolViolation, Some(&text), "");
    }

    /// Checks publish permissions. A violation closes the connection unless the peer is a hub.
    fn check_leafnode_publish(&mut self, slot: u32, subject: &[u8], now_ns: u64) -> bool {
        let Some(conn) = self.conns.get_mut(slot) else { return false };
        let permitted = conn.admission.permissions.as_ref().is_none_or(|permissions| permissions.can_publish(subject))
            || EXEMPT_PUB_PREFIXES.iter().any(|prefix| subject.starts_with(prefix))
            || conn.reply_grants.as_mut().is_some_and(|replies| replies.consume(subject, now_ns as i64));
        if !permitted && conn.kind == ConnKind::LeafSpoke {
            let mut text = Vec::new();
            errors::push_permissions_violation_for_publish(&mut text, subject);
            self.close_for_violation(slot, Violation::Publish, subject, &text);
        }
        permitted
    }

    /// Publishes a message received from a leafnode or hub.
    pub(crate) fn publish_from_leafnode(&mut self, slot: u32, p: &RoutedMessage<'_>, buffer: &[u8], now_ns: u64) {
        let Some(conn) = self.conns.get_mut(slot) else { return };
        let bytes = p.body.len() as u64;
        conn.traffic.in_msgs += 1;
        conn.traffic.in_bytes += bytes;
        let (account_id, from_cid, from_kind, cluster) =
            (conn.admission.account, conn.admission.cid, conn.kind, conn.cluster());
        for traffic in [&mut self.totals.traffic, &mut self.totals.routed] {
            traffic.in_msgs += 1;
            traffic.in_bytes += bytes;
        }
        let Some(account) = self.accounts.get_mut(account_id as usize) else { return };
        account.traffic.in_msgs += 1;
        account.traffic.in_bytes += bytes;
        let mappings = account.mappings.clone().filter(|mappings| mappings.matches(p.subject));
        if !self.check_leafnode_publish(slot, p.subject, now_ns) {
            return;
        }
        let mut mapped = Vec::new();
        let (roll, rng) = (self.rng.below(100), &mut self.rng);
        let subject = match mappings.map(|m| m.apply(p.subject, roll, &mut |bound| rng.below(bound), &mut mapped)) {
            Some(Mapped::Dropped) => return,
            Some(Mapped::Rewritten) => &mapped,
            Some(Mapped::Unchanged) | None => p.subject,
        };
        if !subject::has_no_empty_token(subject) {
            return;
        }
        let mut scratch = Vec::new();
        let tail = p.tail.unwrap_or_else(|| {
            push_tail(&mut scratch, p.reply, p.sizes, p.body);
            &scratch
        });
        let message = Message {
            from: slot,
            from_cid,
            from_kind,
            cluster,
            // The sender's queue group list does not apply to a mapped subject.
            queue_filter: if mapped.is_empty() { Some(p.queues) } else { None },
            // The sender keeps stream output off API subjects, but local mappings and imports could still rewrite it to
            // one.
            is_stream_output: may_be_stream_output(p.reply) && !is_api(p.subject),
            echo: false,
            account: account_id,
            subject,
            reply: p.reply,
            gateway_reply: &[],
            reply_prefix: &[],
            header_bytes: p.header_bytes,
            sizes: p.sizes,
            body: p.body,
            tail,
            borrow_at: p.tail.filter(|t| t.len() >= BORROW_MIN).map(|t| t.as_ptr() as usize - buffer.as_ptr() as usize),
            now_ns,
        };
        let matched = self.match_subject(account_id, subject);
        self.deliver_with_imports(&message, matched);
    }
}

fn base62_digit(value: u32) -> u8 {
    let value = value as u8;
    match value {
        0..=9 => b'0' + value,
        10..=35 => b'A' + value - 10,
        _ => b'a' + (value - 36).min(25),
    }
}
