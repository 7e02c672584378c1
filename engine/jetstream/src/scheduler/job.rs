//! A job's access to the worker. The job borrows it inside a closure, so no borrow can last across a wait.

use std::future::{poll_fn, Future};
use std::pin::Pin;
use std::ptr::null_mut;
use std::sync::atomic::{AtomicPtr, Ordering};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use super::{Host, JobId, Wait};
use crate::clock::Clock;

/// Points to the worker while a job runs and has not borrowed it, and is null otherwise.
pub(super) struct Loan<W>(Arc<AtomicPtr<W>>);

impl<W> Default for Loan<W> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<W> Clone for Loan<W> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

/// Ends a loan, also during a panic.
struct Lent<'a, W> {
    loan: &'a Loan<W>,
    worker: *mut W,
}

impl<W> Drop for Lent<'_, W> {
    fn drop(&mut self) {
        if self.loan.0.swap(null_mut(), Ordering::AcqRel) != self.worker {
            // Another thread has borrowed the worker, and would go on using it.
            std::process::abort();
        }
    }
}

/// Returns the worker to its loan, also during a panic.
struct Borrowed<'a, W> {
    loan: &'a Loan<W>,
    worker: *mut W,
}

impl<W> Drop for Borrowed<'_, W> {
    fn drop(&mut self) {
        self.loan.0.store(self.worker, Ordering::Release);
    }
}

impl<W> Loan<W> {
    /// Runs a task up to its next wait. Only the scheduler resumes a task, so it needs no waker.
    pub(super) fn poll(&self, worker: &mut W, task: Pin<&mut (dyn Future<Output = ()> + Send)>) -> Poll<()> {
        let lent = Lent { loan: self, worker };
        self.0.store(lent.worker, Ordering::Release);
        task.poll(&mut Context::from_waker(Waker::noop()))
    }
}

/// What a job needs to do its steps and to wait between them.
pub(crate) struct Job<W> {
    id: JobId,
    loan: Loan<W>,
    clock: Clock,
}

impl<W: Host> Job<W> {
    pub(super) fn new(id: JobId, loan: Loan<W>, clock: Clock) -> Self {
        Self { id, loan, clock }
    }

    pub(crate) fn id(&self) -> JobId {
        self.id
    }

    pub(crate) fn now_ns(&self) -> u64 {
        self.clock.elapsed_ns()
    }

    /// Borrows the worker. Panics inside another borrow.
    pub(crate) fn with<T>(&self, action: impl FnOnce(&mut W) -> T) -> T {
        let worker = self.loan.0.swap(null_mut(), Ordering::AcqRel);
        assert!(!worker.is_null(), "a job may borrow the worker only once at a time, and only during its step");
        let borrowed = Borrowed { loan: &self.loan, worker };
        // SAFETY: `Loan::poll` made the pointer from a mutable reference, and does not return before the pointer is back.
        // Until then the loan is empty, so this reference is the only one.
        action(unsafe { &mut *borrowed.worker })
    }

    pub(crate) async fn sleep(&self, duration_ns: u64) {
        self.wait(Wait::until(self.now_ns() + duration_ns)).await
    }

    /// Ends the step. The event may have been raised for another reason, so the job must check its condition afterwards.
    pub(crate) async fn wait(&self, wait: impl Into<Wait>) {
        self.with(|worker| worker.scheduler().requested_wait = Some(wait.into()));
        let mut is_resumed = false;
        poll_fn(|_| if std::mem::replace(&mut is_resumed, true) { Poll::Ready(()) } else { Poll::Pending }).await
    }
}
