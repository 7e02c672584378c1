//! Orders the steps of a run: requests, commits, checkpoints, snapshots and faults.

use std::collections::VecDeque;

use natsfleet_streams::entry::EntryBuilder;
use natsfleet_streams::formats::Format;
use natsfleet_streams::store::{import, BlockStorage, Export, MemoryBlocks, StorageError};
use natsfleet_streams::stream::{Effects, Stream, CLOCK_STEP_NS};
use serde_json::json;

use super::acknowledged::consumer_states;
use super::clients::{Clients, Reference};
use super::clock::{HOUR, MS, SECOND, START_NS};
use super::outcome::ReplayOutcome;
use super::publishes::Moment;
use super::replica::{draw_files, draw_setup, Remedy, Replica, BLOCK_BYTES_MAX};
use super::stream_configs;
use crate::raft::{Failure, FaultyBlocks};
use crate::rng::SimRng;

/// A replica that needs more polls than this to finish a repair is stuck.
const POLLS_MAX: usize = 2000;
const CHUNK_BYTES: usize = 2000;

/// A snapshot that the leader is sending to the follower.
#[derive(Debug)]
struct Transfer {
    export: Export,
    received: FaultyBlocks,
}

/// The faults of a run, apart from crashes.
#[derive(Debug, Clone, Copy)]
struct Faults {
    has_damage: bool,
    has_io_errors: bool,
}

struct World {
    rng: SimRng,
    faults: Faults,
    is_traced: bool,
    now_ns: i64,
    format: Format,
    clients: Clients,
    reference: Reference,
    replicas: [Replica; 2],
    leader: usize,
    /// The committed entries, and the reference's running hash after each.
    log: Vec<Vec<u8>>,
    hashes: Vec<u64>,
    uncommitted: VecDeque<Vec<u8>>,
    transfer: Option<Transfer>,
}

/// Runs the simulation for `steps` steps. A traced run prints each of them.
pub fn simulate_replay(seed: u64, steps: usize, is_traced: bool) -> Result<ReplayOutcome, Failure> {
    let fail = |step| move |message| Failure { seed, step, message };
    let mut world = World::new(seed, is_traced).map_err(fail(0))?;
    let (bulk_step, last_tenth) = (world.rng.below(steps * 8 / 10), steps - steps / 10);
    for step in 0..steps {
        world.trace(|| format!("step {step}"));
        world.clients.may_seal = step >= last_tenth;
        if step == bulk_step { world.load_and_thin_out() } else { world.step() }.map_err(fail(step))?;
    }
    world.finish().map_err(fail(steps))
}

fn blame(at: usize) -> impl Fn(String) -> String {
    move |message| format!("replica {at}: {message}")
}

impl World {
    fn new(seed: u64, is_traced: bool) -> Result<Self, String> {
        let mut rng = SimRng::new(seed);
        let format = Format::ALL[rng.below(Format::ALL.len())];
        let drawn = stream_configs::draw_new(format, &mut rng);
        let config = serde_json::from_value(drawn.clone()).map_err(|error| error.to_string())?;
        let mut open = || Replica::open(draw_files(&mut rng), &config, &mut rng).map(|(replica, _)| replica);
        let replicas = [open()?, open()?];
        let opened = Stream::open(draw_setup(&mut rng), config, MemoryBlocks::default());
        let mut world = Self {
            faults: Faults { has_damage: rng.percent(25), has_io_errors: rng.percent(35) },
            clients: Clients::new(drawn, rng.bits()),
            reference: opened.map_err(|error| error.to_string())?.0,
            rng,
            is_traced,
            now_ns: START_NS,
            format,
            replicas,
            leader: 0,
            log: Vec::new(),
            hashes: Vec::new(),
            uncommitted: VecDeque::new(),
            transfer: None,
        };
        world.trace(|| format!("{format:?} {:?} {}", world.faults, world.clients.config));
        world.elect()?;
        // The configuration is the first entry of every log.
        world.flush().map(|()| world)
    }

    fn trace(&self, describe: impl FnOnce() -> String) {
        if self.is_traced {
            eprintln!("{}", describe());
        }
    }

    fn moment(&self) -> Moment {
        let totals = self.reference.store().totals();
        Moment { now_ns: self.now_ns, format: self.format, first_seq: totals.first_seq, last_seq: totals.last_seq }
    }

