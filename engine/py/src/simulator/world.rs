//! The simulated machines, with their processes, threads and background tasks.
//!
//! The engine calls back into this module, so no thread or task runs while the world is locked.

use std::fs::File;
use std::io;
use std::os::fd::RawFd;
use std::panic::{catch_unwind, resume_unwind, AssertUnwindSafe};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use natsfleet_core::collections::hash::Rng;
use natsfleet_core::connections::LinkActivity;
use natsfleet_driver::host::{DiskSize, FileChange, NextTurn, Simulator, Turns};
use natsfleet_driver::steps::SharedThread;
use natsfleet_driver::sys::{lock, Poll, Waker};

use super::disk::Disk;
use super::network::Network;
use super::scheduling::Actor;

/// The time of an iteration of a thread that its own process waits for.
const JOINED_TURN_NS: u64 = 10_000;
/// The time between two turns of a thread that is busy.
const BUSY_PAUSE_NS: u64 = 20_000;
/// This exceeds the number of threads and routes, so that one call of `epoll_wait` reports all of them.
const POLL_BATCH: usize = 1024;

static WORLD: Mutex<Option<World>> = Mutex::new(None);

/// The payload with which a planned power cut unwinds the code that it interrupts.
pub(super) struct PowerCut;

pub(super) struct Machine {
    pub disk: Disk,
    pub clock_offset_ns: i64,
    pub changes_until_power_cut: Option<u32>,
    power_cuts: u32,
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
    is_paused: bool,
}

struct Thread {
    process: usize,
    /// An fsync blocks the thread until then.
    blocked_until_ns: u64,
    /// `None` while it waits only for input.
    due_ns: Option<u64>,
    /// `None` stands for the thread pools.
    kind: Option<SharedThread>,
    /// Empty during a turn, and once the thread has ended.
    turns: Option<Box<dyn Turns>>,
}

pub(super) struct World {
    pub rng: Rng,
    pub poll: Poll,
    pub network: Network,
    origin: Instant,
    epoch_ns: i64,
    /// The time for which all machines have been suspended.
    pub skipped_ns: i64,
    pub machines: Vec<Machine>,
    processes: Vec<Process>,
    threads: Vec<Thread>,
    current: usize,
    pub now_ns: u64,
    is_in_turn: bool,
}

pub(super) fn create(seed: u64, epoch_ns: i64) -> io::Result<()> {
    *lock(&WORLD) = Some(World {
        rng: Rng::new(seed),
        poll: Poll::new(POLL_BATCH)?,
        network: Network::default(),
        origin: Instant::now(),
        epoch_ns,
        skipped_ns: 0,
        machines: Vec::new(),
        processes: Vec::new(),
        threads: Vec::new(),
        current: 0,
        now_ns: 0,
        is_in_turn: false,
    });
    Ok(())
}

pub(super) fn with_world<T>(action: impl FnOnce(&mut World) -> T) -> T {
    action(lock(&WORLD).as_mut().expect("the simulator has been started"))
}

impl World {
    pub(super) fn add_machine(&mut self, disk: Disk) -> usize {
        self.machines.push(Machine { disk, clock_offset_ns: 0, changes_until_power_cut: None, power_cuts: 0 });
        self.machines.len() - 1
    }

    pub(super) fn add_process(&mut self, machine: usize) -> io::Result<usize> {
        let (number, task_queued) = (self.processes.len(), Arc::new(Waker::new()?));
        self.add_thread(number, None, Box::new(Pools(Arc::clone(&task_queued))))?;
        self.processes.push(Process { machine, clock_ns: 0, tasks: Vec::new(), task_queued, is_paused: false });
        Ok(number)
    }

    fn add_thread(&mut self, process: usize, kind: Option<SharedThread>, turns: Box<dyn Turns>) -> io::Result<usize> {
        let number = self.threads.len();
        self.poll.add(turns.input_fd(), Actor::Thread(number).to_token(), true, false)?;
        self.threads.push(Thread { process, blocked_until_ns: 0, due_ns: Some(0), kind, turns: Some(turns) });
        Ok(number)
    }

    pub(super) fn set_paused(&mut self, process: usize, is_paused: bool) {
        self.processes[process].is_paused = is_paused;
    }

