//! The signal handler, which copies the registers and the top of the stack into a free slot.
//!
//! It can interrupt any instruction, so it touches only atomics, its slot and its own thread's stack.

use std::cell::UnsafeCell;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicU8, AtomicUsize, Ordering};

/// The profiling signal. Nothing else in this process uses it.
pub const SIGNAL: i32 = libc::SIGPROF;
/// Bytes of stack copied per sample. Frames beyond this are truncated.
pub const STACK_BYTES: usize = 16 * 1024;
/// Capacity for uncollected samples. Excess samples are dropped, and their time goes to the thread's next sample.
const SLOTS: usize = 256;

const FREE: u8 = 0;
const TAKEN: u8 = 1;
const FULL: u8 = 2;

/// A raw sample of an interrupted thread.
pub struct Capture {
    /// Kernel thread ID.
    pub thread: i32,
    /// The thread's cumulative CPU time.
    pub cpu_ns: u64,
    /// Links the sample to an interpreter stack. Meaningful only on the main thread.
    pub tick: u64,
    /// Instruction pointer, stack pointer, frame pointer, and the link register where there is one.
    pub registers: [u64; 4],
    /// Number of valid bytes in `stack`.
    pub len: usize,
    /// A copy of the stack, starting at the stack pointer.
    pub stack: [u8; STACK_BYTES],
}

struct Slot {
    state: AtomicU8,
    capture: UnsafeCell<Capture>,
}

// SAFETY: `state` grants exclusive access, first to the handler that claimed the slot and then to the collector.
unsafe impl Sync for Slot {}

/// Zero-initialized, so it uses no memory until the first profile.
static RING: [Slot; SLOTS] = [const {
    Slot {
        state: AtomicU8::new(FREE),
        capture: UnsafeCell::new(Capture {
            thread: 0,
            cpu_ns: 0,
            tick: 0,
            registers: [0; 4],
            len: 0,
            stack: [0; STACK_BYTES],
        }),
    }
}; SLOTS];
static NEXT: AtomicUsize = AtomicUsize::new(0);
static IS_OPEN: AtomicBool = AtomicBool::new(false);
static TICK: AtomicU64 = AtomicU64::new(0);
static MAIN_STACK_END: AtomicUsize = AtomicUsize::new(0);
static ON_MAIN: AtomicUsize = AtomicUsize::new(0);

/// Called from the signal handler for each main thread sample. Must be async-signal-safe.
pub type MainThreadHook = unsafe extern "C" fn(i32) -> i32;

/// Returns the tick of the samples since the last call, and starts a new tick.
pub fn next_tick() -> u64 {
    TICK.fetch_add(1, Ordering::AcqRel)
}

/// Installs the signal handler and starts recording. `main_stack_end` is the end of the main thread's stack.
pub fn open(main_stack_end: usize, on_main: Option<MainThreadHook>) -> std::io::Result<()> {
    MAIN_STACK_END.store(main_stack_end, Ordering::Relaxed);
    ON_MAIN.store(on_main.map_or(0, |call| call as usize), Ordering::Relaxed);
    // SAFETY: an all-zero sigaction is valid, and the handler has the signature that SA_SIGINFO requires. It is never
    // uninstalled, because a pending signal would then kill the process.
    let result = unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        action.sa_sigaction = handle_signal as *const () as usize;
        action.sa_flags = libc::SA_SIGINFO | libc::SA_RESTART;
        libc::sigemptyset(&mut action.sa_mask);
        libc::sigaction(SIGNAL, &action, std::ptr::null_mut())
    };
    if result != 0 {
        return Err(std::io::Error::last_os_error());
    }
    IS_OPEN.store(true, Ordering::Release);
    Ok(())
}

/// Stops recording. Uncollected samples are kept.
pub fn close() {
    IS_OPEN.store(false, Ordering::Release);
}

/// Passes each pending sample to `visit` and frees its slot.
pub fn drain(mut visit: impl FnMut(&Capture)) {
    for slot in &RING {
        if slot.state.load(Ordering::Acquire) == FULL {
            // SAFETY: only the collector accesses a full slot, and there is one session at a time.
            visit(unsafe { &*slot.capture.get() });
            slot.state.store(FREE, Ordering::Release);
        }
    }
}

extern "C" fn handle_signal(_signal: i32, _info: *mut libc::siginfo_t, context: *mut libc::c_void) {
    if !IS_OPEN.load(Ordering::Acquire) {
        return;
    }
    // SAFETY: the address of this thread's errno is valid as long as the thread is.
    let errno = unsafe { *libc::__errno_location() };
    let at = NEXT.fetch_add(1, Ordering::Relaxed) % SLOTS;
    let slot = &RING[at];
    if slot.state.compare_exchange(FREE, TAKEN, Ordering::Acquire, Ordering::Relaxed).is_ok() {
        // SAFETY: the exchange made this slot ours, and the kernel passes a valid context.
        unsafe { fill(&mut *slot.capture.get(), &*context.cast::<libc::ucontext_t>()) };
        slot.state.store(FULL, Ordering::Release);
    }
    // SAFETY: as above.
    unsafe { *libc::__errno_location() = errno };
}

/// Fills a slot.
///
/// # Safety
/// Only inside a signal handler, with its context.
unsafe fn fill(capture: &mut Capture, context: &libc::ucontext_t) {
    // SAFETY: these calls are async-signal-safe, and the only pointer is to `cpu_time`.
    let (thread, is_main, pthread, cpu_time) = unsafe {
        let mut cpu_time: libc::timespec = std::mem::zeroed();
        libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &mut cpu_time);
        let thread = libc::syscall(libc::SYS_gettid) as i32;
        (thread, thread == libc::getpid(), libc::pthread_self() as usize, cpu_time)
    };
    capture.thread = thread;
    capture.cpu_ns = cpu_time.tv_sec as u64 * 1_000_000_000 + cpu_time.tv_nsec as u64;
    capture.tick = TICK.load(Ordering::Acquire);
    capture.registers = registers(context);
    // libc stores the thread descriptor directly above the stack, except for the main thread.
    let end = if is_main { MAIN_STACK_END.load(Ordering::Relaxed) } else { pthread };
    let from = capture.registers[1] as usize;
    capture.len = end.saturating_sub(from).min(STACK_BYTES);
    // SAFETY: the range from the stack pointer to the stack's end is mapped and does not overlap the slot.
    unsafe { std::ptr::copy_nonoverlapping(from as *const u8, capture.stack.as_mut_ptr(), capture.len) };
    let on_main = ON_MAIN.load(Ordering::Relaxed);
    if is_main && on_main != 0 {
        // SAFETY: the value is a function of this type, which the caller of `open` guaranteed to be async-signal-safe.
        unsafe { std::mem::transmute::<usize, MainThreadHook>(on_main)(SIGNAL) };
    }
}

#[cfg(target_arch = "x86_64")]
fn registers(context: &libc::ucontext_t) -> [u64; 4] {
    let all = &context.uc_mcontext.gregs;
    let of = |register: i32| all[register as usize] as u64;
    [of(libc::REG_RIP), of(libc::REG_RSP), of(libc::REG_RBP), 0]
}

#[cfg(target_arch = "aarch64")]
fn registers(context: &libc::ucontext_t) -> [u64; 4] {
    let all = &context.uc_mcontext;
    [all.pc, all.sp, all.regs[29], all.regs[30]]
}
