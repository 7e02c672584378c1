//! Connects the worker to its scheduler: lends the worker's parts, raises the events, and starts the jobs that belong to
//! no single request.

use std::future::Future;
use std::sync::Arc;

use natsfleet_driver::steps::Activity;
use natsfleet_streams::api::ApiError;

use crate::api_reads::ReadContext;
use crate::interface::Reply;
use crate::maintenance::checkpoints::{self, Checkpoints};
use crate::maintenance::rewrites;
use crate::maintenance::tiers::{self, Tiers};
use crate::replicas::jobs::{HasPart, HasStreams};
use crate::replicas::proposer::DELAY_NS;
use crate::replicas::queries::count_pending;
use crate::replicas::table::{Replicas, WantedJob};
use crate::replication::leader_transfer::LeaderTransfers;
use crate::scheduler::{Event, Host, Job, Owner, Scheduler, Wait};
use crate::storage::background::REWRITE_THREADS;
use crate::storage::wal::Raft;
use crate::worker::file_checks::FileChecks;
use crate::worker::{State, StreamWorker};

/// Interval of the file checks, and of the retries of membership changes and rebuilds.
pub(super) const UPKEEP_NS: u64 = 500_000_000;

impl Host for StreamWorker {
    fn scheduler(&mut self) -> &mut Scheduler<Self> {
        &mut self.scheduler
    }

    fn work_of(&self, group: u32) -> u64 {
        self.replicas.work_of(group)
    }
}

impl HasStreams for StreamWorker {
    fn streams(&mut self) -> (&mut Raft, &mut Replicas) {
        (&mut self.raft, &mut self.replicas)
    }
}

impl HasPart<Checkpoints> for StreamWorker {
    fn part(&mut self) -> (&mut Checkpoints, &mut Raft, &mut Replicas) {
        (&mut self.checkpoints, &mut self.raft, &mut self.replicas)
    }
}

impl HasPart<LeaderTransfers> for StreamWorker {
    fn part(&mut self) -> (&mut LeaderTransfers, &mut Raft, &mut Replicas) {
        (&mut self.transfers, &mut self.raft, &mut self.replicas)
    }
}

impl HasPart<Tiers> for StreamWorker {
    fn part(&mut self) -> (&mut Tiers, &mut Raft, &mut Replicas) {
        (&mut self.tiers, &mut self.raft, &mut self.replicas)
    }
}

/// Events and turns.
impl StreamWorker {
    pub(super) fn receive_signals(&mut self) {
        for event in self.signals.take() {
            if let Event::Io(group) = event {
                self.replicas.on_loaded(group);
            }
            self.scheduler.wake(event);
        }
    }

    pub(super) fn renew_output(&mut self) {
        let has_backlog = self.exchange.has_output_backlog();
        self.direct_gets.renew(has_backlog);
        if !has_backlog {
            self.scheduler.wake(Event::OutputRoom);
        }
    }

    /// A read that a packet has confirmed is answered here, and does not wait for the fsync.
    pub(super) fn run_jobs_before_commit(&mut self) {
        self.raft.changed_groups().iter().for_each(|&group| self.scheduler.wake(Event::Advanced(group)));
        self.give_turns();
    }

    pub(super) fn run_jobs_after_commit(&mut self) {
        if self.state != State::Halted {
            self.answer_api_reads();
            self.scheduler.wake(Event::Commit);
            self.give_turns();
        }
    }

    fn give_turns(&mut self) {
        self.receive_signals();
        self.replicas.take_wanted_jobs().into_iter().for_each(|wanted| self.start_wanted(wanted));
        self.run_jobs();
    }
}

