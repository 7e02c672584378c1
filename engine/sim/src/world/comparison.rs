//! Compares the engine's output and statistics with the model.

use std::collections::BTreeMap;

use natsfleet_core::protocol::errors::CloseReason;

use crate::client::Subscription;
use crate::operations::Operation;
use crate::output::Frame;
use crate::plan::{Delivery, Plan};

use super::{add, ensure, is_slow, CheckResult, World, INTERNAL};

const SINGLE_REPORTS_MAX: usize = 16;

impl World {
    /// Checks the output of every operation that the engine has consumed.
    pub(super) fn compare_operations(&mut self, cid: u64) -> CheckResult {
        // The engine can reject an invalid operation before all of it has arrived.
        let early = self.closed.get(&cid).is_some_and(|end| !is_slow(end.reason));
        while let Some(socket) = self.sockets.get_mut(&cid) {
            if socket.operations.front().is_none_or(|(_, end)| *end > socket.used && !early) || socket.closing {
                break;
            }
            let Some((operation, _)) = socket.operations.pop_front() else { break };
            self.outcome.operations += 1;
            if matches!(operation, Operation::Pong) {
                socket.pings_out = 0;
            }
            let plan = self.model.plan(cid, &operation, self.now_ns);
            self.compare(cid, plan).map_err(|text| format!("{text}, after {cid} did {operation:?}"))?;
        }
        self.check_closed()?;
        self.expect_no_output()
    }

    /// Checks the output against one plan and applies the plan to the model.
    pub(super) fn compare(&mut self, cid: u64, plan: Plan) -> CheckResult {
        if matches!(plan.number, None | Some(0))
            && !self.has_tight_limits()
            && !(plan.plain.is_empty() && plan.groups.is_empty())
        {
            return Err("messages must be numbered in this mode".into());
        }
        for violation in &plan.violations {
            let reported = self.reported_violations.entry(cid).or_default();
            if self.violations.first() == Some(violation) {
                reported.push(self.violations.remove(0));
                continue;
            }
            // The engine only counts a connection's repeated violations, and those beyond a limit.
            let is_counted = reported.contains(violation) || reported.len() >= SINGLE_REPORTS_MAX;
            ensure(is_counted, || format!("violation {:?} instead of {violation:?}", self.violations.first()))?;
        }
        let output_lost = |world: &Self, cid: u64| {
            let slow = world.closed.get(&cid).is_some_and(|end| is_slow(end.reason));
            slow || world.sockets.get(&cid).is_some_and(|socket| socket.output_dropped)
        };
        if plan.closes {
            let before: usize = plan.before.iter().map(Vec::len).sum();
            self.allow_final_overflow(cid, before + plan.after.iter().map(Vec::len).max().unwrap_or(0));
        }
        for frame in &plan.before {
            self.expect_frame(cid, &[frame])?;
        }
        let receivers: Vec<u64> =
            plan.plain.iter().chain(plan.groups.iter().flatten()).map(|delivery| delivery.cid).collect();
        let mut actual: BTreeMap<u64, Vec<Frame>> = BTreeMap::new();
        for receiver in receivers {
            actual.entry(receiver).or_insert_with(|| self.take_message(receiver, plan.number));
        }
        let mut delivered = Vec::new();
        for delivery in &plan.plain {
            if take_delivery(&mut actual, delivery) || output_lost(self, delivery.cid) {
                delivered.push(delivery.clone());
            } else {
                return Err(format!("missing {}", format_delivery(delivery)));
            }
        }
        let mut lost = 0;
        for group in &plan.groups {
            let recipients: Vec<&Delivery> =
                group.iter().filter(|delivery| take_delivery(&mut actual, delivery)).collect();
            match recipients[..] {
                [one] => delivered.push(one.clone()),
                [] if group.iter().any(|delivery| output_lost(self, delivery.cid)) => lost += 1,
                [] => {
                    return Err(format!("no member of a group of {} got {}", group.len(), format_delivery(&group[0])))
                }
                _ => {
                    return Err(format!(
                        "{} members of a group got {}",
                        recipients.len(),
                        format_delivery(recipients[0])
                    ))
                }
            }
        }
        if let Some((cid, frame)) = actual.iter().find_map(|(cid, frames)| frames.first().map(|frame| (cid, frame))) {
            return Err(format!("{cid} got misrouted {frame}"));
        }
        self.outcome.deliveries += delivered.len() as u64 + lost;
        for delivery in &delivered {
            self.model.deliver(delivery, &plan.reply, self.now_ns);
        }
        if lost > 0 {
            self.attribute_lost_deliveries(&plan, lost)?;
        }
        self.model.internal.retain(|(_, sub)| sub.max == 0 || sub.delivered < sub.max);
        if !plan.after.is_empty() {
            let any: Vec<&Vec<u8>> = plan.after.iter().collect();
            self.expect_frame(cid, &any)?;
        }
        self.check_slow_consumers(cid, &plan)?;
        if plan.needs_admission {
            let at =
                self.pending_connects.iter().position(|&pending| pending == cid).ok_or("no event for a CONNECT")?;
            self.pending_connects.remove(at);
            if let Some(socket) = self.sockets.get_mut(&cid) {
                socket.paused = true;
            }
        }
        if plan.closes {
            ensure(self.closed.contains_key(&cid), || format!("{cid} was not closed"))?;
        }
        // Otherwise the later operations of the same input must be compared first.
        if plan.closes || self.has_tight_limits() {
            self.check_closed()?;
        }
        Ok(())
    }