    fn step(&mut self) -> Result<(), String> {
        self.advance_clock();
        for _ in 0..self.rng.between(1, 3) {
            let moment = self.moment();
            self.clients.act(&mut self.reference, &moment);
        }
        self.serve()?;
        if self.rng.percent(70) {
            let count = self.rng.between(0, self.uncommitted.len()).max(self.uncommitted.len() * self.rng.below(2));
            self.commit(count)?;
        }
        if self.rng.percent(50) {
            let count = self.rng.between(1, 12);
            self.apply(1 - self.leader, count)?;
        }
        self.continue_transfer()?;
        let at = self.rng.below(2);
        self.disturb(at)?;
        for at in 0..2 {
            self.poll_repair(at)?;
            if self.replicas[at].blocks.has_crashed() {
                self.crash(at)?;
            }
        }
        Ok(())
    }

    fn advance_clock(&mut self) {
        let step_ns = match self.rng.below(200) {
            0 => [-7 * SECOND, -4 * HOUR, 4 * HOUR][self.rng.below(3)],
            1 => -2 * SECOND,
            2..20 => self.rng.below(3000) as i64 * MS,
            _ => self.rng.below(60) as i64 * MS,
        };
        self.now_ns += step_ns;
        if step_ns.abs() > CLOCK_STEP_NS {
            self.trace(|| format!("the clock is stepped by {step_ns}"));
            let Replica { stream, out, .. } = &mut self.replicas[self.leader];
            stream.set_leader(false, self.now_ns, out);
            stream.shift_consumer_timers(step_ns);
            stream.set_leader(true, self.now_ns, out);
            self.clients.on_leader_change();
        }
    }

    /// Lets the leader handle the clients' requests, and propose one entry.
    fn serve(&mut self) -> Result<(), String> {
        let mut entry = EntryBuilder::new(self.now_ns).with_format(self.format);
        entry.push_records(&std::mem::take(&mut self.replicas[self.leader].out.propose));
        while let Some(input) = self.clients.inputs.pop_front() {
            self.trace(|| format!("  {input:?}").chars().take(1500).collect());
            self.replicas[self.leader].receive(input, &mut entry, self.format, self.now_ns);
        }
        self.replicas[self.leader].serve(&mut entry, self.now_ns);
        if !entry.is_empty() {
            self.replicas[self.leader].stream.record_outcome(&mut entry);
            self.replicas[self.leader].stream.record_epoch(&mut entry, self.format);
            self.uncommitted.push_back(entry.into_bytes());
        }
        self.clients.receive(&mut self.replicas[self.leader].out, None)
    }

    fn append(&mut self, data: Vec<u8>) -> Result<(), String> {
        self.reference.check_entry(&data)?;
        self.reference.apply(self.log.len() as u64 + 1, &data, &mut Effects::default());
        self.clients.on_committed(&mut self.reference);
        if self.is_traced {
            let (index, totals) = (self.reference.applied(), self.reference.store().totals());
            eprintln!("commit {index}: {totals:?}{}", consumer_states(&mut self.reference));
        }
        self.hashes.push(self.reference.running_hash());
        self.log.push(data);
        self.clients.outcome.entries += 1;
        Ok(())
    }

    /// Commits the oldest proposals, and lets the leader apply and answer each.
    fn commit(&mut self, count: usize) -> Result<(), String> {
        for data in self.uncommitted.drain(..count).collect::<Vec<_>>() {
            self.append(data)?;
            self.apply(self.leader, 1)?;
            let leader = &mut self.replicas[self.leader];
            let is_current = leader.stream.applied() == self.reference.applied();
            self.clients.receive(&mut leader.out, is_current.then_some(&mut self.reference))?;
        }
        Ok(())
    }

    /// Commits all that the clients have sent.
    fn flush(&mut self) -> Result<(), String> {
        self.serve()?;
        self.commit(self.uncommitted.len())
    }

    /// Passes up to `count` further entries to a replica.
    fn apply(&mut self, at: usize, count: usize) -> Result<(), String> {
        let (replica, outcome) = (&mut self.replicas[at], &mut self.clients.outcome);
        let from = replica.stream.last_committed() as usize;
        let entries = &self.log[from..self.log.len().min(from.saturating_add(count))];
        if self.rng.percent(30) {
            replica.plan_blocks(entries, &mut self.rng);
        }
        let last = (from + entries.len()) as u64;
        for (index, data) in (from as u64 + 1..).zip(entries) {
            replica.stream.apply_within(
                replica.stream.store().begin_step(0),
                index,
                &data.to_vec().into(),
                &mut replica.out,
            );
            outcome.replayed += usize::from(index <= replica.applied_max);
            replica.applied_max = replica.applied_max.max(index);
            if index == last || self.rng.percent(70) {
                outcome.pauses += replica.finish_applying(self.now_ns, &mut self.rng).map_err(blame(at))?;
            }
            if replica.stream.applied() == index && replica.stream.running_hash() != self.hashes[index as usize - 1] {
                let found = format!("{:?}{}", replica.stream.store().totals(), consumer_states(&mut replica.stream));
                return Err(blame(at)(format!("entry {index} has another result than at first: {found}")));
            }
        }
        replica.stream.store().evict_indexes();
        if at != self.leader {
            replica.out.clear();
        }
        Ok(())
    }

