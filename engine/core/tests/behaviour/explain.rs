//! Tests of `Engine::explain_publish`.

use natsfleet_core::connections::Admission;
use natsfleet_core::engine::{Engine, Settings};
use natsfleet_core::protocol::{ConnKind, ConnectOptions};
use natsfleet_core::subjects::mapping::{DestinationSpec, MappingSpec, Mappings};
use std::sync::Arc;

fn engine(mappings: Option<Arc<Mappings>>) -> (Engine, u32) {
    let mut engine = Engine::new(Settings::default(), 1);
    engine.install_account(0, mappings);
    let options = ConnectOptions { verbose: false, pedantic: false, echo: true, headers: true, no_responders: false };
    let admission = Admission { cid: 7, options, kind: ConnKind::Client, payload_max: 1 << 20, ..Admission::default() };
    let client = engine.open(admission, 1);
    (engine, client)
}

#[test]
fn lists_plain_and_queue_subscriptions() {
    let (mut engine, client) = engine(None);
    engine.feed(client, b"SUB orders.* 1\r\nSUB orders.new work 2\r\nSUB orders.> work 3\r\nSUB other 4\r\n", 0, 2);
    let outcomes = engine.explain_publish(0, b"orders.new", false);
    assert_eq!(outcomes.len(), 1);
    assert_eq!((outcomes[0].percent, outcomes[0].subject.as_deref()), (100, Some(&b"orders.new"[..])));
    let mut seen: Vec<_> = outcomes[0]
        .receivers
        .iter()
        .map(|r| (String::from_utf8_lossy(&r.subscription).into_owned(), r.queue.is_some(), r.cid))
        .collect();
    seen.sort();
    assert_eq!(seen, [("orders.*".into(), false, 7), ("orders.>".into(), true, 7), ("orders.new".into(), true, 7)]);
}

#[test]
fn weighted_mapping_reports_percentages() {
    let to = |subject: &[u8], weight| DestinationSpec { subject: subject.to_vec(), weight, cluster: Vec::new() };
    let spec = MappingSpec { source: b"a".to_vec(), destinations: vec![to(b"b", 30), to(b"c", 50)] };
    let (mut engine, client) = engine(Some(Arc::new(Mappings::compile(&[spec], b"").unwrap())));
    engine.feed(client, b"SUB b 1\r\n", 0, 2);
    let outcomes = engine.explain_publish(0, b"a", false);
    let shares: Vec<_> = outcomes.iter().map(|p| (p.percent, p.subject.as_deref(), p.receivers.len())).collect();
    assert!(shares.contains(&(30, Some(b"b"), 1)), "{shares:?}");
    assert!(shares.contains(&(50, Some(b"c"), 0)), "{shares:?}");
    assert_eq!(shares.iter().map(|(percent, ..)| percent).sum::<u32>(), 100);
}

#[test]
fn unknown_account_has_no_receivers() {
    let (mut engine, _) = engine(None);
    assert!(engine.explain_publish(77, b"a", false).iter().all(|p| p.receivers.is_empty() && p.requests.is_empty()));
}

#[test]
fn remote_subscription_is_shown_only_if_exact() {
    let mut engine = Engine::new(Settings { routes: true, ..Settings::default() }, 1);
    engine.install_account(0, None);
    engine.register_account(0, b"X", false, Some(0));
    for (cid, interest) in [(8, "RS+ X inbox.*\r\n"), (9, "RS+ X inbox.a\r\nRS+ X inbox.>\r\n")] {
        let peer = engine.open(Admission { cid, kind: ConnKind::Route, ..Admission::default() }, 1);
        engine.feed(peer, interest.as_bytes(), 0, 2);
    }
    let outcomes = engine.explain_publish(0, b"inbox.a", false);
    let mut seen: Vec<_> = outcomes[0].receivers.iter().map(|r| (r.cid, r.subscription.as_slice())).collect();
    seen.sort();
    assert_eq!(seen, [(8, &b""[..]), (9, b"inbox.a")]);
}
