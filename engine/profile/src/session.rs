//! A profiling session: unwinds samples and aggregates them by stack.

use std::collections::HashMap;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

use framehop::{CacheNative, MayAllocateDuringUnwind, UnwindRegsNative, Unwinder};

use crate::capture::{self, Capture, MainThreadHook};
use crate::modules::{self, MappedFile, UnwindTables};
use crate::symbols::Symbolizer;
use crate::timers::{threads, Timers};

/// Deeper stacks are truncated.
const FRAMES_MAX: usize = 128;
/// Maximum number of distinct stacks. Further samples are counted without a stack.
const STACKS_MAX: usize = 50_000;

type Cache = CacheNative<MayAllocateDuringUnwind>;

static IN_USE: AtomicBool = AtomicBool::new(false);

/// A distinct stack on one thread.
#[derive(Clone, Debug, Hash, PartialEq, Eq)]
pub struct Sample {
    /// Kernel thread ID.
    pub thread: i32,
    /// Whether this is the main thread.
    pub is_main: bool,
    /// Links a main thread sample to an interpreter stack; 0 on other threads.
    pub tick: u64,
    /// Code addresses, innermost first.
    pub frames: Vec<u64>,
}

/// A running profile. A process can have only one at a time.
pub struct Session {
    timers: Option<Timers>,
    unwinder: UnwindTables,
    cache: Cache,
    mapped: Vec<MappedFile>,
    cpu_time: HashMap<i32, u64>,
    totals: HashMap<Sample, (u64, u64)>,
}

impl Session {
    /// Starts sampling all threads. Returns `None` if another session is open.
    ///
    /// `on_main` is called with the signal number from the main thread's signal handler, once per sample.
    ///
    /// # Safety
    /// `on_main` must be async-signal-safe.
    pub unsafe fn start(on_main: Option<MainThreadHook>) -> io::Result<Option<Session>> {
        // SAFETY: guaranteed by the caller.
        let Some(mut session) = (unsafe { Self::open(on_main)? }) else { return Ok(None) };
        for thread in threads()? {
            session.cpu_time.insert(thread, cpu_ns(thread));
        }
        session.timers = Some(Timers::default());
        session.collect()?;
        Ok(Some(session))
    }

    /// Samples every thread once, including sleeping ones. Returns `None` if another session is open.
    pub fn sample_once() -> io::Result<Option<Session>> {
        // SAFETY: no hook is passed.
        let Some(session) = (unsafe { Self::open(None)? }) else { return Ok(None) };
        for thread in threads()? {
            // SAFETY: takes no pointers, and fails harmlessly if the thread has exited.
            unsafe { libc::syscall(libc::SYS_tgkill, libc::getpid(), thread, capture::SIGNAL) };
        }
        Ok(Some(session))
    }

    /// # Safety
    /// As for `start`.
    unsafe fn open(on_main: Option<MainThreadHook>) -> io::Result<Option<Session>> {
        if IN_USE.swap(true, Ordering::AcqRel) {
            return Ok(None);
        }
        let opened = modules::read().and_then(|(unwinder, mapped, main_stack_end)| {
            capture::drain(|_| {}); // discard late samples of the previous session
            capture::open(main_stack_end, on_main)?;
            Ok((unwinder, mapped))
        });
        match opened {
            Ok((unwinder, mapped)) => Ok(Some(Session {
                timers: None,
                unwinder,
                cache: Cache::new(),
                mapped,
                cpu_time: HashMap::new(),
                totals: HashMap::new(),
            })),
            Err(error) => {
                IN_USE.store(false, Ordering::Release);
                Err(error)
            }
        }
    }

    /// Collects new samples and returns the total count. Call this several times per second.
    ///
    /// It also starts sampling new threads, unless the session came from `sample_once`.
    pub fn collect(&mut self) -> io::Result<u64> {
        if let Some(timers) = &mut self.timers {
            timers.add_new_threads()?;
        }
        let Session { unwinder, cache, cpu_time, totals, .. } = self;
        // SAFETY: takes no pointers.
        let main = unsafe { libc::getpid() };
        capture::drain(|capture| {
            let before = cpu_time.insert(capture.thread, capture.cpu_ns).unwrap_or(0);
            let frames = if totals.len() < STACKS_MAX { unwind(unwinder, cache, capture) } else { Vec::new() };
            let is_main = capture.thread == main;
            let tick = if is_main { capture.tick } else { 0 };
            let (count, ns) = totals.entry(Sample { thread: capture.thread, is_main, tick, frames }).or_default();
            *count += 1;
            *ns += capture.cpu_ns.saturating_sub(before);
        });
        Ok(self.totals.values().map(|(count, _)| count).sum())
    }

    /// Returns each stack with its sample count and CPU nanoseconds.
    pub fn samples(&self) -> impl Iterator<Item = (&Sample, u64, u64)> {
        self.totals.iter().map(|(sample, (count, ns))| (sample, *count, *ns))
    }

    /// Returns a symbolizer for the sampled addresses.
    pub fn symbolizer(&self) -> Symbolizer<'_> {
        Symbolizer::new(&self.mapped)
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        capture::close();
        self.timers = None;
        IN_USE.store(false, Ordering::Release);
    }
}

fn unwind(unwinder: &UnwindTables, cache: &mut Cache, capture: &Capture) -> Vec<u64> {
    let [ip, sp, fp, _link] = capture.registers;
    let mut read = |address: u64| {
        let at = usize::try_from(address.checked_sub(sp).ok_or(())?).map_err(|_| ())?;
        let word = capture.stack[..capture.len].get(at..at + 8).ok_or(())?;
        Ok(u64::from_ne_bytes(word.try_into().map_err(|_| ())?))
    };
    #[cfg(target_arch = "x86_64")]
    let registers = UnwindRegsNative::new(ip, sp, fp);
    #[cfg(target_arch = "aarch64")]
    let registers = UnwindRegsNative::new(_link, sp, fp);
    let mut frames = unwinder.iter_frames(ip, registers, cache, &mut read);
    let mut addresses = Vec::new();
    while let Ok(Some(frame)) = frames.next() {
        addresses.push(frame.address_for_lookup());
        if addresses.len() == FRAMES_MAX {
            break;
        }
    }
    addresses
}

/// Returns a thread's name, or an empty string if it has exited.
pub fn thread_name(thread: i32) -> String {
    let name = std::fs::read_to_string(format!("/proc/self/task/{thread}/comm")).unwrap_or_default();
    name.trim_end().to_owned()
}

/// The CPU time that a thread has used.
fn cpu_ns(thread: i32) -> u64 {
    let mut cpu_time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the pointer is valid during the call. Nothing is written if the thread has exited.
    unsafe { libc::clock_gettime((!thread << 3) | 0b110, &mut cpu_time) };
    cpu_time.tv_sec as u64 * 1_000_000_000 + cpu_time.tv_nsec as u64
}