/// The jobs of streams and accounts.
impl StreamWorker {
    /// Starts a job whose result is the response to a request.
    pub(super) fn respond_from_job<F: Future<Output = Result<Reply, ApiError>> + Send + 'static>(
        &mut self,
        group: u32,
        request_id: u64,
        start: impl FnOnce(Job<Self>) -> F,
    ) {
        let events = Arc::clone(&self.events);
        self.spawn(self.replicas.owner(group), |job| {
            let result = start(job);
            async move { events.respond(request_id, result.await) }
        });
    }

    fn start_wanted(&mut self, wanted: WantedJob) {
        match wanted {
            WantedJob::Count { group, request_id, reply } => {
                self.respond_from_job(group, request_id, |job| async move { count_pending(&job, group, reply).await })
            }
            WantedJob::Skipped(group) => {
                self.scheduler.spawn_after(self.replicas.owner(group), Wait::YIELD, move |worker| {
                    let _step = Activity::Timers.enter_for(group);
                    worker.replicas.tick_stream(group).into_iter().for_each(|due| worker.propose_schedules(group, due));
                    worker.replicas.deliver_skipped(&worker.raft, group, worker.exchange.is_congested());
                    None
                })
            }
            WantedJob::Repair(group) => {
                self.scheduler.spawn_after(self.replicas.owner(group), Wait::YIELD, move |worker| worker.repair(group))
            }
            WantedJob::Tier(group) => tiers::wake(self, group),
            WantedJob::DelayedEntries => {
                self.scheduler.spawn_after(Owner::NODE, Wait::until(self.clock.elapsed_ns() + DELAY_NS), |worker| {
                    worker.replicas.end_delays();
                    None
                })
            }
        }
    }

    /// Follows a step of a long entry or read. The next step waits for the turn of a job, and then joins a commit.
    pub(super) fn end_step(&mut self, group: u32) {
        if let Some(wait) = self.replicas.end_step(group) {
            self.scheduler.spawn_after(self.replicas.owner(group), wait, move |worker| {
                worker.scheduler.charge(worker.replicas.grant_step(group));
                None
            });
        }
        let stream = self.replicas.get(group).map(|replica| replica.stream());
        if stream.is_none_or(|stream| !stream.is_busy() || stream.has_answers()) {
            // The next commit may make the stream busy again.
            self.run_waiters(Event::Free(group));
        }
    }

    pub(super) fn receive_direct_gets(&mut self, group: u32, records: &[u8]) {
        if self.direct_gets.receive(&mut self.raft, &mut self.replicas, group, records) {
            self.scheduler.spawn_after(self.replicas.owner(group), Wait::YIELD, move |worker| {
                worker.direct_gets.advance(&mut worker.raft, &mut worker.replicas, group)
            });
        }
    }

    fn answer_api_reads(&mut self) {
        let ctx = ReadContext { raft: &mut self.raft, replicas: &mut self.replicas, transfers: &self.transfers };
        for account in self.api_reads.admit(ctx) {
            let answer = move |Self { raft, replicas, transfers, api_reads, exchange, .. }: &mut Self| {
                api_reads.advance(ReadContext { raft, replicas, transfers }, exchange, account)
            };
            if let Some(wait) = answer(self) {
                self.scheduler.spawn_after(Owner { account, group: None }, wait, answer);
            }
        }
    }
}

/// The jobs of the node.
impl StreamWorker {
    /// Starts the jobs that run for as long as the worker does.
    pub(super) fn start_node_jobs(&mut self) {
        let steps: [fn(&mut Self) -> Wait; 7] = [
            checkpoints::start_next,
            |worker| {
                let all_open = worker.lifecycle.all_open() && !worker.meta.awaits_state;
                worker.checkpoints.reclaim(&mut worker.raft, &worker.replicas, all_open)
            },
            |worker| rewrites::review(&mut worker.checkpoints, worker.clock.elapsed_ns()),
            Self::start_next_snapshot,
            |worker| worker.scrubber.scan(&worker.raft, &mut worker.replicas, worker.space.is_full()),
            |worker| worker.scrubber.verify(&mut worker.replicas),
            |worker| worker.reencryption.run(&mut worker.raft, &worker.replicas, worker.space.is_full()),
        ];
        for step in steps {
            self.scheduler.spawn_after(Owner::NODE, Wait::YIELD, move |worker| Some(step(worker)));
        }
        self.scheduler.spawn_after(Owner::NODE, Wait::until(UPKEEP_NS), |worker| Some(worker.keep_up()));
        (0..REWRITE_THREADS).for_each(|_| self.spawn(Owner::NODE, rewrites::rewrite_queued));
    }

    fn keep_up(&mut self) -> Wait {
        let _step = Activity::Maintenance.enter();
        self.membership.retry(&mut self.raft, self.clock.elapsed_ns());
        self.retry_rebuilds();
        self.check_files(FileChecks::run);
        Wait::until(self.clock.elapsed_ns() + UPKEEP_NS)
    }
}
