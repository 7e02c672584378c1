//! The simulated machines, with their processes, threads and background tasks.
//!
//! The engine calls back into this module, so no thread or task runs while the world is locked.

use std::fs::File;
use std::io;
use std::os::fd::RawFd;
use std::panic::{catch_unwind, resume_unwind, AssertUnwindSafe};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use natsfleet_core::collections::hash::Rng;
use natsfleet_driver::host::{DiskSize, FileChange, NextTurn, Simulator, Turns};
use natsfleet_driver::steps::SharedThread;
use natsfleet_driver::sys::{lock, Waker};

use super::disk::Disk;

/// The time of an iteration of a thread that its own process waits for.
const JOINED_TURN_NS: u64 = 10_000;

static WORLD: Mutex<Option<World>> = Mutex::new(None);

/// The payload with which a planned power cut unwinds the code that it interrupts.
pub(super) struct PowerCut;

pub(super) struct Machine {
    pub disk: Disk,
    pub clock_offset_ns: i64,
    pub changes_until_power_cut: Option<u32>,
}

struct Task {
    due_ns: u64,
    queue: Option<usize>,
    run: Box<dyn FnOnce() + Send>,
}

struct Process {
    machine: usize,
    /// This is ahead of the virtual clock while an fsync blocks one of the threads.
    clock_ns: u64,
    /// In the order in which they are due.
    tasks: Vec<Task>,
    task_queued: Arc<Waker>,
}

struct Thread {
    process: usize,
    input_fd: RawFd,
    /// `None` stands for the thread pools.
    kind: Option<SharedThread>,
    /// Empty during a turn, and once the thread has ended.
    turns: Option<Box<dyn Turns>>,
}

pub(super) struct World {
    rng: Rng,
    origin: Instant,
    epoch_ns: i64,
    pub machines: Vec<Machine>,
    processes: Vec<Process>,
    threads: Vec<Thread>,
    current: usize,
    now_ns: u64,
    is_in_turn: bool,
}

pub(super) fn create(seed: u64, epoch_ns: i64) {
    *lock(&WORLD) = Some(World {
        rng: Rng::new(seed),
        origin: Instant::now(),
        epoch_ns,
        machines: Vec::new(),
        processes: Vec::new(),
        threads: Vec::new(),
        current: 0,
        now_ns: 0,
        is_in_turn: false,
    });
}

pub(super) fn with_world<T>(action: impl FnOnce(&mut World) -> T) -> T {
    action(lock(&WORLD).as_mut().expect("the simulator has been started"))
}

impl World {
    pub(super) fn add_machine(&mut self, directory: PathBuf) -> usize {
        self.machines.push(Machine { disk: Disk::new(directory), clock_offset_ns: 0, changes_until_power_cut: None });
        self.machines.len() - 1
    }

    pub(super) fn add_process(&mut self, machine: usize) -> io::Result<usize> {
        let (number, task_queued) = (self.processes.len(), Arc::new(Waker::new()?));
        let (input_fd, pools) = (task_queued.fd(), Box::new(Pools(Arc::clone(&task_queued))));
        self.processes.push(Process { machine, clock_ns: 0, tasks: Vec::new(), task_queued });
        self.threads.push(Thread { process: number, input_fd, kind: None, turns: Some(pools) });
        Ok(number)
    }

    pub(super) fn enter(&mut self, process: usize, now_ns: u64) {
        (self.current, self.now_ns) = (process, now_ns);
        self.process().clock_ns = self.process().clock_ns.max(now_ns);
    }

    pub(super) fn list_threads(&self, process: usize) -> Vec<(usize, RawFd)> {
        let own = self.threads.iter().enumerate().filter(|(_, thread)| thread.process == process);
        own.map(|(number, thread)| (number, thread.input_fd)).collect()
    }

    pub(super) fn cut_power(&mut self, machine: usize) -> io::Result<usize> {
        self.machines[machine].changes_until_power_cut = None;
        self.machines[machine].disk.cut_power(&mut self.rng)
    }

    fn process(&mut self) -> &mut Process {
        &mut self.processes[self.current]
    }

    fn machine(&mut self) -> &mut Machine {
        &mut self.machines[self.processes[self.current].machine]
    }

    /// Most delays are near the disk's latency, and a few are many times as long.
    fn draw_delay_ns(&mut self) -> u64 {
        let factor = if self.rng.below(32) == 0 { 20 } else { 1 };
        factor * self.machine().disk.latency_ns * u64::from(50 + self.rng.below(100)) / 100
    }

    fn take_task(&mut self, is_wanted: impl FnOnce(&Task, u64) -> bool) -> Option<Task> {
        let Process { tasks, clock_ns, .. } = self.process();
        tasks.first().is_some_and(|task| is_wanted(task, *clock_ns)).then(|| tasks.remove(0))
    }

    fn is_power_cut_due(&mut self) -> bool {
        let is_in_turn = self.is_in_turn;
        let Some(left) = self.machine().changes_until_power_cut.as_mut().filter(|_| is_in_turn) else { return false };
        std::mem::replace(left, left.saturating_sub(1)) == 0
    }
}