    /// Does something to the files or the role of a replica.
    fn disturb(&mut self, at: usize) -> Result<(), String> {
        let (kind, rng, replica) = (self.rng.below(100), &mut self.rng, &mut self.replicas[at]);
        if self.is_traced {
            let (applied, files) = (replica.stream.applied(), replica.blocks.list().unwrap_or_default());
            eprintln!("disturbance {kind} of replica {at} at entry {applied}, with {files:?}");
        }
        if kind % 3 == 0 {
            replica.advance_rewrite(kind % 4 == 0);
        }
        match kind {
            0..6 => replica.checkpoint(&mut self.clients.outcome),
            6..36 => replica.advance_checkpoint(),
            36..44 => replica.blocks.crash_after(rng.below(14)),
            44..48 => return self.crash(at),
            48..54 => return self.compare(at),
            54..57 => {
                let Replica { stream, out, .. } = &mut self.replicas[self.leader];
                stream.set_transferring(rng.percent(50), out);
                return self.serve().and_then(|()| self.elect());
            }
            57..59 if self.transfer.is_none() => {
                let export = self.replicas[self.leader].stream.export();
                self.transfer = export.ok().map(|export| Transfer { export, received: draw_files(rng) });
            }
            59 if at != self.leader && rng.percent(40) => {
                // A replica that is added applies the log from its start.
                let blocks = draw_files(rng);
                return self.replace_files(at, blocks);
            }
            60 if self.format < Format::NEWEST => {
                self.format = if self.format == Format::V1 && rng.percent(50) { Format::V2 } else { Format::NEWEST };
            }
            61..63 if self.faults.has_io_errors => replica.blocks.fail_writes(StorageError::Full),
            63..65 if self.faults.has_io_errors => replica.blocks.fail_reads(),
            65..67 if self.faults.has_damage => {
                replica.has_damage |= replica.blocks.damage_message_file(rng).is_some();
            }
            67..69 => {
                let Replica { stream, out, .. } = &mut self.replicas[self.leader];
                stream.request_digest(0, out);
            }
            69..100 => replica.blocks.end_io_errors(),
            _ => {}
        }
        Ok(())
    }

    /// Ends a replica's process, by a kill or a power failure, and starts another on its files.
    fn crash(&mut self, at: usize) -> Result<(), String> {
        let (old, rng) = (&self.replicas[at], &mut self.rng);
        let (blocks, is_power_failure) = (old.blocks.clone(), rng.percent(50));
        blocks.end_process();
        if is_power_failure {
            blocks.lose_power(rng);
        }
        // Both checkpoints are intact once this process has written two.
        let falls_back = old.checkpoints >= 2 && rng.percent(25) && blocks.damage_newer_checkpoint(rng);
        let (mut replica, warnings) = Replica::open(blocks, self.reference.config(), rng).map_err(blame(at))?;
        (replica.released, replica.applied_max, replica.has_damage) = (old.released, old.applied_max, old.has_damage);
        let opened = replica.stream.applied();
        self.trace(|| {
            let files = replica.blocks.list().unwrap_or_default();
            format!("replica {at} restarts at {opened}; power {is_power_failure}, {warnings:?}, {files:?}")
        });
        if opened < replica.released {
            return Err(blame(at)(format!("it opens at entry {opened}, but has released {}", replica.released)));
        }
        // An index that could not be read is written again, and the checkpoint before that then needs its block.
        let is_expected = |warning: &String| self.faults.has_io_errors && warning.ends_with("rebuilt from its block");
        let is_quiet = warnings.iter().all(is_expected);
        if !is_quiet && !replica.has_damage && !falls_back && replica.blocks.has_intact_checkpoints() {
            return Err(blame(at)(format!("it reports {warnings:?} although no file was damaged")));
        }
        replica.stream.begin_replay(self.log.len() as u64);
        self.replicas[at] = replica;
        self.clients.outcome.crashes += 1;
        self.clients.outcome.fallbacks += usize::from(falls_back);
        if at == self.leader {
            self.transfer = None;
            return self.elect();
        }
        Ok(())
    }

