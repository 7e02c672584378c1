//! Leaf node connections: what comes in over them (reference: wire protocol 4.7, 4.8).
//!
//! A leaf node connection belongs to one account. Its interest stands in the account's table like that of other servers; its
//! messages are like a client's: the account's mappings and imports hold for them. Queue groups are served if the message
//! names them.
//!
//! What the connection's permit says is seen from here: *publish* is what may come in, *subscribe* what may go out.
//! A leaf node that oversteps is closed; a hub knows by itself what it should not send, so what comes of that is dropped.

use crate::codec::route::Routed;
use crate::conn::{Kind, Leaf};
use crate::engine::Engine;
use crate::errors::{self, CloseReason};
use crate::event::{Event, Violation};
use crate::hash::{seeded, BytesMap};
use crate::mapping::Mapped;
use crate::message::{push_tail, Message};
use crate::outbuf::BORROW_MIN;
use crate::reserved::{is_api, may_be_stream_output};
use crate::subject;

/// Subjects that find circles of servers.
pub(crate) const LOOP_PREFIX: &[u8] = b"$LDS.";
const LOOP_DIGITS: usize = 22;
/// Clusters of leaf nodes that are known by name, and bytes of their names.
const CLUSTERS_MAX: usize = 65_536;
const CLUSTER_BYTES_MAX: usize = 255;
/// What lines between servers of a cluster call leaf nodes without a cluster.
pub(crate) const NO_CLUSTER: &[u8] = b"_";
/// Interest under these is never refused.
const FREE_INTEREST: [&[u8]; 3] = [LOOP_PREFIX, b"_GR_.", b"$GR."];
/// Messages under these are never refused.
const FREE_MESSAGES: [&[u8]; 2] = [b"_R_.", b"$JS.ACK."];

impl Engine {
    /// A leaf node connection is settled: it hears what its account wants.
    pub(crate) fn join_leaf(&mut self, slot: u32) {
        self.part_leaf(slot);
        let Some(conn) = self.conns.get(slot) else { return };
        let (number, cluster) = (conn.admission.account, conn.admission.leaf.cluster.clone());
        let cluster = self.cluster_number(&cluster);
        let seed = self.rng.next_u64();
        let digits: Vec<u8> = (0..LOOP_DIGITS).map(|_| digit(self.rng.below(62))).collect();
        let Some(account) = self.accounts.get_mut(number as usize) else { return };
        account.leafs.push(slot);
        if account.loop_subject.is_empty() {
            account.loop_subject = [LOOP_PREFIX, &digits].concat().into();
        }
        self.leafs += 1;
        let Some(conn) = self.conns.get_mut(slot) else { return };
        conn.leaf = Some(Box::new(Leaf { cluster, told: BytesMap::with_hasher(seeded(seed)) }));
        let info = std::mem::take(&mut conn.admission.first_pong_info);
        if !info.is_empty() {
            self.send(slot, &info);
        }
        self.retell_leaf(slot);
    }

    /// A leaf node connection hears nothing more.
    pub(crate) fn part_leaf(&mut self, slot: u32) {
        let Some(number) = self.conns.get(slot).map(|conn| conn.admission.account) else { return };
        let Some(account) = self.accounts.get_mut(number as usize) else { return };
        let before = account.leafs.len();
        account.leafs.retain(|&leaf| leaf != slot);
        if account.leafs.len() < before {
            self.leafs = self.leafs.saturating_sub(1);
        }
    }

    /// The number of a cluster of that name; 0 is for none. Names are kept for good, so a cluster with a name that is too
    /// long, or of which there are too many, counts as none: its leaf nodes hear each other like those of others.
    pub(crate) fn cluster_number(&mut self, name: &[u8]) -> u32 {
        if name.is_empty() {
            return 0;
        }
        if let Some(&number) = self.clusters.get(name) {
            return number;
        }
        if name.len() > CLUSTER_BYTES_MAX || self.clusters.len() >= CLUSTERS_MAX {
            return 0;
        }
        let number = self.clusters.len() as u32 + 1;
        self.clusters.insert(name.into(), number);
        self.cluster_names.push(name.into());
        number
    }

    /// The number of the cluster that a line on behalf of a leaf node names; 0 for a leaf node without one.
    pub(crate) fn origin_number(&mut self, name: &[u8]) -> Option<u32> {
        match name {
            b"" => None,
            NO_CLUSTER => Some(0),
            _ => Some(self.cluster_number(name)),
        }
    }