    /// Lets a connection that was closed lose its last `bytes` of output if they exceed its pending limit.
    pub(super) fn allow_final_overflow(&mut self, cid: u64, bytes: usize) {
        if let Some(socket) = self.sockets.get_mut(&cid).filter(|_| self.closed.contains_key(&cid)) {
            socket.allow_final_overflow(bytes, self.settings.pending_max);
        }
    }

    /// Checks that a connection's next frame is one of `any`.
    fn expect_frame(&mut self, cid: u64, any: &[&Vec<u8>]) -> CheckResult {
        if self.closed.get(&cid).is_some_and(|end| is_slow(end.reason)) {
            return Ok(());
        }
        let Some(socket) = self.sockets.get_mut(&cid).filter(|socket| !socket.output_dropped) else { return Ok(()) };
        let frame = socket.frames.pop_front();
        let fits = frame.as_ref().is_some_and(|frame| any.iter().any(|expected| **expected == frame.bytes));
        ensure(fits, || {
            let expected = String::from_utf8_lossy(any[0]);
            let got = frame.map_or("nothing".into(), |frame| frame.to_string());
            format!("{cid} got {got} instead of {expected:?}")
        })
    }

    /// Takes the frames of one message from the front of a receiver's output.
    fn take_message(&mut self, cid: u64, number: Option<u64>) -> Vec<Frame> {
        let tight = self.has_tight_limits();
        let is_match = |frame: &Frame| frame.message.as_ref().is_some_and(|(_, actual)| tight || *actual == number);
        if cid == INTERNAL {
            let count = self.internal_frames.iter().take_while(|frame| is_match(frame)).count();
            return self.internal_frames.drain(..count).collect();
        }
        let Some(socket) = self.sockets.get_mut(&cid) else { return Vec::new() };
        let count = socket.frames.iter().take_while(|frame| is_match(frame)).count();
        socket.frames.drain(..count).collect()
    }

    /// Uses the engine's counters to attribute queue deliveries whose receiver's output was discarded.
    fn attribute_lost_deliveries(&mut self, plan: &Plan, lost: u64) -> CheckResult {
        let mut found = 0;
        let members = plan.groups.iter().flatten();
        let mut candidates: Vec<(u64, u32)> = members.map(|delivery| (delivery.cid, delivery.account)).collect();
        candidates.sort_unstable();
        candidates.dedup();
        for (cid, account) in candidates {
            let (Some(end), Some(client)) = (self.closed.get(&cid), self.model.clients.get_mut(&cid)) else { continue };
            let msgs = end.traffic.out_msgs.wrapping_sub(client.traffic.out_msgs);
            let bytes = end.traffic.out_bytes.wrapping_sub(client.traffic.out_bytes);
            ensure(msgs <= lost, || format!("{cid} counts {:?}, the model {:?}", end.traffic, client.traffic))?;
            found += msgs;
            client.unattributed += msgs as usize;
            let account = self.model.accounts.entry(account).or_default();
            for traffic in [&mut client.traffic, account] {
                traffic.out_msgs += msgs;
                traffic.out_bytes += bytes;
            }
        }
        ensure(found == lost, || format!("{lost} queue deliveries were discarded, but the engine counted {found}"))
    }

    /// Checks slow consumer closes against pending bytes. Only possible with one operation per feed.
    fn check_slow_consumers(&mut self, sender: u64, plan: &Plan) -> CheckResult {
        if !self.has_tight_limits() {
            return Ok(());
        }
        let max = self.settings.pending_max;
        for (&cid, socket) in &self.sockets {
            let reason = self.closed.get(&cid).map(|end| end.reason);
            if socket.closing {
                continue;
            }
            if reason == Some(CloseReason::SlowConsumerPendingBytes) {
                let is_for_client = |delivery: &&Delivery| delivery.cid == cid;
                let messages = plan.plain.iter().chain(plan.groups.iter().flatten()).filter(is_for_client);
                let mut upper_bound: usize =
                    socket.pending_at_close() + messages.map(|delivery| delivery.bytes.len()).sum::<usize>();
                if cid == sender {
                    upper_bound += plan.before.iter().map(Vec::len).sum::<usize>();
                    upper_bound += plan.after.iter().map(Vec::len).max().unwrap_or(0);
                }
                ensure(upper_bound > max, || {
                    format!("{cid} was closed as slow with at most {upper_bound} bytes pending, limit {max}")
                })?;
            } else if reason.is_none() {
                ensure(socket.pending() <= max, || format!("{cid} has {} bytes pending of {max}", socket.pending()))?;
            }
        }
        Ok(())
    }

