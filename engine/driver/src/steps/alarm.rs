//! Lets a watchdog sleep for as long as no watched thread starts a step.

use std::io;
use std::sync::atomic::{fence, AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use crate::sys::{lock, Timer};

/// The alarms that the next step starts.
static DEFERRED: Mutex<Vec<Arc<Alarm>>> = Mutex::new(Vec::new());
static HAS_DEFERRED: AtomicBool = AtomicBool::new(false);

/// A one-shot timer. Unlike a notification, starting it from another thread does not wake the thread that waits.
pub(super) struct Alarm {
    timer: Timer,
    delay_ns: u64,
}

impl Alarm {
    pub(super) fn new(delay_ns: u64) -> io::Result<Arc<Self>> {
        Ok(Arc::new(Self { timer: Timer::new()?, delay_ns }))
    }

    /// Makes `wait` return after the delay, which must be less than a second.
    pub(super) fn start(&self) {
        self.timer.start(self.delay_ns);
    }

    /// Starts the timer with the next step, or now if `is_in_step` finds one that has begun already.
    pub(super) fn start_with_step(self: &Arc<Self>, is_in_step: impl FnOnce() -> bool) {
        let mut deferred = lock(&DEFERRED);
        deferred.push(Arc::clone(self));
        HAS_DEFERRED.store(true, Ordering::Relaxed);
        drop(deferred);
        // With the fence in `on_step_start`, either this thread sees the step, or the step's thread sees the flag.
        fence(Ordering::SeqCst);
        if is_in_step() {
            on_step_start();
        }
    }

    pub(super) fn wait(&self) {
        self.timer.wait();
    }
}

/// Starts the deferred alarms. The caller has already published its step.
pub(super) fn on_step_start() {
    fence(Ordering::SeqCst);
    if HAS_DEFERRED.load(Ordering::Relaxed) {
        let mut deferred = lock(&DEFERRED);
        HAS_DEFERRED.store(false, Ordering::Relaxed);
        deferred.drain(..).for_each(|alarm| alarm.start());
    }
}
