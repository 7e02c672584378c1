//! The scheduling, names and clocks of threads.

use std::ffi::CString;
use std::io;

/// Returns false if this process has only one core, or a CPU quota that busy-polling would use up.
pub fn has_spare_cpu() -> bool {
    let cores = rustix::thread::sched_getaffinity(None).map_or(0, |cores| cores.count() as usize);
    cores > 1 && std::thread::available_parallelism().is_ok_and(|usable| usable.get() >= cores)
}

/// The time slice requested from the scheduler.
const SLICE_NS: u64 = 100_000;

/// The first version of `struct sched_attr`.
#[repr(C)]
struct SchedAttr {
    size: u32,
    policy: u32,
    flags: u64,
    nice: i32,
    priority: u32,
    runtime: u64,
    deadline: u64,
    period: u64,
}

/// Requests a short time slice, which lowers wake-up latency without increasing the thread's CPU share. Kernels before
/// 6.12 ignore the request.
pub fn request_short_time_slice() {
    let mut attr =
        SchedAttr { size: 48, policy: 0, flags: 0, nice: 0, priority: 0, runtime: 0, deadline: 0, period: 0 };
    let size = attr.size;
    // SAFETY: the kernel writes at most `size` bytes into a structure of that size.
    if unsafe { libc::syscall(libc::SYS_sched_getattr, 0, std::ptr::from_mut(&mut attr), size, 0) } != 0 {
        return;
    }
    if attr.policy == libc::SCHED_OTHER as u32 {
        attr.runtime = SLICE_NS;
        attr.flags = 0;
        // SAFETY: the kernel reads a structure of the size that it states.
        unsafe { libc::syscall(libc::SYS_sched_setattr, 0, std::ptr::from_ref(&attr), 0) };
    }
}

/// Lowers the calling thread's priority by `steps` nice levels. On Linux, other threads keep theirs.
pub fn lower_thread_priority(steps: i32) {
    // If this fails, the priority stays as it is.
    _ = rustix::process::nice(steps);
}

/// Sets the name that `ps` shows for the calling thread. The kernel keeps the first 15 bytes.
pub fn set_thread_name(name: &str) -> io::Result<()> {
    Ok(rustix::thread::set_name(&CString::new(name)?)?)
}

/// Lets other threads read a thread's CPU time and scheduler state.
pub struct ThreadClock {
    clock: Option<libc::clockid_t>,
    stat_path: Option<std::path::PathBuf>,
}

impl ThreadClock {
    /// Returns the clock of the calling thread.
    pub fn current() -> Self {
        let mut clock = 0;
        // SAFETY: the calling thread is alive, and the call writes one integer.
        let has_clock = unsafe { libc::pthread_getcpuclockid(libc::pthread_self(), &mut clock) } == 0;
        // The thread's own ID would be wrong if /proc belongs to another PID namespace.
        let directory = std::fs::canonicalize("/proc/thread-self").ok();
        Self { clock: has_clock.then_some(clock), stat_path: directory.map(|directory| directory.join("stat")) }
    }

    /// Returns the thread's CPU time, or `None` once it has exited.
    pub fn cpu_ns(&self) -> Option<u64> {
        // SAFETY: timespec has only integer fields.
        let mut time: libc::timespec = unsafe { std::mem::zeroed() };
        // SAFETY: the call writes one timespec, and fails for a clock that no longer exists.
        let is_read = unsafe { libc::clock_gettime(self.clock?, &mut time) } == 0;
        is_read.then(|| time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64)
    }

    /// Returns true if the thread is running or waits for a CPU, and false if it sleeps or the system does not tell.
    pub fn is_runnable(&self) -> bool {
        let stat = self.stat_path.as_ref().and_then(|path| std::fs::read(path).ok()).unwrap_or_default();
        // The state follows the thread's name, which is in parentheses.
        stat.rsplit(|&byte| byte == b')').next().is_some_and(|fields| fields.starts_with(b" R"))
    }
}
