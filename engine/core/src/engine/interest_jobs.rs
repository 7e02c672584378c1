//! Sends, removes and recounts large amounts of interest in steps, so that other connections stay served.
//!
//! A job begins at once, and most end there. One that exhausts the budget of the event loop's iteration continues in
//! `tick`. Each kind stays correct in its own way while other changes happen between its steps:
//!
//! - A new route, gateway or leafnode gets the current state of each subject, and also every change. Its input waits
//!   until it has got everything. Its own interest is therefore unknown until then, so no message goes to it before the
//!   interest in the message's reply.
//! - The subscriptions of a connection that has ended stop matching at once. They count as interest, and keep the
//!   connection's slot, until they are removed.
//! - A subscription counts as interest under its account's former imports until the recount reaches it.
//!
//! One line of input can change the interest of hundreds of leafnodes. Its connection then waits for the next step too.

use std::collections::VecDeque;

use crate::cluster::{GatewayCursor, LeafnodeCursor, LeafnodeInterest, RouteCursor};
use crate::collections::budget::Budget;
use crate::engine::Engine;
use crate::protocol::ConnKind;

/// The budget of the new jobs of one iteration, and again of the unfinished ones.
const STEP_ITEMS: usize = 2048;
/// A connection with so few subscriptions loses them at once, even when the budget is used up.
const FEW_SUBS: usize = 32;
/// How many of its subscriptions are looked up at a time.
const RELEASED_TOGETHER: usize = 256;

#[derive(Debug)]
pub(super) enum Job {
    AdvertiseToRoute { slot: u32, cursor: RouteCursor },
    AdvertiseToGateway { slot: u32, cursor: GatewayCursor },
    AdvertiseToLeafnode { slot: u32, cursor: LeafnodeCursor },
    Release { slot: u32 },
    RecountImports,
    Discard(Box<LeafnodeInterest>),
}

impl Job {
    fn advertised_slot(&self) -> Option<u32> {
        match *self {
            Self::AdvertiseToRoute { slot, .. }
            | Self::AdvertiseToGateway { slot, .. }
            | Self::AdvertiseToLeafnode { slot, .. } => Some(slot),
            Self::Release { .. } | Self::RecountImports | Self::Discard(_) => None,
        }
    }
}

/// The unfinished jobs. One is finished before the next continues, and hundreds of leafnodes do not delay a route.
#[derive(Debug)]
pub(super) struct InterestJobs {
    cluster: VecDeque<Job>,
    local: VecDeque<Job>,
    leafnodes: VecDeque<Job>,
    /// The connections whose input waits for the next step.
    paused: Vec<u64>,
    /// For the new jobs and the input until the next `tick`.
    budget: Budget,
    step_items: usize,
}

impl Default for InterestJobs {
    fn default() -> Self {
        let [cluster, local, leafnodes] = Default::default();
        Self { cluster, local, leafnodes, paused: Vec::new(), budget: Budget::new(STEP_ITEMS), step_items: STEP_ITEMS }
    }
}

impl InterestJobs {
    pub(super) fn next_due_ns(&self) -> Option<u64> {
        let has_jobs = [&self.cluster, &self.local, &self.leafnodes].iter().any(|jobs| !jobs.is_empty());
        (has_jobs || !self.paused.is_empty()).then_some(0)
    }

    fn queue_for(&mut self, job: &Job) -> &mut VecDeque<Job> {
        match job {
            Job::AdvertiseToRoute { .. } | Job::AdvertiseToGateway { .. } => &mut self.cluster,
            Job::Release { .. } | Job::RecountImports | Job::Discard(_) => &mut self.local,
            Job::AdvertiseToLeafnode { .. } => &mut self.leafnodes,
        }
    }

    fn pop(&mut self) -> Option<Job> {
        self.cluster.pop_front().or_else(|| self.local.pop_front()).or_else(|| self.leafnodes.pop_front())
    }
}

impl Engine {
    /// Changes the size of the steps, so that a simulation with few subscriptions interrupts every job.
    pub fn set_interest_step(&mut self, items: usize) {
        self.interest_jobs.step_items = items.max(1);
        self.interest_jobs.budget = Budget::new(self.interest_jobs.step_items);
    }

    /// Call after a connection's input has changed its interest.
    pub(super) fn charge_fanout(&mut self, slot: u32) {
        let (jobs, fanout) = (&mut self.interest_jobs, self.leafnodes.take_fanout());
        jobs.budget.skip_many(fanout);
        if let Some(conn) = self.conns.get_mut(slot).filter(|_| fanout > 0 && jobs.budget.is_exhausted()) {
            conn.awaits_step = true;
            jobs.paused.push(conn.admission.cid);
        }
    }