    fn replace_files(&mut self, at: usize, blocks: FaultyBlocks) -> Result<(), String> {
        let (replica, _) = Replica::open(blocks, self.reference.config(), &mut self.rng).map_err(blame(at))?;
        self.trace(|| format!("replica {at} gets new files, at entry {}", replica.stream.applied()));
        let old = std::mem::replace(&mut self.replicas[at], replica);
        self.clients.outcome.index_loads += old.blocks.index_cache().loads() as usize;
        Ok(())
    }

    /// Sends a few chunks of the snapshot, while both replicas go on applying entries.
    fn continue_transfer(&mut self) -> Result<(), String> {
        for _ in 0..self.rng.below(4) {
            let Some(mut transfer) = self.transfer.take() else { break };
            let leader = &mut self.replicas[self.leader];
            match leader.stream.next_chunk(&mut transfer.export, CHUNK_BYTES) {
                Ok(Some(chunk)) => {
                    import(&mut transfer.received, &chunk).map_err(|error| error.to_string())?;
                    self.transfer = Some(transfer);
                }
                Ok(None) => {
                    leader.stream.end_export(transfer.export);
                    let has_damage = leader.has_damage;
                    self.replace_files(1 - self.leader, transfer.received)?;
                    self.replicas[1 - self.leader].has_damage = has_damage;
                    self.clients.outcome.snapshots += 1;
                }
                Err(_) if leader.has_damage || self.faults.has_io_errors || leader.blocks.has_crashed() => {
                    leader.stream.end_export(transfer.export)
                }
                Err(error) => return Err(format!("a snapshot fails although no file was damaged: {error}")),
            }
        }
        Ok(())
    }

    /// Ends the leader's term, in which some proposals are lost, and lets either replica lead the next one.
    fn elect(&mut self) -> Result<(), String> {
        let old = &mut self.replicas[self.leader];
        old.stream.set_leader(false, self.now_ns, &mut old.out);
        old.out.clear();
        self.transfer.take().into_iter().for_each(|transfer| old.stream.end_export(transfer.export));
        let kept = self.rng.between(0, self.uncommitted.len());
        std::mem::take(&mut self.uncommitted).into_iter().take(kept).try_for_each(|data| self.append(data))?;
        self.leader = self.rng.below(2);
        self.trace(|| format!("replica {} is elected", self.leader));
        self.catch_up(self.leader)?;
        let Replica { stream, out, .. } = &mut self.replicas[self.leader];
        out.clear();
        stream.set_leader(true, self.now_ns, out);
        stream.propose_initial_config(out);
        self.clients.on_leader_change();
        Ok(())
    }

    /// Ends a replica's read and write errors, lets it apply the whole log, and compares it. It must not be leading.
    fn catch_up(&mut self, at: usize) -> Result<(), String> {
        self.replicas[at].blocks.clear_faults();
        let mut verified_after = None;
        for _ in 0..POLLS_MAX {
            self.apply(at, usize::MAX)?;
            // Damage to a removed record of the active block needs no repair, but every scan has it examined.
            let repairs = Some(self.clients.outcome.repairs);
            if self.replicas[at].has_damage && !self.replicas[at].stream.needs_repair() && verified_after != repairs {
                verified_after = repairs;
                let mut next = Some(0);
                while let Some(from) = next {
                    next = self.replicas[at].stream.verify(from);
                }
            }
            if !self.replicas[at].stream.needs_repair() {
                return self.compare(at);
            }
            self.advance_repair(at)?;
        }
        Err(blame(at)(format!("its repair does not end: {}", self.replicas[at].describe_damage())))
    }

    fn poll_repair(&mut self, at: usize) -> Result<(), String> {
        if self.advance_repair(at)? && at == self.leader {
            self.transfer = None;
            return self.elect();
        }
        Ok(())
    }

