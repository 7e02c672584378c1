//! The engine's system calls that only Linux has, or that behave differently elsewhere. A port replaces this module and
//! the profiler.

pub mod files;
mod poll;
mod sockets;
mod threads;

use std::io;
use std::os::fd::{BorrowedFd, RawFd};
use std::sync::{Mutex, MutexGuard};

use rustix::rand::{getrandom, GetRandomFlags};
use rustix::time::{clock_gettime, ClockId};

pub use poll::*;
pub use sockets::*;
pub use threads::*;

/// Locks a mutex and ignores poisoning. The guarded queues are consistent after every operation.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

/// Borrows a descriptor for one call. The I/O threads get sockets by number.
fn borrow<'a>(fd: RawFd) -> BorrowedFd<'a> {
    // SAFETY: the forwarding thread owns the socket, and closes it only while no call of this module uses it.
    unsafe { BorrowedFd::borrow_raw(fd) }
}

/// Reads the monotonic clock that also advances while the machine is suspended.
pub(crate) fn read_boot_ns() -> i64 {
    let time = clock_gettime(ClockId::Boottime);
    time.tv_sec * 1_000_000_000 + time.tv_nsec
}

/// Reads the ID that the kernel has drawn at its boot.
pub(crate) fn read_boot_id() -> io::Result<String> {
    Ok(std::fs::read_to_string("/proc/sys/kernel/random/boot_id")?.trim().into())
}

/// Returns whether a time service has told the kernel that the system clock is right.
pub(crate) fn is_clock_synchronized() -> bool {
    // SAFETY: the structure has only integers, and with `modes` of zero the call changes nothing but the structure.
    let state = unsafe { libc::adjtimex(&mut std::mem::zeroed()) };
    state >= 0 && state != libc::TIME_ERROR
}

/// Fills `bytes` from the kernel's random generator.
pub(crate) fn read_random(mut bytes: &mut [u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        let count = rustix::io::retry_on_intr(|| getrandom(&mut *bytes, GetRandomFlags::empty()))?;
        bytes = &mut bytes[count..];
    }
    Ok(())
}
