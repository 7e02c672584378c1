//! A signal-based sampling CPU profiler for this process.
//!
//! The kernel interrupts each thread after every 10 ms of its CPU time. The handler (`capture`) only copies the
//! registers and the top of the stack; it does not lock, allocate or unwind. Sleeping threads are not interrupted, and
//! nothing runs while no session is open. `Session::collect` unwinds the copies using `.eh_frame`, so frame pointers
//! are not required. `symbols` resolves addresses to functions.
//!
//! Interpreter stacks are left to the embedder. It passes `Session::start` a hook that runs for each main thread
//! sample, and matches its stacks to samples by tick.

#[cfg(not(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64"))))]
compile_error!("the profiler supports only Linux on x86-64 and AArch64");

mod capture;
mod modules;
mod session;
mod symbols;
mod timers;

pub use capture::next_tick;
pub use session::{thread_name, Sample, Session};
pub use symbols::{Location, Symbolizer};