    pub(super) fn enter(&mut self, process: usize, now_ns: u64) {
        (self.current, self.now_ns) = (process, now_ns);
        self.process().clock_ns = self.process().clock_ns.max(now_ns);
    }

    pub(super) fn current_machine(&mut self) -> usize {
        self.process().machine
    }

    pub(super) fn wake_thread(&mut self, thread: usize) {
        self.threads[thread].due_ns = Some(0);
    }

    /// Returns the threads that need a turn, with its time.
    pub(super) fn list_due_threads(&self) -> impl Iterator<Item = (Actor, u64)> + '_ {
        self.threads.iter().enumerate().filter_map(|(number, thread)| {
            let may_run = |_: &u64| thread.turns.is_some() && !self.processes[thread.process].is_paused;
            Some((Actor::Thread(number), thread.due_ns.filter(may_run)?.max(thread.blocked_until_ns)))
        })
    }

    /// Only the stream worker waits for the fsyncs that have moved the clock of its process ahead.
    fn plan_turn(&mut self, number: usize, next: NextTurn) {
        let (clock_ns, thread) = (self.process().clock_ns, &mut self.threads[number]);
        let is_worker = matches!(thread.kind, Some(SharedThread::StreamWorker));
        thread.blocked_until_ns = if is_worker { clock_ns } else { self.now_ns };
        thread.due_ns = match next {
            NextTurn::After(Duration::ZERO) => Some(thread.blocked_until_ns + BUSY_PAUSE_NS),
            NextTurn::After(timeout) => Some(thread.blocked_until_ns.saturating_add(timeout.as_nanos() as u64)),
            NextTurn::OnInput | NextTurn::Never => None,
        };
    }

    pub(super) fn cut_power(&mut self, machine: usize) -> io::Result<usize> {
        self.machines[machine].changes_until_power_cut = None;
        self.machines[machine].power_cuts += 1;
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
    match next {
        Ok(NextTurn::Never) => with_world(|world| forget_input(&world.poll, &*turns)),
        _ => with_world(|world| world.threads[thread].turns = Some(turns)),
    }
    next
}

fn forget_input(poll: &Poll, turns: &dyn Turns) {
    poll.remove(turns.input_fd()).expect("a running thread's input is registered");
}

/// Runs one iteration of a thread, and notes when it needs the next one.
pub(super) fn take_turn(thread: usize) -> Result<(), PowerCut> {
    with_world(|world| {
        world.enter(world.threads[thread].process, world.now_ns);
        world.is_in_turn = true;
    });
    let next = run_turn(thread);
    with_world(|world| world.is_in_turn = false);
    match next {
        Ok(next) => with_world(|world| world.plan_turn(thread, next)),
        Err(payload) if payload.is::<PowerCut>() => return Err(PowerCut),
        Err(payload) => resume_unwind(payload),
    }
    Ok(())
}

/// A killed process runs no destructors. Only its sockets must close.
pub(super) fn kill(process: usize) {
    let with_sockets = with_world(|world| {
        std::mem::forget(std::mem::take(&mut world.processes[process].tasks));
        let own = world.threads.iter_mut().filter(|thread| thread.process == process);
        let (with_sockets, others): (Vec<_>, Vec<_>) = own
            .filter_map(|thread| Some((thread.kind, thread.turns.take()?)))
            .inspect(|(_, turns)| forget_input(&world.poll, &**turns))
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
        self.boot_ns() + with_world(|world| world.epoch_ns + world.machine().clock_offset_ns)
    }

    fn boot_ns(&self) -> i64 {
        with_world(|world| world.process().clock_ns as i64 + world.skipped_ns)
    }

    fn boot_id(&self) -> String {
        with_world(|world| world.machine().power_cuts.to_string())
    }

    fn fill_random(&self, bytes: &mut [u8]) {
        with_world(|world| bytes.fill_with(|| world.rng.next_u64() as u8));
    }

    fn link_activity(&self, socket: RawFd) -> Option<LinkActivity> {
        with_world(|world| {
            let now_ns = world.process().clock_ns;
            world.network.describe_activity(socket, now_ns)
        })
    }

    fn start_thread(&self, kind: SharedThread, turns: Box<dyn Turns>) -> usize {
        with_world(|world| world.add_thread(world.current, Some(kind), turns)).expect("epoll accepts a thread's input")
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
