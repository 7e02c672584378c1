//! Compares seeded random operations with a model of each consumer's deliveries and acks.

use std::collections::{BTreeMap, BTreeSet};

use natsfleet_core::collections::hash::Rng;
use serde_json::json;

use super::{config, setup, Harness};
use crate::store::{MemoryBlocks, Step};
use crate::stream::log_progress::PartialDigest;
use crate::stream::{Effects, InboundKind, Stream};

const ACK_WAIT_NS: i64 = 30_000_000_000;
const FILTERS: [&str; 4] = ["a.0", "a.1", "a.2", ""];
/// `flow_control` is omitted: it tracks its position exactly like `all`.
const POLICIES: [&str; 3] = ["explicit", "all", "none"];

#[derive(Debug, Clone)]
struct ModelConsumer {
    filter: &'static str,
    policy: &'static str,
    max_deliver: i64,
    delivered_to: u64,
    /// The ack subject of each unacknowledged delivery.
    unacked: BTreeMap<u64, String>,
}

impl ModelConsumer {
    fn needs(&self, seq: u64, subject: &str) -> bool {
        self.unacked.contains_key(&seq) || (seq > self.delivered_to && ["", subject].contains(&self.filter))
    }
}

struct Run {
    harness: Harness,
    retention: &'static str,
    messages: BTreeMap<u64, &'static str>,
    last: u64,
    consumers: BTreeMap<String, ModelConsumer>,
    consumed: BTreeSet<u64>,
    /// By consumer, the last sequence when a pull ran out of messages. A new filter starts after it.
    scanned_to: BTreeMap<String, u64>,
}

impl Run {
    fn upsert_consumer(&mut self, name: &str, mut consumer: ModelConsumer) {
        if self.consumers.get(name).is_some_and(|old| old.filter != consumer.filter) {
            consumer.delivered_to = consumer.delivered_to.max(self.scanned_to.remove(name).unwrap_or(0));
        }
        let config = json!({
            "ack_policy": consumer.policy, "filter_subject": consumer.filter, "max_deliver": consumer.max_deliver,
            "ack_wait": ACK_WAIT_NS, "max_waiting": 4,
        });
        self.harness.command(json!({"create_consumer": {"name": name, "config": config}})).unwrap();
        self.consumers.insert(name.into(), consumer);
    }