    /// Checks the final counters of closed connections and removes them from the model.
    pub(super) fn check_closed(&mut self) -> CheckResult {
        for (cid, end) in &self.closed {
            let Some(client) = self.model.clients.remove(cid) else { continue };
            let (actual, expected) = (end.traffic, client.traffic);
            ensure(actual == expected, || format!("{cid} ended with {actual:?}, the model has {expected:?}"))?;
            let (actual, expected) = (end.subs as usize, client.subs.len());
            let lower_bound = expected.saturating_sub(client.unattributed);
            ensure((lower_bound..=expected).contains(&actual), || {
                format!("{cid} ended with {actual} subscriptions, expected {expected}")
            })?;
            add(&mut self.closed_traffic, end.traffic);
            self.closed_slow += u64::from(is_slow(end.reason));
            self.closed_stale += u64::from(end.reason == CloseReason::StaleConnection);
            if let Some(socket) = self.sockets.get_mut(cid) {
                socket.closing = true;
            }
        }
        Ok(())
    }

    /// Fails if there is output that the model did not predict.
    pub(super) fn expect_no_output(&mut self) -> CheckResult {
        for (cid, socket) in &mut self.sockets {
            if let Some(frame) = socket.frames.pop_front() {
                return Err(format!("{cid} got unexpected {frame}"));
            }
        }
        ensure(self.internal_frames.is_empty(), || format!("the control plane got {}", self.internal_frames[0]))?;
        ensure(self.violations.is_empty(), || format!("unexplained violation {:?}", self.violations[0]))
    }

    pub(super) fn compare_stats(&mut self) -> CheckResult {
        self.engine.check_invariants().map_err(|rule| format!("broken invariant: {rule}"))?;
        let totals = self.engine.totals();
        let mut sum = self.closed_traffic;
        let mut subs = self.model.internal.len();
        for (cid, client) in &self.model.clients {
            add(&mut sum, client.traffic);
            subs += client.subs.len();
            let view = self.engine.conn_view(*cid).ok_or_else(|| format!("{cid} is missing from the engine"))?;
            let (actual, expected) = ((view.traffic, view.subscriptions), (client.traffic, client.subs.len()));
            ensure(actual == expected, || format!("{cid} reports {actual:?} instead of {expected:?}"))?;
            let (actual, expected) = (view.pending_bytes, self.sockets[cid].pending());
            ensure(actual == expected, || format!("{cid} reports {actual} bytes pending instead of {expected}"))?;
        }
        ensure(totals.traffic == sum, || format!("totals are {:?} instead of {sum:?}", totals.traffic))?;
        ensure(totals.subs as usize == subs, || format!("{} total subscriptions instead of {subs}", totals.subs))?;
        let expected = (self.model.clients.len() as u64, self.outcome.connections, self.closed_slow, self.closed_stale);
        let stale = totals.stale_connections;
        let stale = stale.clients + stale.routes + stale.gateways + stale.leafnodes;
        let actual = (totals.conns, totals.total_conns, totals.slow_consumers, stale);
        ensure(actual == expected, || {
            format!("current, total, slow and stale connections: {actual:?} instead of {expected:?}")
        })?;
        for view in self.engine.account_views() {
            let expected = self.model.accounts.get(&view.number).copied().unwrap_or_default();
            ensure(view.traffic == expected, || {
                format!("account {}: {:?} not {expected:?}", view.number, view.traffic)
            })?;
        }
        self.compare_subscriptions()
    }

    fn compare_subscriptions(&mut self) -> CheckResult {
        if !self.rng.percent(10) {
            return Ok(());
        }
        let views = self.engine.sub_page(None, None, 0, usize::MAX).subscriptions;
        let mut actual: Vec<_> =
            views.iter().map(|v| (v.cid, v.sid.to_vec(), v.subject.to_vec(), v.delivered, v.max)).collect();
        let row = |cid, sub: &Subscription| (cid, sub.sid.clone(), sub.subject.clone(), sub.delivered, sub.max);
        let client_subs = self.model.clients.values().flat_map(|c| c.subs.iter().map(move |sub| row(c.cid, sub)));
        let mut expected: Vec<_> =
            client_subs.chain(self.model.internal.iter().map(|(_, sub)| row(INTERNAL, sub))).collect();
        actual.sort_unstable();
        expected.sort_unstable();
        ensure(actual == expected, || format!("subscriptions are {actual:?} instead of {expected:?}"))
    }
}

/// Removes a delivery's frame from the actual output. Control plane frames are matched by sid only.
fn take_delivery(actual: &mut BTreeMap<u64, Vec<Frame>>, delivery: &Delivery) -> bool {
    let Some(frames) = actual.get_mut(&delivery.cid) else { return false };
    let fits = |frame: &Frame| {
        let sid = frame.message.as_ref().is_some_and(|(sid, _)| *sid == delivery.sid);
        sid && (delivery.cid == INTERNAL || frame.bytes == delivery.bytes)
    };
    let at = frames.iter().position(fits);
    at.map(|at| frames.remove(at)).is_some()
}

fn format_delivery(delivery: &Delivery) -> String {
    let preview = String::from_utf8_lossy(&delivery.bytes[..delivery.bytes.len().min(60)]).into_owned();
    format!("{preview:?} for {}", delivery.cid)
}
