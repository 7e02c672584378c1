//! What the engine takes from its machine: clocks, randomness, threads, and the calls that change a file's content.
//!
//! A simulator can take the machine's place. Without one, each function is the system call that it names.
//! See `docs/design/testing.md#the-cluster-simulator`.

use std::fs::File;
use std::io;
use std::os::fd::RawFd;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::OnceLock;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use natsfleet_core::connections::LinkActivity;

use crate::steps::{self, SharedThread};
use crate::sys;

/// The stack of a thread that runs an event loop. Matching recurses once per token, and a subject may have thousands.
const STACK_BYTES: usize = 32 << 20;

/// A machine that runs all threads and tasks on the caller's thread.
pub trait Simulator: Sync {
    fn now(&self) -> Instant;
    fn wall_ns(&self) -> i64;
    fn boot_ns(&self) -> i64;
    fn boot_id(&self) -> String;
    fn fill_random(&self, bytes: &mut [u8]);
    /// Takes over a thread's work, and returns the number for `join`.
    fn start_thread(&self, kind: SharedThread, thread: Box<dyn Turns>) -> usize;
    /// Runs a thread until it has ended.
    fn join(&self, thread: usize);
    /// Runs `task` later. Tasks with the same `queue` run in order.
    fn queue_task(&self, queue: Option<usize>, task: Box<dyn FnOnce() + Send>);
    /// Runs the next queued task of this process at once. Returns false if there is none.
    fn run_task(&self) -> bool;
    /// Precedes each change of a file, and can make it fail.
    fn before_change(&self, file: &File, change: FileChange) -> io::Result<()>;
    fn disk_size(&self) -> DiskSize;
    fn link_activity(&self, socket: RawFd) -> Option<LinkActivity>;
}

/// A thread's loop, as iterations that do not wait.
pub trait Turns: Send {
    /// Returns a descriptor that is readable while the thread has input.
    fn input_fd(&self) -> RawFd;
    fn take_turn(&mut self) -> NextTurn;
}

/// When a thread needs its next turn if no input arrives.
#[derive(Debug, Clone, Copy)]
pub enum NextTurn {
    After(Duration),
    OnInput,
    /// The thread has ended.
    Never,
}

impl From<Option<Duration>> for NextTurn {
    fn from(timeout: Option<Duration>) -> Self {
        timeout.map_or(Self::OnInput, Self::After)
    }
}

#[derive(Debug, Clone, Copy)]
pub enum FileChange {
    Write { start: u64, end: u64 },
    Allocate { end: u64 },
    Resize { bytes: u64 },
    Sync,
}

/// A file system's size, and the space that is available to this user.
#[derive(Debug, Clone, Copy)]
pub struct DiskSize {
    pub total: u64,
    pub free: u64,
}

static SIMULATOR: OnceLock<&'static dyn Simulator> = OnceLock::new();

/// Replaces the machine for the rest of this process's life. Only the first call has an effect.
pub fn simulate(simulator: &'static dyn Simulator) {
    SIMULATOR.get_or_init(|| simulator);
}

#[inline]
pub fn simulator() -> Option<&'static dyn Simulator> {
    SIMULATOR.get().copied()
}

/// Returns the monotonic time.
#[inline]
pub fn now() -> Instant {
    simulator().map_or_else(Instant::now, Simulator::now)
}

#[inline]
pub fn since(earlier: Instant) -> Duration {
    now().saturating_duration_since(earlier)
}

/// Returns the system clock's time since the Unix epoch.
pub fn wall_ns() -> i64 {
    let read = || SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_nanos() as i64);
    simulator().map_or_else(read, Simulator::wall_ns)
}

/// Returns a monotonic time that also advances while the machine is suspended.
pub fn boot_ns() -> i64 {
    simulator().map_or_else(sys::read_boot_ns, Simulator::boot_ns)
}

/// Returns a text that changes whenever `boot_ns` starts anew. It is empty if the kernel does not tell.
pub fn boot_id() -> String {
    simulator().map_or_else(|| sys::read_boot_id().unwrap_or_default(), Simulator::boot_id)
}