    /// Runs a job as far as the budget allows, and queues the rest.
    pub(super) fn start_interest_job(&mut self, mut job: Job) {
        if let Some(conn) = job.advertised_slot().and_then(|slot| self.conns.get_mut(slot)) {
            conn.is_advertising = true;
        }
        let mut budget = self.interest_jobs.budget;
        if !self.advance_interest_job(&mut job, &mut budget) {
            self.interest_jobs.queue_for(&job).push_back(job);
        }
        self.interest_jobs.budget = budget;
    }

    pub(super) fn tick_interest_jobs(&mut self) {
        self.interest_jobs.budget = Budget::new(self.interest_jobs.step_items);
        self.leafnodes.take_fanout();
        if self.interest_jobs.next_due_ns().is_none() {
            return;
        }
        for cid in std::mem::take(&mut self.interest_jobs.paused) {
            self.conns.by_cid_mut(cid).into_iter().for_each(|conn| conn.awaits_step = false);
            self.resumed.push(cid);
        }
        let mut budget = self.interest_jobs.budget;
        while let Some(mut job) = self.interest_jobs.pop() {
            if !self.advance_interest_job(&mut job, &mut budget) {
                self.interest_jobs.queue_for(&job).push_front(job);
                break;
            }
            self.resumed.extend(job.advertised_slot().and_then(|slot| Some(self.conns.get(slot)?.admission.cid)));
        }
        self.run_deferred();
    }

    /// Returns whether the job is finished.
    fn advance_interest_job(&mut self, job: &mut Job, budget: &mut Budget) -> bool {
        let Self { conns, accounts, leafnodes, .. } = self;
        let is_finished = match job {
            Job::AdvertiseToRoute { slot, cursor } => {
                self.routes.advertise(conns, accounts, leafnodes, *slot, cursor, budget)
            }
            Job::AdvertiseToGateway { slot, cursor } => self.gateways.advertise(conns, accounts, *slot, cursor, budget),
            Job::AdvertiseToLeafnode { slot, cursor } => {
                leafnodes.advertise(conns, accounts, &self.subs, (*slot, cursor), budget)
            }
            Job::Discard(table) => table.discard_part(budget),
            Job::Release { slot } => self.release_part(*slot, budget),
            Job::RecountImports => self.recount_imported_interest(budget),
        };
        if let Some(conn) = job.advertised_slot().filter(|_| is_finished).and_then(|slot| self.conns.get_mut(slot)) {
            conn.is_advertising = false;
        }
        is_finished
    }

    /// Stops sending all interest to a connection that closes or begins anew.
    pub(super) fn cancel_advertising(&mut self, slot: u32) {
        if self.conns.get_mut(slot).is_some_and(|conn| std::mem::take(&mut conn.is_advertising)) {
            let InterestJobs { cluster, leafnodes, .. } = &mut self.interest_jobs;
            [cluster, leafnodes].into_iter().for_each(|jobs| jobs.retain(|job| job.advertised_slot() != Some(slot)));
        }
    }

    /// Ends the subscriptions of a connection that makes no further ones.
    pub(super) fn end_subs(&mut self, slot: u32) {
        let Some(conn) = self.conns.get(slot).filter(|conn| !conn.is_releasing) else { return };
        let (kind, account) = (conn.kind, conn.admission.account);
        let InterestJobs { budget, step_items, .. } = &mut self.interest_jobs;
        if budget.try_spend(conn.subs.len(), self.leafnodes.len(), FEW_SUBS.min(*step_items)) {
            self.drop_subs(slot);
            self.leafnodes.take_fanout();
            return;
        }
        // Requests follow a claim without matching it.
        self.claims_of(slot).into_iter().for_each(|claim| self.remove_sub(claim));
        self.subs.set_ended(slot, true);
        match kind == ConnKind::Client || kind.is_leaf() {
            true => self.accounts.invalidate_matches(account, b">"),
            false => self.accounts.invalidate_all_matches(),
        }
        self.conns.get_mut(slot).into_iter().for_each(|conn| conn.is_releasing = true);
        self.interest_jobs.local.push_back(Job::Release { slot });
    }

    fn release_part(&mut self, slot: u32, budget: &mut Budget) -> bool {
        while let Some(conn) = self.conns.get(slot).filter(|conn| !conn.subs.is_empty()) {
            let some: Vec<u32> = conn.subs.values().take(RELEASED_TOGETHER).copied().collect();
            for sub_id in some {
                if budget.is_exhausted() {
                    return false;
                }
                self.remove_sub(sub_id);
                budget.spend(1);
                budget.skip_many(self.leafnodes.take_fanout());
            }
        }
        self.subs.set_ended(slot, false);
        self.conns.on_released(slot);
        true
    }
}
