//! Limits remove whole blocks, with the same result as in a stream whose messages are all in one block.

use super::bounded_steps::MESSAGES;
use super::*;
use crate::store::MESSAGE_WORK;

fn with_ttls(mut extra: Value) -> Value {
    extra["allow_msg_ttl"] = true.into();
    extra
}

fn reopened(mut harness: Harness, extra: Value) -> Harness {
    harness.stream.checkpoint().unwrap();
    harness.stream = Stream::open(setup(), config(with_ttls(extra)), harness.stream.into_blocks()).unwrap().0;
    harness.stream.set_leader(true, harness.now_ns, &mut harness.out);
    harness
}

fn update(harness: &mut Harness, extra: Value) {
    harness.command(json!({"update": {"config": config(with_ttls(extra))}})).unwrap();
}

#[test]
fn lowered_limit_costs_the_blocks_and_not_the_messages() {
    for (limit, is_reopened, left, share) in [
        (json!({"max_msgs": 10}), false, 10, 8),
        (json!({"max_bytes": 1}), false, 0, 8),
        (json!({"max_age": SECOND}), false, 0, 8),
        // The timestamps have to be read, which is still cheaper.
        (json!({"max_age": SECOND}), true, 0, 2),
    ] {
        let mut harness = Harness::with_blocks(with_ttls(json!({})), MemoryBlocks::with_blocks_of(8 << 10));
        harness.add_consumer("all", "", "explicit");
        harness.add_consumer("half", "a.1.*", "explicit");
        harness.fill_groups(2, 2, "");
        if is_reopened {
            harness = reopened(harness, json!({}));
        }
        harness.now_ns += 2 * SECOND;
        let before = harness.stream.store().work();
        update(&mut harness, limit.clone());
        let work = harness.stream.store().work() - before;
        assert!(work < MESSAGES * MESSAGE_WORK / share, "{limit} took {work}");
        assert_eq!(harness.stream.messages(), left, "{limit}");
        assert_eq!(harness.query(json!({"consumer": {"name": "half"}}))["num_pending"], left / 2, "{limit}");
    }
}

#[test]
fn block_stays_for_a_message_that_is_newer_than_its_last_or_never_expires() {
    const HOUR: i64 = 3600 * SECOND;
    for is_reopened in [false, true] {
        // A message that is too new also holds back the later ones.
        for (ahead_ns, headers, left) in [(HOUR, &[][..], 42), (0, &["Nats-TTL: never"], 2)] {
            let mut harness = Harness::with_blocks(with_ttls(json!({})), MemoryBlocks::with_blocks_of(600));
            harness.fill(3);
            harness.now_ns += ahead_ns;
            harness.publish_with("a.0", headers, "");
            harness.now_ns -= ahead_ns;
            harness.fill(40);
            harness.now_ns += HOUR + SECOND;
            harness.fill(1);
            if is_reopened {
                harness = reopened(harness, json!({}));
            }
            update(&mut harness, json!({"max_age": HOUR}));
            assert_eq!((harness.seqs()[0], harness.stream.messages()), (4, left));
        }
    }
}

#[derive(Debug, Clone)]
enum Action {
    Publish(u8),
    PublishWith(&'static str),
    Delete(u64),
    /// A negative time sets the clock back.
    Wait(i64),
    Consume(Value),
    Fetch {
        count: u8,
        acks: u8,
    },
    Limit(Value),
    Restart,
}

fn action() -> impl Strategy<Value = Action> {
    let consumers = [
        json!({}),
        json!({"filter_subject": "a.1"}),
        json!({"filter_subjects": ["a.0", "a.2"], "ack_policy": "all"}),
        json!({"deliver_policy": "new", "ack_policy": "none"}),
        json!({"deliver_policy": "last_per_subject", "filter_subject": "a.*"}),
        json!({"max_deliver": 1}),
    ];
    prop_oneof![
        6 => (1..60_u8).prop_map(Action::Publish),
        1 => prop::sample::select(vec!["Nats-TTL: never", "Nats-TTL: 150s", "Other: L"]).prop_map(Action::PublishWith),
        1 => (1..300_u64).prop_map(Action::Delete),
        3 => (-100..200_i64).prop_map(Action::Wait),
        2 => prop::sample::select(consumers.to_vec()).prop_map(Action::Consume),
        2 => (1..40_u8, 0..60_u8).prop_map(|(count, acks)| Action::Fetch { count, acks }),
        1 => (1..80).prop_map(|count| Action::Limit(json!({"max_msgs": count}))),
        1 => (1..3000).prop_map(|bytes| Action::Limit(json!({"max_bytes": bytes}))),
        2 => (120..300_i64).prop_map(|seconds| Action::Limit(json!({"max_age": seconds * SECOND}))),
        2 => Just(Action::Limit(json!({}))),
        1 => Just(Action::Restart),
    ]
}

/// Returns what clients, followers and the survey can see after each action.
fn observe(blocks: MemoryBlocks, actions: &[Action]) -> Vec<String> {
    let (mut harness, mut limits) = (Harness::with_blocks(with_ttls(json!({})), blocks), json!({}));
    let mut seen = Vec::new();
    harness.now_ns = 10_000 * SECOND;
    harness.consumer(json!({}));
    for action in actions.iter().cloned() {
        match action {
            Action::Publish(count) => (0..count).for_each(|n| drop(harness.publish(&format!("a.{}", n % 3), ""))),
            Action::PublishWith(header) => drop(harness.publish_with("a.0", &[header], "")),
            Action::Delete(seq) => drop(harness.command(json!({"delete_message": {"seq": seq}}))),
            Action::Wait(seconds) => harness.advance(seconds * SECOND),
            Action::Consume(extra) => {
                harness.command(json!({"delete_consumer": {"name": "c"}})).unwrap();
                harness.consumer(extra);
            }
            Action::Fetch { count, acks } => {
                let sent = harness.fetch(&format!(r#"{{"batch":{count},"no_wait":true}}"#));
                let delivered = sent.iter().filter(|message| !message.1.is_empty());
                delivered.take(acks.into()).for_each(|message| harness.ack(message, ""));
                seen.push(format!("{sent:?}"));
            }
            Action::Limit(extra) => {
                limits = extra;
                update(&mut harness, limits.clone());
            }
            Action::Restart => harness = reopened(harness, limits.clone()),
        }
        harness.run();
        assert_eq!(harness.stream.store().check_invariants(), Ok(()));
        let (state, losses) = (harness.stream.replicated_state(), harness.survey().losses);
        seen.push(format!(
            "{} {} {:?} {losses:?} {state:?}",
            harness.state(),
            harness.consumer_info(),
            harness.events()
        ));
    }
    seen
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, ..ProptestConfig::default() })]

    #[test]
    fn result_does_not_depend_on_the_blocks(actions in prop::collection::vec(action(), 1..30)) {
        let in_small_blocks = observe(MemoryBlocks::with_blocks_of(400), &actions);
        prop_assert_eq!(in_small_blocks, observe(MemoryBlocks::default(), &actions));
    }
}
