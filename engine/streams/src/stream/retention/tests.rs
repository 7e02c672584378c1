//! Seeded operation sequences against a model that tracks, for each consumer, what it was delivered and has acknowledged.

use std::collections::{BTreeMap, BTreeSet};

use natsfleet_core::hash::Rng;
use serde_json::json;

use crate::store::MemoryBlocks;
use crate::stream::tests::{config, setup, Bench};
use crate::stream::{Effects, Stream, What};

const ACK_WAIT_NS: i64 = 30_000_000_000;
const FILTERS: [&str; 4] = ["a.0", "a.1", "a.2", ""];
/// A source's `flow_control` policy keeps its position exactly as `all` does; only the form of the acknowledgement differs.
const POLICIES: [&str; 3] = ["explicit", "all", "none"];

#[derive(Debug, Clone)]
struct Reader {
    filter: &'static str,
    policy: &'static str,
    max_deliver: i64,
    delivered_to: u64,
    /// The ack subject of each unacknowledged delivery.
    unacked: BTreeMap<u64, String>,
}

impl Reader {
    fn needs(&self, seq: u64, subject: &str) -> bool {
        self.unacked.contains_key(&seq) || (seq > self.delivered_to && ["", subject].contains(&self.filter))
    }
}

struct Run {
    bench: Bench,
    retention: &'static str,
    messages: BTreeMap<u64, &'static str>,
    last: u64,
    readers: BTreeMap<String, Reader>,
    consumed: BTreeSet<u64>,
}

impl Run {
    fn put(&mut self, name: &str, reader: Reader) {
        let config = json!({
            "ack_policy": reader.policy, "filter_subject": reader.filter, "max_deliver": reader.max_deliver,
            "ack_wait": ACK_WAIT_NS, "max_waiting": 4,
        });
        self.bench.order(json!({"create_consumer": {"name": name, "config": config}})).unwrap();
        self.readers.insert(name.into(), reader);
    }