    fn pull(&mut self, name: &str) {
        let subject = format!("$JS.API.CONSUMER.MSG.NEXT.S.{name}");
        self.harness.inject(InboundKind::Pull, &subject, "inbox", br#"{"batch":2,"no_wait":true}"#);
        if self.take_deliveries() == 1 {
            self.scanned_to.insert(name.into(), self.last);
        }
    }

    fn take_deliveries(&mut self) -> usize {
        let mut count = 0;
        for (_, reply, _, payload) in self.harness.sent().into_iter().filter(|sent| sent.1.starts_with("$JS.ACK")) {
            count += 1;
            let name = reply.split('.').nth(3).unwrap();
            let consumer = self.consumers.get_mut(name).unwrap();
            let seq = payload.parse().unwrap();
            assert!(consumer.needs(seq, self.messages[&seq]), "{reply} went to {name}: {consumer:?}");
            consumer.delivered_to = consumer.delivered_to.max(seq);
            match consumer.policy {
                "none" => drop(self.consumed.insert(seq)),
                _ => drop(consumer.unacked.insert(seq, reply.split('@').next().unwrap().into())),
            }
        }
        count
    }

    fn acknowledge(&mut self, name: &str, index: usize, form: &str) {
        let Some(consumer) = self.consumers.get_mut(name) else { return };
        let Some((&acked, subject)) = consumer.unacked.iter().nth(index) else { return };
        self.harness.inject(InboundKind::Ack, subject, "", form.as_bytes());
        let first = if consumer.policy == "explicit" { acked } else { 0 };
        self.consumed.extend((first..=acked).filter(|seq| consumer.unacked.remove(seq).is_some()));
    }

    fn reset(&mut self, name: &str, to: u64) {
        let Some(consumer) = self.consumers.get_mut(name) else { return };
        self.harness.command(json!({"reset": {"name": name, "seq": to}})).unwrap();
        (consumer.delivered_to, consumer.unacked) = (to - 1, BTreeMap::new());
        self.scanned_to.remove(name);
    }

    fn empty_stream(&self) -> Stream<MemoryBlocks> {
        Stream::open(setup(), config(json!({"retention": self.retention})), MemoryBlocks::default()).unwrap().0
    }

    fn restart(&mut self) {
        self.scanned_to.clear();
        self.harness.stream.checkpoint().unwrap();
        let empty = self.empty_stream();
        let blocks = std::mem::replace(&mut self.harness.stream, empty).into_blocks();
        self.harness.stream = Stream::open(setup(), config(json!({})), blocks).unwrap().0;
        self.harness.stream.set_leader(true, self.harness.now_ns, &mut self.harness.out);
    }

    /// Restores in the control plane's order: messages, then consumers, then their positions.
    fn restore(&mut self) {
        let mut archive = Vec::new();
        self.harness.stream.archive(0, u64::MAX, usize::MAX, &mut archive).unwrap();
        self.harness = Harness::new(json!({"retention": self.retention}));
        // An entry without a subject carries the last sequence.
        archive.extend([0, 0, self.last as u8, 0, 0]);
        self.harness.stream.restore_messages(&archive, &mut self.harness.out);
        self.harness.run();
        let consumers = self.consumers.clone();
        consumers.iter().for_each(|(name, consumer)| self.upsert_consumer(name, consumer.clone()));
        for (name, consumer) in consumers {
            let delivered_to = consumer.unacked.keys().next().map_or(consumer.delivered_to, |seq| seq - 1);
            let position = json!({"consumer_seq": 0, "stream_seq": delivered_to});
            let state = json!({"delivered": position, "ack_floor": position});
            self.harness.command(json!({"set_state": {"name": name, "state": state}})).unwrap();
            self.scanned_to.remove(&name);
            self.consumers.insert(name, ModelConsumer { delivered_to, unacked: BTreeMap::new(), ..consumer });
        }
    }

    fn step(&mut self, rng: &mut Rng) {
        let name = format!("c{}", rng.below(3));
        let mut pick = |count: u32| rng.below(count) as usize;
        match pick(24) {
            0..=5 => {
                self.last += 1;
                self.messages.insert(self.last, FILTERS[pick(3)]);
                self.harness.publish(self.messages[&self.last], &self.last.to_string());
            }
            6..=8 => {
                let (filter, policy, max_deliver) = (FILTERS[pick(4)], POLICIES[pick(3)], [-1, 1, 2][pick(3)]);
                let new = ModelConsumer { filter, policy, max_deliver, delivered_to: 0, unacked: BTreeMap::new() };
                self.upsert_consumer(
                    &name,
                    ModelConsumer { filter, ..self.consumers.get(&name).cloned().unwrap_or(new) },
                );
            }
            9..=13 => self.pull(&name),
            14..=17 => self.acknowledge(&name, pick(2), ["+ACK", "+TERM"][pick(2)]),
            18 | 19 => self.harness.advance(ACK_WAIT_NS),
            20 if self.consumers.remove(&name).is_some() => {
                self.scanned_to.remove(&name);
                drop(self.harness.command(json!({"delete_consumer": {"name": name}})))
            }
            21 => self.reset(&name, pick(self.last as u32 + 1) as u64 + 1),
            22 => self.restart(),
            23 if pick(4) == 0 => self.restore(),
            _ => {}
        }
        self.take_deliveries();
        // Deliveries reach the log within this time.
        self.harness.advance(300_000_000);
        let Self { messages, consumers, consumed, retention, .. } = self;
        messages.retain(|seq, subject| match *retention {
            "interest" => consumers.values().any(|consumer| consumer.needs(*seq, subject)),
            "workqueue" => !consumed.remove(seq) || consumers.values().any(|consumer| consumer.needs(*seq, subject)),
            _ => true,
        });
        consumers.values_mut().for_each(|consumer| consumer.unacked.retain(|seq, _| messages.contains_key(seq)));
    }
}

#[test]
fn retention_matches_model() {
    for seed in 0..300 {
        let retention = ["interest", "workqueue", "limits"][seed as usize % 3];
        let (mut rng, harness) = (Rng::new(seed), Harness::new(json!({"retention": retention})));
        let mut run = Run {
            harness,
            retention,
            messages: BTreeMap::new(),
            last: 0,
            consumers: BTreeMap::new(),
            consumed: BTreeSet::new(),
            scanned_to: BTreeMap::new(),
        };
        for step in 0..120 {
            run.step(&mut rng);
            let stored: Vec<u64> = run.harness.stored().into_iter().map(|(seq, _)| seq).collect();
            assert_eq!(
                stored,
                Vec::from_iter(run.messages.keys().copied()),
                "seed {seed}, step {step}: {:?}",
                run.consumers
            );
        }
        let mut follower = run.empty_stream();
        run.harness.log.iter().zip(1..).for_each(|(data, index)| follower.apply(index, data, &mut Effects::default()));
        let digest = |stream: &mut Stream<_>| {
            PartialDigest::begin(&mut stream.contents, 0).finish(stream.contents.store_mut(), 0, Step::UNLIMITED)
        };
        assert_eq!(digest(&mut follower), digest(&mut run.harness.stream), "seed {seed}");
    }
}
