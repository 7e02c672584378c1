//! Per-thread CPU timers that raise the profiling signal.

use std::collections::HashMap;
use std::{fs, io, mem, ptr};

use crate::capture::SIGNAL;

/// CPU time between two samples of a thread.
pub const PERIOD_NS: i64 = 10_000_000;
/// Maximum number of sampled threads.
const THREADS_MAX: usize = 256;

/// A session's timers, which are deleted on drop.
#[derive(Default)]
pub struct Timers {
    by_thread: HashMap<i32, libc::timer_t>,
}

// SAFETY: a timer ID is a process-wide handle, not a pointer to thread-local memory.
unsafe impl Send for Timers {}
// SAFETY: as above, and nothing here changes through a shared reference.
unsafe impl Sync for Timers {}

impl Timers {
    /// Starts a timer for every thread that has none.
    pub fn add_new_threads(&mut self) -> io::Result<()> {
        for thread in threads()? {
            if self.by_thread.len() < THREADS_MAX && !self.by_thread.contains_key(&thread) {
                // A thread may have ended meanwhile.
                if let Some(timer) = start(thread) {
                    self.by_thread.insert(thread, timer);
                }
            }
        }
        Ok(())
    }
}

impl Drop for Timers {
    fn drop(&mut self) {
        for timer in self.by_thread.values() {
            // SAFETY: each timer was created here and is deleted once.
            unsafe { libc::timer_delete(*timer) };
        }
    }
}

/// The threads of this process.
pub fn threads() -> io::Result<Vec<i32>> {
    let names = fs::read_dir("/proc/self/task")?.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    Ok(names.filter_map(|name| name.parse().ok()).collect())
}

fn start(thread: i32) -> Option<libc::timer_t> {
    // The kernel's clock ID encoding for a thread's CPU time; compare clock_getcpuclockid(3) for processes.
    let clock = (!thread << 3) | 0b110;
    // SAFETY: an all-zero sigevent is valid; the kernel reads it, and writes the id of the timer, during the call.
    let timer = unsafe {
        let mut event: libc::sigevent = mem::zeroed();
        event.sigev_notify = libc::SIGEV_THREAD_ID;
        event.sigev_signo = SIGNAL;
        event.sigev_notify_thread_id = thread;
        let mut timer: libc::timer_t = ptr::null_mut();
        (libc::timer_create(clock, &mut event, &mut timer) == 0).then_some(timer)?
    };
    let period = libc::timespec { tv_sec: 0, tv_nsec: PERIOD_NS };
    let interval = libc::itimerspec { it_interval: period, it_value: period };
    // SAFETY: the timer exists, and the kernel only reads the period.
    unsafe { libc::timer_settime(timer, 0, &interval, ptr::null_mut()) };
    Some(timer)
}
