//! Profiles the test process itself.

use std::hint::black_box;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;

use natsfleet_profile::{thread_name, Session};

/// Serializes the tests, because only one session can be open.
static SESSION_LOCK: Mutex<()> = Mutex::new(());

#[inline(never)]
fn busy_loop(stop: &AtomicBool) -> u64 {
    let mut sum = 1u64;
    while !stop.load(Ordering::Relaxed) {
        for n in 0..1000u64 {
            sum = black_box(sum.wrapping_mul(31).wrapping_add(n));
        }
    }
    sum
}

#[inline(never)]
fn park_loop(stop: &AtomicBool) {
    while !stop.load(Ordering::Relaxed) {
        thread::park();
    }
}

fn time_in(session: &Session, function: &str) -> Option<u64> {
    let mut symbolizer = session.symbolizer();
    let times: Vec<u64> = session
        .samples()
        .filter(|(sample, ..)| {
            sample
                .frames
                .iter()
                .any(|&frame| symbolizer.resolve(frame).iter().any(|(name, ..)| name.contains(function)))
        })
        .map(|(_, _, ns)| ns)
        .collect();
    (!times.is_empty()).then(|| times.iter().sum())
}

#[test]
fn busy_thread_is_sampled() {
    let _guard = SESSION_LOCK.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
    let stop = Arc::new(AtomicBool::new(false));
    let busy = thread::Builder::new()
        .name("busy".into())
        .spawn({
            let stop = stop.clone();
            move || busy_loop(&stop)
        })
        .unwrap();
    // SAFETY: no hook is passed.
    let mut session = unsafe { Session::start(None) }.unwrap().unwrap();
    // SAFETY: as above.
    assert!(unsafe { Session::start(None) }.unwrap().is_none(), "a second session must be rejected");
    // The collecting thread is sampled too, and may get more CPU time than the busy one.
    let busy_samples = |session: &Session| -> u64 {
        session.samples().filter(|(sample, ..)| thread_name(sample.thread) == "busy").map(|(_, count, _)| count).sum()
    };
    while busy_samples(&session) < 5 {
        session.collect().unwrap();
        thread::yield_now();
    }
    assert!(time_in(&session, "busy_loop").unwrap() >= 20_000_000);
    stop.store(true, Ordering::Relaxed);
    busy.join().unwrap();
}

#[test]
fn sample_once_includes_sleeping_threads() {
    let _guard = SESSION_LOCK.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
    let stop = Arc::new(AtomicBool::new(false));
    let asleep = thread::spawn({
        let stop = stop.clone();
        move || park_loop(&stop)
    });
    loop {
        let mut session = Session::sample_once().unwrap().unwrap();
        while session.collect().unwrap() < 2 {
            thread::yield_now();
        }
        if time_in(&session, "park_loop").is_some() {
            break;
        }
    }
    stop.store(true, Ordering::Relaxed);
    asleep.thread().unpark();
    asleep.join().unwrap();
}