/// The thread pools of a process. A task runs as a whole when its time is up, and blocks no other thread.
struct Pools(Arc<Waker>);

impl Turns for Pools {
    fn input_fd(&self) -> RawFd {
        self.0.fd()
    }

    fn take_turn(&mut self) -> NextTurn {
        self.0.reset();
        let now_ns = with_world(|world| world.process().clock_ns);
        if let Some(task) = with_world(|world| world.take_task(|task, now_ns| task.due_ns <= now_ns)) {
            (task.run)();
        }
        with_world(|world| {
            world.process().clock_ns = now_ns;
            world.process().tasks.first().map(|task| Duration::from_nanos(task.due_ns.saturating_sub(now_ns))).into()
        })
    }
}

fn run_turn(thread: usize) -> std::thread::Result<NextTurn> {
    let Some(mut turns) = with_world(|world| world.threads[thread].turns.take()) else { return Ok(NextTurn::Never) };
    let next = catch_unwind(AssertUnwindSafe(|| turns.take_turn()));
    if !matches!(next, Ok(NextTurn::Never)) {
        with_world(|world| world.threads[thread].turns = Some(turns));
    }
    next
}

/// Returns for how long the disk still blocks the thread, and when it needs its next turn.
pub(super) fn take_turn(thread: usize) -> Result<(u64, NextTurn), PowerCut> {
    with_world(|world| world.is_in_turn = true);
    let next = run_turn(thread);
    let blocked_ns = with_world(|world| {
        world.is_in_turn = false;
        match world.threads[thread].kind {
            Some(SharedThread::StreamWorker) => world.process().clock_ns - world.now_ns,
            _ => 0,
        }
    });
    match next {
        Ok(next) => Ok((blocked_ns, next)),
        Err(payload) if payload.is::<PowerCut>() => Err(PowerCut),
        Err(payload) => resume_unwind(payload),
    }
}

/// A killed process runs no destructors. Only its sockets must close.
pub(super) fn kill(process: usize) {
    let with_sockets = with_world(|world| {
        std::mem::forget(std::mem::take(&mut world.processes[process].tasks));
        let own = world.threads.iter_mut().filter(|thread| thread.process == process);
        let (with_sockets, others): (Vec<_>, Vec<_>) = own
            .map(|thread| (thread.kind, thread.turns.take()))
            .partition(|(kind, _)| matches!(kind, Some(SharedThread::Forwarding)));
        std::mem::forget(others);
        with_sockets
    });
    drop(with_sockets);
}

/// The engine's view of the machine on which the current process runs.
pub(super) struct Machines;

impl Simulator for Machines {
    fn now(&self) -> Instant {
        with_world(|world| world.origin + Duration::from_nanos(world.process().clock_ns))
    }

    fn wall_ns(&self) -> i64 {
        with_world(|world| world.epoch_ns + world.process().clock_ns as i64 + world.machine().clock_offset_ns)
    }

    fn boot_ns(&self) -> i64 {
        with_world(|world| world.process().clock_ns as i64)
    }

    fn fill_random(&self, bytes: &mut [u8]) {
        with_world(|world| bytes.fill_with(|| world.rng.next_u64() as u8));
    }

    fn start_thread(&self, kind: SharedThread, turns: Box<dyn Turns>) -> usize {
        let input_fd = turns.input_fd();
        with_world(|world| {
            world.threads.push(Thread { process: world.current, input_fd, kind: Some(kind), turns: Some(turns) });
            world.threads.len() - 1
        })
    }

    fn join(&self, thread: usize) {
        while !matches!(run_turn(thread).unwrap_or_else(|payload| resume_unwind(payload)), NextTurn::Never) {
            self.run_task();
            with_world(|world| world.process().clock_ns += JOINED_TURN_NS);
        }
    }

    fn queue_task(&self, queue: Option<usize>, run: Box<dyn FnOnce() + Send>) {
        with_world(|world| {
            let drawn_ns = world.draw_delay_ns() + world.process().clock_ns;
            let Process { tasks, task_queued, .. } = world.process();
            let before = tasks.iter().rfind(|task| queue.is_some() && task.queue == queue);
            let due_ns = before.map_or(drawn_ns, |task| task.due_ns.max(drawn_ns));
            tasks.insert(tasks.partition_point(|task| task.due_ns <= due_ns), Task { due_ns, queue, run });
            task_queued.wake();
        });
    }

    fn run_task(&self) -> bool {
        let Some(task) = with_world(|world| world.take_task(|_, _| true)) else { return false };
        with_world(|world| world.process().clock_ns = world.process().clock_ns.max(task.due_ns));
        (task.run)();
        true
    }

    fn before_change(&self, file: &File, change: FileChange) -> io::Result<()> {
        if std::thread::panicking() {
            return Err(io::Error::other("the machine has no power"));
        }
        if with_world(World::is_power_cut_due) {
            resume_unwind(Box::new(PowerCut));
        }
        with_world(|world| {
            if matches!(change, FileChange::Sync) {
                world.process().clock_ns += world.draw_delay_ns();
            }
            world.machine().disk.before_change(file, change)
        })
    }

    fn disk_size(&self) -> DiskSize {
        with_world(|world| world.machine().disk.size())
    }
}
