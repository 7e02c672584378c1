//! The interface for a jetstream_node's streams.

use std::collections::BTreeSet;

use crate::cluster::SubRef;
use crate::engine::Engine;
use crate::monitoring::Backlog;
use crate::protocol::claim::{GroupKey, Mark, Receipt};
use crate::role_link::api_interest::{LOCAL_API_PREFIX, WATCH_SUBJECT};
use crate::role_link::control::ClaimControl;
use crate::role_link::publish_group;
use crate::role_link::stream_input::{Capacity, Record};
use crate::subjects::reserved::THROTTLE_QUEUE;
use crate::subjects::subject;

/// A stream that stores API requests also subscribes to `WATCH_SUBJECT`. That sid is the stream's own plus this suffix,
/// which no subject can contain.
const WATCH_SID_SUFFIX: &[u8] = b" watch";

impl Engine {
    /// Puts the engine in jetstream_node mode. `capacity` limits the input queued for the stream worker.
    pub fn open_streams(&mut self, capacity: Capacity) {
        self.router.open_streams(&mut self.conns, capacity)
    }

    /// Returns the number of bytes pending on the link to the router.
    pub fn router_pending(&self) -> usize {
        self.router.router_pending(&self.conns)
    }

    /// Returns the slot of the role link to the router.
    pub fn router_slot(&self) -> Option<u32> {
        self.router.subscriber()
    }

    /// Subscribes, or re-advertises a draining subscription. Returns false for an invalid subject.
    pub fn subscribe_streams(&mut self, account: u32, subject: &[u8], queue: Option<&[u8]>, tag: u64) -> bool {
        let sid = build_sid(account, subject, tag);
        let Some(slot) = self.router.subscriber().filter(|_| subject::is_valid(subject)) else { return false };
        let Some(conn) = self.conns.get_mut(slot) else { return false };
        if !conn.subs.contains_key(sid.as_slice()) {
            conn.admission.account = account;
            if publish_group(tag).is_some() && subject.starts_with(LOCAL_API_PREFIX) {
                self.add_sub(slot, WATCH_SUBJECT, Some(THROTTLE_QUEUE), &[&sid, WATCH_SID_SUFFIX].concat());
            }
            self.end_equal_targets(account, subject, queue);
            self.add_sub(slot, subject, queue, &sid);
        } else if queue.is_none() {
            self.router.readvertise(&mut self.conns, &self.accounts, account, subject);
        } else {
            self.set_member_draining(&sid, false);
        }
        self.router.add_stream_subject(account, subject, tag);
        true
    }

    /// Withdraws a subscription's interest. In-flight messages are still delivered.
    pub fn drain_stream_subscription(&mut self, account: u32, subject: &[u8], tag: u64) {
        if self.set_member_draining(&build_sid(account, subject, tag), true).is_none() {
            self.router.drain(&mut self.conns, &self.accounts, account, subject);
        }
    }

    /// Takes a member out of its queue group's weight, or puts it back. The router passes the messages that other servers
    /// have already sent on to another member. Returns `None` if the subscription is no member of a queue group.
    fn set_member_draining(&mut self, sid: &[u8], is_draining: bool) -> Option<()> {
        let slot = self.router.subscriber()?;
        let id = *self.conns.get(slot)?.subs.get(sid)?;
        let sub = self.subs.get_mut(id)?;
        let (queue, subject, account) = (sub.queue.clone()?, sub.subject.clone(), sub.account);
        if std::mem::replace(&mut sub.draining, is_draining) != is_draining {
            self.forget_target(id);
            let delta = if is_draining { -1 } else { 1 };
            self.interest_changed(SubRef { id, slot, origin: None }, (account, &subject, Some(&queue)), delta);
        }
        Some(())
    }

    /// Removes a subscription.
    pub fn unsubscribe_streams(&mut self, account: u32, subject: &[u8], tag: u64) {
        let sid = build_sid(account, subject, tag);
        for sid in [[&sid, WATCH_SID_SUFFIX].concat(), sid] {
            let conn = self.router.subscriber().and_then(|slot| self.conns.get(slot));
            if let Some(sub) = conn.and_then(|conn| conn.subs.get(sid.as_slice()).copied()) {
                self.forget_target(sub);
                self.remove_sub(sub);
            }
        }
        self.router.remove_stream_subject(account, subject, tag);
    }

    /// Asks the routers of the cluster to throttle the publishers of exactly these streams.
    pub fn throttle_streams(&mut self, groups: &BTreeSet<u32>) {
        self.router.throttle_streams(&mut self.conns, &self.accounts, groups)
    }