    /// Returns true if the repair has replaced the replica's stream.
    fn advance_repair(&mut self, at: usize) -> Result<bool, String> {
        let replica = &mut self.replicas[at];
        if !replica.stream.needs_repair() {
            return Ok(false);
        }
        replica.check_invariants().map_err(blame(at))?;
        match replica.poll_repair(&mut self.reference, &mut self.clients.outcome) {
            None => return Ok(false),
            Some(Remedy::Reopen) => {
                replica.blocks.end_process();
                let (stream, blocks) = (&replica.stream, replica.blocks.clone());
                let opened = Stream::open(stream.setup().clone(), stream.config().clone(), blocks);
                replica.stream = opened.map_err(|error| blame(at)(error.to_string()))?.0;
                replica.stream.examine_indexes().map_err(|error| blame(at)(error.to_string()))?;
                replica.checkpoints = 0;
            }
            Some(Remedy::Rebuild) => {
                let mut blocks = draw_files(&mut self.rng);
                copy(&mut self.reference, &mut blocks).map_err(|error| error.to_string())?;
                self.replace_files(at, blocks)?;
            }
        }
        Ok(true)
    }

    /// Compares a replica with the reference and the responses, if it has applied the whole log and can be read.
    fn compare(&mut self, at: usize) -> Result<(), String> {
        let replica = &mut self.replicas[at];
        replica.blocks.end_io_errors();
        replica.check_invariants().map_err(blame(at))?;
        if replica.stream.applied() < self.reference.applied() || replica.stream.needs_repair() {
            return Ok(());
        }
        self.clients.outcome.comparisons += 1;
        match self.clients.acknowledged.compare(&mut replica.stream, &mut self.reference) {
            // The comparison may be the first to read a damaged record.
            Err(_) if replica.has_damage && replica.stream.needs_repair() => Ok(()),
            compared => compared.map_err(blame(at)),
        }
    }

    /// Fills several blocks and removes most of their messages, so that every run seals, compresses, evicts and compacts.
    fn load_and_thin_out(&mut self) -> Result<(), String> {
        self.elect()?;
        self.flush()?;
        self.clients.command(json!({"update": {"config": stream_configs::without_limits(&self.clients.config)}}));
        self.flush()?;
        let (moment, first) = (self.moment(), self.reference.store().totals().last_seq + 1);
        self.clients.load(3 * BLOCK_BYTES_MAX, &moment);
        self.flush()?;
        // Eviction takes two rounds.
        for _ in 0..2 {
            self.replicas[self.leader].checkpoint(&mut self.clients.outcome);
            self.replicas[self.leader].stream.store().evict_indexes();
        }
        // A new record can follow a damaged one, and compaction waits for its repair.
        for _ in 0..POLLS_MAX {
            self.poll_repair(self.leader)?;
        }
        let starts = (first..self.reference.store().totals().last_seq).step_by(10);
        let remove: Vec<_> = starts.map(|first| json!({"first": first + 1, "last": first + 9})).collect();
        self.clients.command(json!({"end_batch": {"remove": remove}}));
        self.flush()?;
        for _ in 0..2 {
            self.replicas[self.leader].checkpoint(&mut self.clients.outcome);
        }
        self.clients.command(json!({"update": {"config": self.clients.config}}));
        Ok(())
    }

    /// Lets both replicas crash once more and complete their secure deletes, and compares them a last time.
    fn finish(mut self) -> Result<ReplayOutcome, String> {
        self.flush()?;
        for at in 0..2 {
            self.crash(at)?;
        }
        let Replica { stream, out, .. } = &mut self.replicas[self.leader];
        stream.set_leader(false, self.now_ns, out);
        for at in 0..2 {
            self.catch_up(at)?;
            // One checkpoint overwrites deleted messages in only a few compressed blocks.
            for round in 0..20 {
                if round < 3 || self.replicas[at].stream.store().is_erasing() {
                    self.replicas[at].checkpoint(&mut self.clients.outcome);
                }
            }
            self.clients.acknowledged.check_erased(&self.replicas[at].blocks).map_err(blame(at))?;
            self.compare(at)?;
            self.clients.outcome.index_loads += self.replicas[at].blocks.index_cache().loads() as usize;
        }
        let outcome = self.clients.outcome;
        match [outcome.seals, outcome.compressions, outcome.compactions, outcome.index_loads].contains(&0) {
            true => Err(format!("the run has not sealed, compressed, compacted and evicted: {outcome:?}")),
            false => Ok(outcome),
        }
    }
}

/// Copies a stream's state into empty files.
fn copy(from: &mut Reference, to: &mut FaultyBlocks) -> Result<(), StorageError> {
    let mut export = from.export()?;
    while let Some(chunk) = from.next_chunk(&mut export, usize::MAX)? {
        import(to, &chunk)?;
    }
    from.end_export(export);
    Ok(())
}