    /// Whether a leaf node may be interested in `subject`; closes the connection when not.
    pub(crate) fn leaf_may_want(&mut self, slot: u32, number: u32, subject: &[u8]) -> bool {
        let Some(conn) = self.conns.get(slot) else { return false };
        let Some(account) = self.accounts.get(number as usize) else { return false };
        if *account.loop_subject == *subject {
            let text = [b"Loop detected for leafnode account=\"", &*account.name, b"\". "].concat();
            let text = String::from_utf8_lossy(&text).into_owned() + "Delaying attempt to reconnect for 30s";
            self.close_now(slot, CloseReason::ProtocolViolation, Some(&text), &text);
            return false;
        }
        let judged = conn.kind == Kind::LeafBelow
            && !subject::has_wildcard(subject)
            && !FREE_INTEREST.iter().any(|free| subject.starts_with(free));
        let permitted = conn.admission.permit.as_ref().is_none_or(|permit| permit.can_subscribe(subject, None));
        if judged && !permitted {
            let mut text = Vec::new();
            errors::push_permissions_violation_for_subscription(&mut text, subject);
            self.close_violator(slot, Violation::Subscribe, subject, &text);
            return false;
        }
        true
    }

    fn close_violator(&mut self, slot: u32, kind: Violation, subject: &[u8], text: &[u8]) {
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

    /// Whether a message may come in over the connection. What a hub should not have sent is only dropped.
    fn leaf_may_send(&mut self, slot: u32, subject: &[u8], now_ns: u64) -> bool {
        let Some(conn) = self.conns.get_mut(slot) else { return false };
        let permitted = conn.admission.permit.as_ref().is_none_or(|permit| permit.can_publish(subject))
            || FREE_MESSAGES.iter().any(|free| subject.starts_with(free))
            || conn.replies.as_mut().is_some_and(|replies| replies.take(subject, now_ns as i64));
        if !permitted && conn.kind == Kind::LeafBelow {
            let mut text = Vec::new();
            errors::push_permissions_violation_for_publish(&mut text, subject);
            self.close_violator(slot, Violation::Publish, subject, &text);
        }
        permitted
    }

    /// A message of a leaf node, or of the hub.
    pub(crate) fn publish_from_leaf(&mut self, slot: u32, p: &Routed<'_>, buffer: &[u8], now_ns: u64) {
        let Some(conn) = self.conns.get_mut(slot) else { return };
        let bytes = p.body.len() as u64;
        conn.traffic.in_msgs += 1;
        conn.traffic.in_bytes += bytes;
        let (number, from_cid, from_kind, cluster) =
            (conn.admission.account, conn.admission.cid, conn.kind, conn.cluster());
        for traffic in [&mut self.totals.traffic, &mut self.totals.routed] {
            traffic.in_msgs += 1;
            traffic.in_bytes += bytes;
        }
        let Some(account) = self.accounts.get_mut(number as usize) else { return };
        account.traffic.in_msgs += 1;
        account.traffic.in_bytes += bytes;
        let mappings = account.mappings.clone().filter(|mappings| mappings.concerns(p.subject));
        if !self.leaf_may_send(slot, p.subject, now_ns) {
            return;
        }
        let mut mapped = Vec::new();
        let (roll, rng) = (self.rng.below(100), &mut self.rng);
        let subject = match mappings.map(|m| m.apply(p.subject, roll, &mut |bound| rng.below(bound), &mut mapped)) {
            Some(Mapped::Dropped) => return,
            Some(Mapped::To) => &mapped,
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
            // Whoever chose the groups did not know the subject that mappings make.
            named: if mapped.is_empty() { Some(p.queues) } else { None },
            // The sender keeps stream output off API subjects, but cannot know what mappings and imports here make of it.
            is_stream_output: may_be_stream_output(p.reply) && !is_api(p.subject),
            echo: false,
            account: number,
            subject,
            reply: p.reply,
            way: &[],
            reply_start: &[],
            header_bytes: p.header_bytes,
            sizes: p.sizes,
            body: p.body,
            tail,
            borrow_at: p.tail.filter(|t| t.len() >= BORROW_MIN).map(|t| t.as_ptr() as usize - buffer.as_ptr() as usize),
            now_ns,
        };
        let route = self.route_for(number, subject);
        self.originate(&message, route);
    }
}

fn digit(number: u32) -> u8 {
    let number = number as u8;
    match number {
        0..=9 => b'0' + number,
        10..=35 => b'A' + number - 10,
        _ => b'a' + (number - 36).min(25),
    }
}