    fn pull(&mut self, name: &str) {
        let subject = format!("$JS.API.CONSUMER.MSG.NEXT.S.{name}");
        self.bench.hear(What::Pull, &subject, "inbox", br#"{"batch":2,"no_wait":true}"#);
    }

    fn take_deliveries(&mut self) {
        for (_, reply, _, payload) in self.bench.sent().into_iter().filter(|sent| sent.1.starts_with("$JS.ACK")) {
            let name = reply.split('.').nth(3).unwrap();
            let reader = self.readers.get_mut(name).unwrap();
            let seq = payload.parse().unwrap();
            assert!(reader.needs(seq, self.messages[&seq]), "{reply} went to {name}: {reader:?}");
            reader.delivered_to = reader.delivered_to.max(seq);
            match reader.policy {
                "none" => drop(self.consumed.insert(seq)),
                _ => drop(reader.unacked.insert(seq, reply.split('@').next().unwrap().into())),
            }
        }
    }

    fn acknowledge(&mut self, name: &str, which: usize, form: &str) {
        let Some(reader) = self.readers.get_mut(name) else { return };
        let Some((&acked, subject)) = reader.unacked.iter().nth(which) else { return };
        self.bench.hear(What::Ack, subject, "", form.as_bytes());
        let first = if reader.policy == "explicit" { acked } else { 0 };
        self.consumed.extend((first..=acked).filter(|seq| reader.unacked.remove(seq).is_some()));
    }

    fn reset(&mut self, name: &str, to: u64) {
        let Some(reader) = self.readers.get_mut(name) else { return };
        self.bench.order(json!({"reset": {"name": name, "seq": to}})).unwrap();
        (reader.delivered_to, reader.unacked) = (to - 1, BTreeMap::new());
    }

    fn empty_stream(&self) -> Stream<MemoryBlocks> {
        Stream::open(setup(), config(json!({"retention": self.retention})), MemoryBlocks::default()).unwrap().0
    }

    fn restart(&mut self) {
        self.bench.stream.checkpoint().unwrap();
        let empty = self.empty_stream();
        let blocks = std::mem::replace(&mut self.bench.stream, empty).into_blocks();
        self.bench.stream = Stream::open(setup(), config(json!({})), blocks).unwrap().0;
        self.bench.stream.lead(true, self.bench.now_ns, &mut self.bench.out);
    }

    /// As the control plane does it: messages, then all consumers, then their positions.
    fn restore(&mut self) {
        let mut archive = Vec::new();
        self.bench.stream.archive(0, u64::MAX, usize::MAX, &mut archive).unwrap();
        self.bench = Bench::new(json!({"retention": self.retention}));
        // An entry without a subject carries the last sequence.
        archive.extend([0, 0, self.last as u8, 0, 0]);
        self.bench.stream.restore_messages(&archive, &mut self.bench.out);
        self.bench.run();
        let readers = self.readers.clone();
        readers.iter().for_each(|(name, reader)| self.put(name, reader.clone()));
        for (name, reader) in readers {
            self.reset(&name, reader.unacked.keys().next().map_or(reader.delivered_to + 1, |seq| *seq));
        }
    }

    fn step(&mut self, rng: &mut Rng) {
        let name = format!("c{}", rng.below(3));
        let mut pick = |count: u32| rng.below(count) as usize;
        match pick(24) {
            0..=5 => {
                self.last += 1;
                self.messages.insert(self.last, FILTERS[pick(3)]);
                self.bench.publish(self.messages[&self.last], &self.last.to_string());
            }
            6..=8 => {
                let (filter, policy, max_deliver) = (FILTERS[pick(4)], POLICIES[pick(3)], [-1, 1, 2][pick(3)]);
                let new = Reader { filter, policy, max_deliver, delivered_to: 0, unacked: BTreeMap::new() };
                self.put(&name, Reader { filter, ..self.readers.get(&name).cloned().unwrap_or(new) });
            }
            9..=13 => self.pull(&name),
            14..=17 => self.acknowledge(&name, pick(2), ["+ACK", "+TERM"][pick(2)]),
            18 | 19 => self.bench.pass(ACK_WAIT_NS),
            20 if self.readers.remove(&name).is_some() => {
                drop(self.bench.order(json!({"delete_consumer": {"name": name}})))
            }
            21 => self.reset(&name, pick(self.last as u32 + 1) as u64 + 1),
            22 => self.restart(),
            23 if pick(4) == 0 => self.restore(),
            _ => {}
        }
        self.take_deliveries();
        // Deliveries reach the log within this time.
        self.bench.pass(300_000_000);
        let Self { messages, readers, consumed, retention, .. } = self;
        messages.retain(|seq, subject| match *retention {
            "interest" => readers.values().any(|reader| reader.needs(*seq, subject)),
            "workqueue" => !consumed.contains(seq),
            _ => true,
        });
        readers.values_mut().for_each(|reader| reader.unacked.retain(|seq, _| messages.contains_key(seq)));
    }
}

#[test]
fn streams_keep_what_the_model_keeps() {
    for seed in 0..300 {
        let retention = ["interest", "workqueue", "limits"][seed as usize % 3];
        let (mut rng, bench) = (Rng::new(seed), Bench::new(json!({"retention": retention})));
        let mut run = Run {
            bench,
            retention,
            messages: BTreeMap::new(),
            last: 0,
            readers: BTreeMap::new(),
            consumed: BTreeSet::new(),
        };
        for step in 0..120 {
            run.step(&mut rng);
            let stored: Vec<u64> = run.bench.stored().into_iter().map(|(seq, _)| seq).collect();
            assert_eq!(
                stored,
                Vec::from_iter(run.messages.keys().copied()),
                "seed {seed}, step {step}: {:?}",
                run.readers
            );
        }
        let mut follower = run.empty_stream();
        run.bench.log.iter().zip(1..).for_each(|(data, index)| follower.apply(index, data, &mut Effects::default()));
        assert_eq!(follower.hash_content(0), run.bench.stream.hash_content(0), "seed {seed}");
    }
}
