//! Slow consumer detection and its effect on other connections.

use std::sync::Arc;

use natsfleet_core::connections::Admission;
use natsfleet_core::engine::{Engine, FeedResult, Settings};
use natsfleet_core::monitoring::Event;
use natsfleet_core::protocol::errors::CloseReason;
use natsfleet_core::protocol::ConnectOptions;
use natsfleet_core::subjects::permissions::{Permissions, PermissionsSpec};

fn admission(cid: u64) -> Admission {
    let options = ConnectOptions { verbose: false, pedantic: false, echo: true, headers: true, no_responders: false };
    Admission { cid, options, payload_max: 1 << 20, ..Admission::default() }
}

fn engine(settings: Settings, conns: u64) -> (Engine, Vec<u32>) {
    let mut engine = Engine::new(settings, 1);
    engine.install_account(0, None);
    let slots = (1..=conns).map(|cid| engine.open(admission(cid), 1)).collect();
    (engine, slots)
}

/// Feeds all input while no socket accepts any output.
fn feed_to_full_sockets(engine: &mut Engine, slot: u32, input: &[u8]) -> FeedResult {
    let mut at = 0;
    loop {
        let fed = engine.feed(slot, input, at, 2);
        at += fed.used;
        let mut dirty = Vec::new();
        engine.take_dirty(&mut dirty);
        for slot in dirty {
            engine.flushed(slot, input, 2);
        }
        if fed.need != 0 || at == input.len() {
            return FeedResult { used: at, ..fed };
        }
    }
}

fn take_closed(engine: &mut Engine) -> Vec<(u64, CloseReason)> {
    let closed = |event| match event {
        Event::ConnectionClosed { cid, reason, .. } => Some((cid, reason)),
        _ => None,
    };
    std::iter::from_fn(|| engine.events().pop()).filter_map(closed).collect()
}

#[test]
fn unread_pongs_cause_slow_consumer() {
    let settings = Settings { pending_max: 10_000, ..Settings::default() };
    let (mut engine, slots) = engine(settings, 1);
    for _ in 0..10_000 / 6 {
        feed_to_full_sockets(&mut engine, slots[0], b"PING\r\n");
    }
    assert_eq!(take_closed(&mut engine), []);
    feed_to_full_sockets(&mut engine, slots[0], b"PING\r\n");
    assert_eq!(take_closed(&mut engine), [(1, CloseReason::SlowConsumerPendingBytes)]);
    assert!(engine.conn(slots[0]).is_some_and(|conn| conn.out().is_empty()));
}

#[test]
fn unread_errors_cause_slow_consumer() {
    let settings = Settings { pending_max: 10_000, ..Settings::default() };
    let (mut engine, slots) = engine(settings, 1);
    for sid in 0..=10_000 / 24 {
        feed_to_full_sockets(&mut engine, slots[0], format!("SUB a..b {sid}\r\n").as_bytes());
    }
    assert_eq!(take_closed(&mut engine), [(1, CloseReason::SlowConsumerPendingBytes)]);
}

#[test]
fn old_backlog_does_not_force_flushes() {
    let (mut engine, slots) = engine(Settings::default(), 2);
    feed_to_full_sockets(&mut engine, slots[0], b"SUB a 1\r\n");
    let large = [b"PUB a 1000000\r\n".as_slice(), &[b'x'; 1_000_000], b"\r\n"].concat();
    for _ in 0..3 {
        feed_to_full_sockets(&mut engine, slots[1], &large);
    }
    let small = b"PUB a 3\r\nxyz\r\n".repeat(1000);
    let fed = engine.feed(slots[1], &small, 0, 3);
    assert_eq!((fed.used, fed.need), (small.len(), 1));
}

#[test]
fn large_fanout_yields_for_flush() {
    for (pending_total_max, budget) in [(1 << 30, 16 << 20), (64 << 20, 4 << 20), (4 << 20, 1 << 20)] {
        let (mut engine, slots) = engine(Settings { pending_total_max, ..Settings::default() }, 2001);
        for &slot in &slots[1..] {
            feed_to_full_sockets(&mut engine, slot, b"SUB a 1\r\n");
        }
        let input = [b"PUB a 500\r\n".as_slice(), &[b'x'; 500], b"\r\n"].concat().repeat(500);
        let fed = engine.feed(slots[0], &input, 0, 2);
        assert_eq!(fed.need, 0);
        let pending: usize = slots.iter().filter_map(|&slot| engine.conn(slot)).map(|conn| conn.out().pending()).sum();
        assert!((budget..budget + (2 << 20)).contains(&pending), "{pending} of {pending_total_max} bytes pending");
    }
}