/// Returns whether a time service confirms the system clock. A simulated machine has none.
pub fn is_clock_synchronized() -> bool {
    simulator().is_none() && sys::is_clock_synchronized()
}

/// Returns when bytes last moved on a socket, or `None` if that is unknown.
pub fn link_activity(socket: RawFd) -> Option<LinkActivity> {
    match simulator() {
        Some(simulator) => simulator.link_activity(socket),
        None => sys::link_activity(socket),
    }
}

/// Returns when a file was last changed. The files of a simulated machine do not have its time.
pub fn modified_ns(path: &Path) -> Option<i64> {
    let modified = path.metadata().and_then(|metadata| metadata.modified()).ok().filter(|_| simulator().is_none())?;
    modified.duration_since(UNIX_EPOCH).ok()?.as_nanos().try_into().ok()
}

/// Fills `bytes` from the kernel's random number generator. A generator in this process would repeat its output in a clone
/// of a virtual machine.
pub fn fill_random(bytes: &mut [u8]) -> io::Result<()> {
    if let Some(simulator) = simulator() {
        simulator.fill_random(bytes);
        return Ok(());
    }
    sys::read_random(bytes)
}

/// A thread that serves many clients.
pub enum Thread {
    Real(std::thread::JoinHandle<()>),
    Simulated(usize),
}

impl Thread {
    /// Starts a real thread. A panic aborts the process, which must not leave clients hanging or serve from a broken state.
    pub fn spawn(name: &str, kind: SharedThread, run: impl FnOnce() + Send + 'static) -> io::Result<Self> {
        let spawned = std::thread::Builder::new().name(name.into()).stack_size(STACK_BYTES).spawn(move || {
            steps::watch_this_thread(kind);
            if std::panic::catch_unwind(std::panic::AssertUnwindSafe(run)).is_err() {
                std::process::abort();
            }
        });
        spawned.map(Self::Real)
    }

    pub fn join(self) {
        match self {
            Self::Real(thread) => drop(thread.join()),
            Self::Simulated(thread) => simulator().into_iter().for_each(|simulator| simulator.join(thread)),
        }
    }
}

/// Call this before blocking on the work of a thread pool. A simulator then runs queued tasks until `is_done`.
pub fn before_blocking(mut is_done: impl FnMut() -> bool) {
    if let Some(simulator) = simulator() {
        while !is_done() && simulator.run_task() {}
    }
}

/// Call this in a loop that polls for the work of a thread pool. A simulator then runs all queued tasks.
pub fn before_polling_again() {
    before_blocking(|| false);
}

/// Returns the size of the file system that holds `file`, or `None` if it reports none.
pub fn disk_size(file: &File) -> Option<DiskSize> {
    if let Some(simulator) = simulator() {
        return Some(simulator.disk_size());
    }
    let stat = rustix::fs::fstatvfs(file).ok()?;
    (stat.f_blocks > 0).then(|| DiskSize {
        total: stat.f_blocks.saturating_mul(stat.f_frsize),
        free: stat.f_bavail.saturating_mul(stat.f_frsize),
    })
}

/// Tells a simulator of a change that the caller is about to make.
#[inline]
pub fn before_change(file: &File, change: FileChange) -> io::Result<()> {
    simulator().map_or(Ok(()), |simulator| simulator.before_change(file, change))
}

/// The calls that change a file's content or make it durable.
pub trait HostFile {
    fn pwrite_all(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
    fn ftruncate(&self, bytes: u64) -> io::Result<()>;
    fn fsync(&self) -> io::Result<()>;
    fn fdatasync(&self) -> io::Result<()>;
}

impl HostFile for File {
    fn pwrite_all(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        before_change(self, FileChange::Write { start: offset, end: offset + bytes.len() as u64 })?;
        self.write_all_at(bytes, offset)
    }

    fn ftruncate(&self, bytes: u64) -> io::Result<()> {
        before_change(self, FileChange::Resize { bytes })?;
        self.set_len(bytes)
    }

    fn fsync(&self) -> io::Result<()> {
        before_change(self, FileChange::Sync)?;
        self.sync_all()
    }

    fn fdatasync(&self) -> io::Result<()> {
        before_change(self, FileChange::Sync)?;
        self.sync_data()
    }
}