    /// Sends the stream worker's output to the router. Large messages are borrowed, so pass `records` as the input
    /// buffer when flushing.
    pub fn publish_streams(&mut self, records: &[u8], now_ns: u64) {
        self.router.publish_streams(&mut self.conns, &self.accounts, records, now_ns)
    }

    /// Reports literal interest in a subject, as a member of `queue` if given, now and whenever it changes.
    pub fn watch_interest(&mut self, account: u32, subject: &[u8], queue: Option<&[u8]>, id: u64) {
        self.router.watch_interest(&mut self.conns, &self.accounts, account, (subject, queue), id, false)
    }

    /// Like `watch_interest`, for a consumer whose deliveries no stream may store.
    pub fn watch_confined_interest(&mut self, account: u32, subject: &[u8], queue: Option<&[u8]>, id: u64) {
        self.router.watch_interest(&mut self.conns, &self.accounts, account, (subject, queue), id, true)
    }

    /// Sets whether a stream that has subscribed to its subjects answers the publishes that do not fit into its queue.
    pub fn set_stream_acks(&mut self, group: u32, sends_acks: bool) {
        self.router.set_stream_acks(group, sends_acks);
    }

    /// Cancels a watch.
    pub fn unwatch_interest(&mut self, id: u64) {
        self.router.unwatch_interest(&mut self.conns, id)
    }

    /// Sets the key of the meta group, from which those of the groups that forward messages follow.
    pub fn set_meta_key(&mut self, group_key: u64) {
        self.router.meta_key = Some(GroupKey(group_key));
    }

    /// Has all routers keep the messages for a group until it is claimed again. Unless it is 0, `watch` reports interest
    /// once the messages that they have already sent have arrived.
    pub fn suspend_claims(&mut self, group_key: u64, watch: u64) {
        self.router.control_claims(&mut self.conns, ClaimControl::Suspend { id: watch, group: GroupKey(group_key) })
    }

    /// Has `watch` report interest once the group's next leader cannot overtake what this node has republished.
    pub fn flush_output(&mut self, group_key: u64, watch: u64) {
        self.router.control_claims(&mut self.conns, ClaimControl::FlushOutput { id: watch, group: GroupKey(group_key) })
    }

    /// Tells this node's router that a group will not be claimed again.
    pub fn end_claims(&mut self, group_key: u64) {
        self.router.control_claims(&mut self.conns, ClaimControl::End { group: GroupKey(group_key) })
    }

    /// Has `watch` report interest once no message waits in this node's router.
    pub fn await_forwarding(&mut self, watch: u64) {
        self.router.control_claims(&mut self.conns, ClaimControl::AwaitForwarding { id: watch })
    }

    /// Sends an API request on to the leader of a group, which then confirms its `receipt` unless that is 0.
    pub fn forward_request(&mut self, group_key: u64, account: u32, request: &Record<'_>, receipt: u64) {
        let mark = Mark::Ask { group: GroupKey(group_key), term: 0, receipt: Receipt::from_id(receipt) };
        self.router.forward(&mut self.conns, &self.accounts, account, request, mark)
    }

    /// Tells the router that has asked for a receipt that its request is finished.
    pub fn send_receipt(&mut self, receipt: u64) {
        self.router.control_claims(&mut self.conns, ClaimControl::Done { id: receipt })
    }

    /// Throttles and rejects API requests. `queued` returns the deliveries of an account that have left `events` and
    /// that the control plane has not taken. Call after each batch of input.
    pub fn review_api_load(&mut self, queued: impl Fn(u32) -> Backlog, now_ns: u64) {
        self.router.review_api_load(&mut self.conns, &self.accounts, queued, now_ns)
    }

    /// Swaps `spare` for the queued stream input and returns it with its publish count, or `None` if it is empty.
    /// `capacity` is the remaining queue capacity. Call after each batch of input.
    pub fn take_intake(&mut self, spare: &mut Vec<u8>, capacity: Capacity, now_ns: u64) -> Option<(Vec<u8>, usize)> {
        self.router.take_intake(&mut self.conns, &self.accounts, spare, capacity, now_ns)
    }
}

/// Builds the sid `tag:account:subject`, since one tag can have several subscriptions.
fn build_sid(account: u32, subject: &[u8], tag: u64) -> Vec<u8> {
    [format!("{tag}:{account}:").as_bytes(), subject].concat()
}
