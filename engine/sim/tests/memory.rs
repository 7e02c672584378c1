//! Checks that closed connections leak no memory.

mod heap;

use natsfleet_core::connections::Admission;
use natsfleet_core::engine::{Engine, Settings};
use natsfleet_core::protocol::errors::CloseReason;
use natsfleet_core::protocol::ConnectOptions;

const CONNECTIONS: u64 = 500;
/// Tables keep their size for the next connections, and some buffers are kept for reuse.
const RETAINED_MAX: isize = 4 << 20;

/// Opens and closes connections that have subscriptions and unread output.
fn churn_connections(engine: &mut Engine, first_cid: u64) {
    let slots: Vec<u32> = (first_cid..first_cid + CONNECTIONS)
        .map(|cid| {
            let options = ConnectOptions { verbose: false, ..ConnectOptions::default() };
            let metadata = vec![b'n'; 500].into();
            engine.open(Admission { cid, metadata, options, ..Admission::default() }, 1)
        })
        .collect();
    for (at, &slot) in slots.iter().enumerate() {
        let subscriptions: String =
            (0..20).map(|sid| format!("SUB room.{at}.{sid}.* {sid}\r\nSUB all q{sid} 1{sid}\r\n")).collect();
        engine.feed(slot, format!("{subscriptions}SUB all 0\r\nSUB everything.> 999\r\n").as_bytes(), 0, 1);
    }
    let message = [b"PUB everything.here 2000\r\n".as_slice(), &[b'x'; 2000], b"\r\n"].concat();
    for _ in 0..20 {
        engine.feed(slots[0], &message, 0, 1);
        let mut dirty = Vec::new();
        engine.take_dirty(&mut dirty);
        dirty.into_iter().for_each(|slot| engine.flushed(slot, &message, 1));
    }
    for (at, &slot) in slots.iter().enumerate() {
        match at % 3 {
            0 => engine.connection_lost(slot, CloseReason::ClientClosed, ""),
            1 => engine.close(first_cid + at as u64, CloseReason::Kicked, Some("go")),
            _ => drop(engine.feed(slot, b"NONSENSE\r\n", 0, 1)),
        }
        engine.remove_conn(slot);
    }
    let mut dirty = Vec::new();
    engine.take_dirty(&mut dirty);
    while engine.events().pop().is_some() {}
    engine.tick(u64::MAX / 2);
}

#[test]
fn closed_connections_do_not_leak() {
    let mut engine = Engine::new(Settings::default(), 1);
    engine.install_account(0, None);
    churn_connections(&mut engine, 1);
    let before = heap::allocated();
    assert!(before < RETAINED_MAX, "{before} bytes are held after the first generation");
    for generation in 1..10 {
        churn_connections(&mut engine, 1 + generation * CONNECTIONS);
        let allocated = heap::allocated();
        assert!(
            allocated <= before + before / 10,
            "{allocated} bytes are held after generation {generation}, {before} before"
        );
    }
}
