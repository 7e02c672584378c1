//! Tests of `Engine::query_interest` and its generation counter.

use natsfleet_core::connections::Admission;
use natsfleet_core::engine::{Engine, Settings};
use natsfleet_core::protocol::{ConnKind, ConnectOptions};

const SUBJECT: &[u8] = b"$SYS.ACCOUNT.A.CONNECT";

fn engine(match_cache: bool) -> (Engine, u32) {
    let mut engine = Engine::new(Settings { match_cache, ..Settings::default() }, 1);
    engine.install_account(0, None);
    let options = ConnectOptions { verbose: false, pedantic: false, echo: true, headers: true, no_responders: false };
    let client = engine
        .open(Admission { cid: 1, options, kind: ConnKind::Client, payload_max: 1 << 20, ..Admission::default() }, 1);
    (engine, client)
}

fn query(engine: &mut Engine, subjects: &[&[u8]]) -> (u64, Vec<bool>) {
    let report = engine.query_interest(0, &subjects.iter().map(|subject| subject.to_vec()).collect::<Vec<_>>());
    (report.stamp, report.has_interest)
}

#[test]
fn sub_and_unsub_change_result_and_generation() {
    for subject in ["$SYS.ACCOUNT.A.CONNECT", "$SYS.ACCOUNT.*.CONNECT", ">"] {
        let (mut engine, client) = engine(true);
        let (initial, results) = query(&mut engine, &[SUBJECT, b"other"]);
        assert_eq!((results, initial), (vec![false, false], engine.interest_generation(0)));
        engine.feed(client, format!("SUB {subject} 1\r\n").as_bytes(), 0, 2);
        assert_ne!(engine.interest_generation(0), initial, "{subject}");
        let (subscribed, results) = query(&mut engine, &[SUBJECT]);
        assert_eq!(results, [true]);
        engine.feed(client, b"UNSUB 1\r\n", 0, 3);
        assert_ne!(engine.interest_generation(0), subscribed, "{subject}");
        assert_eq!(query(&mut engine, &[SUBJECT]).1, [false]);
    }
}

#[test]
fn control_plane_subscriptions_are_ignored() {
    let (mut engine, _) = engine(true);
    engine.subscribe_internal(0, SUBJECT, None, 7);
    assert_eq!(query(&mut engine, &[SUBJECT]).1, [false]);
}

#[test]
fn generation_is_zero_without_match_cache() {
    let (mut engine, _) = engine(false);
    assert_eq!(query(&mut engine, &[SUBJECT, b"other"]).1, [false, false]);
    assert_eq!(query(&mut engine, &[SUBJECT, b"other"]).0, 0);
}

#[test]
fn unknown_account_has_no_interest() {
    let (mut engine, _) = engine(true);
    let report = engine.query_interest(77, &[SUBJECT.to_vec()]);
    assert_eq!((report.stamp, report.has_interest), (0, vec![false]));
}