#[test]
fn total_limit_bounds_memory_and_closes_largest() {
    let settings = Settings { pending_total_max: 8 << 20, ..Settings::default() };
    let (mut engine, slots) = engine(settings, 11);
    for (at, &slot) in slots[1..].iter().enumerate() {
        let subject = if at < 9 { "few" } else { "many" };
        feed_to_full_sockets(&mut engine, slot, format!("SUB {subject} 1\r\n").as_bytes());
    }
    let message = |subject: &str| [format!("PUB {subject} 10000\r\n").as_bytes(), &[b'x'; 10_000], b"\r\n"].concat();
    for _ in 0..5 {
        feed_to_full_sockets(&mut engine, slots[0], &message("few"));
    }
    let mut peak = 0;
    for _ in 0..1000 {
        feed_to_full_sockets(&mut engine, slots[0], &message("many"));
        let held: usize =
            slots.iter().filter_map(|&slot| engine.conn(slot)).map(|conn| conn.out().allocated_bytes()).sum();
        assert!(held <= 8 << 20, "{held} bytes held");
        peak = peak.max(held);
    }
    assert!(peak > 4 << 20);
    assert_eq!(take_closed(&mut engine), [(11, CloseReason::SlowConsumerPendingBytes)]);
}

#[test]
fn large_idle_backlogs_close_before_small_growing_ones() {
    let settings = Settings { pending_total_max: 8 << 20, ..Settings::default() };
    let (mut engine, slots) = engine(settings, 101);
    for (at, &slot) in slots[1..].iter().enumerate() {
        let subject = if at < 90 { "few" } else { "many" };
        feed_to_full_sockets(&mut engine, slot, format!("SUB {subject} 1\r\n").as_bytes());
    }
    let message = |subject: &str| [format!("PUB {subject} 5000\r\n").as_bytes(), &[b'x'; 5000], b"\r\n"].concat();
    for _ in 0..120 {
        feed_to_full_sockets(&mut engine, slots[0], &message("many"));
    }
    assert_eq!(take_closed(&mut engine), []);
    for _ in 0..10 {
        feed_to_full_sockets(&mut engine, slots[0], &message("few"));
        assert!(engine.totals().backlog_bytes <= 8 << 20);
    }
    let mut closed: Vec<u64> = take_closed(&mut engine).into_iter().map(|(cid, _)| cid).collect();
    assert!((3..10).contains(&closed.len()), "{closed:?}");
    closed.sort_unstable();
    assert!(closed.iter().all(|cid| (92..=101).contains(cid)), "{closed:?}");
}

#[test]
fn errors_from_reload_enforce_pending_limit() {
    let settings = Settings { pending_max: 1_000, ..Settings::default() };
    let (mut engine, slots) = engine(settings, 1);
    for sid in 0..50 {
        feed_to_full_sockets(&mut engine, slots[0], format!("SUB a {sid}\r\n").as_bytes());
    }
    let deny_all = PermissionsSpec { subscribe_allow: Some(Vec::new()), ..PermissionsSpec::default() };
    let removed = engine.set_permissions(1, Permissions::compile(&deny_all).ok().map(Arc::new));
    assert_eq!(removed.len(), 50);
    assert_eq!(take_closed(&mut engine), [(1, CloseReason::SlowConsumerPendingBytes)]);
}

#[test]
fn missed_write_deadline_closes_unless_retry_is_enabled() {
    const SECOND: u64 = 1_000_000_000;
    for (write_retry, expected) in [(false, ["Detected", ""]), (true, ["Detected", "State"])] {
        let settings = Settings { write_retry, write_deadline_ns: SECOND, ..Settings::default() };
        let (mut engine, slots) = engine(settings, 1);
        for _ in 0..100 {
            feed_to_full_sockets(&mut engine, slots[0], b"PING\r\n");
        }
        for (second, expected) in (1..).zip(expected) {
            // Make some progress without completing the batch.
            let half = SECOND * second - SECOND / 2;
            engine.record_written(slots[0], 1);
            engine.flushed(slots[0], &[], half);
            engine.tick(half);
            assert!(engine.events().is_empty());
            engine.tick(SECOND * second + 2);
            let lines: Vec<String> = std::iter::from_fn(|| engine.events().pop())
                .map(|event| match event {
                    Event::SlowConsumer { text, .. } => text.into(),
                    Event::ConnectionClosed { detail, reason: CloseReason::SlowConsumerWriteDeadline, .. } => {
                        detail.into()
                    }
                    other => format!("{other:?}"),
                })
                .collect();
            assert_eq!(lines.len(), usize::from(!expected.is_empty()), "{lines:?}");
            assert!(lines.iter().all(|line| line.starts_with(&format!("Slow Consumer {expected}: "))), "{lines:?}");
            assert_eq!(engine.take_write_retry(slots[0]), write_retry);
        }
    }
}
