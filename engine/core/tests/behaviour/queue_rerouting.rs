//! A routed queue message is forwarded to another server if the last local member has just left.

use natsfleet_core::connections::Admission;
use natsfleet_core::engine::{Engine, Settings};
use natsfleet_core::protocol::ConnKind;

const ACCOUNT: u32 = 0;
const ROUNDS: usize = 64;

fn output(engine: &mut Engine, slot: u32) -> String {
    let mut output = Vec::new();
    if let Some(conn) = engine.conn(slot) {
        conn.out().chunks(&[], |chunk| {
            output.extend_from_slice(chunk);
            true
        });
    }
    engine.record_written(slot, output.len());
    engine.flushed(slot, &[], 2);
    String::from_utf8(output).unwrap()
}

/// Counts the messages from one route that are forwarded to each of two others with the given interest.
fn count_forwarded(interest: [&str; 2]) -> [usize; 2] {
    let mut engine = Engine::new(Settings { routes: true, ..Settings::default() }, 7);
    engine.install_account(ACCOUNT, None);
    engine.register_account(ACCOUNT, b"X", false, Some(0));
    let slots: Vec<u32> =
        (1..=3).map(|cid| engine.open(Admission { cid, kind: ConnKind::Route, ..Admission::default() }, 1)).collect();
    for (slot, lines) in slots.iter().skip(1).zip(interest) {
        engine.feed(*slot, lines.as_bytes(), 0, 2);
    }
    let mut sent = [0; 2];
    for _ in 0..ROUNDS {
        engine.feed(slots[0], b"RMSG X a | q 1\r\nm\r\n", 0, 2);
        for (slot, count) in slots.iter().skip(1).zip(&mut sent) {
            *count += usize::from(output(&mut engine, *slot).contains("RMSG X a | q 1\r\nm\r\n"));
        }
    }
    sent
}

#[test]
fn peer_without_plain_interest_is_preferred() {
    let group = "RS+ X a q 1\r\n";
    let both = "RS+ X a q 9\r\nRS+ X a\r\n";
    assert_eq!(count_forwarded([both, group]), [0, ROUNDS]);
    assert_eq!(count_forwarded([group, both]), [ROUNDS, 0]);
}

#[test]
fn peers_are_chosen_by_weight() {
    for plain in ["", "RS+ X a\r\n"] {
        let interest = [1, 3].map(|weight| format!("RS+ X a q {weight}\r\n{plain}"));
        let [few, many] = count_forwarded([&interest[0], &interest[1]]);
        assert_eq!(few + many, ROUNDS, "each message must go to exactly one peer");
        assert!(few > 0 && many > few, "{few} and {many}");
    }
}
