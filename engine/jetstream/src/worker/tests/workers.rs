//! Streams that several workers serve at once.

use super::*;

const GROUPS: std::ops::RangeInclusive<u32> = GROUP + 1..=GROUP + 6;
const BATCH: usize = 100;
const CONSUMER: &str = r#"{"create_consumer":{"name":"c","config":{"ack_policy":"none"}}}"#;

fn payload(group: u32, number: usize) -> String {
    format!("{group} {number:>1000}")
}

impl Cluster {
    fn restart_with_workers(&mut self, workers: usize, config: &str) {
        self.kill(1);
        self.workers = workers;
        self.start(1);
        let placement =
            Placement { initial_voters: vec![self.worker(1).peer_id()], nodes: vec![1], ..Placement::default() };
        for group in GROUPS {
            self.open_group(1, group, &placement, &config.replace("\"S\"", &format!("\"S{group}\"")));
        }
        for group in GROUPS {
            self.wait_for("a leader", |cluster| cluster.worker(1).replicas.get(group).unwrap().is_leader());
            let command = serde_json::from_str(CONSUMER).unwrap();
            self.worker(1).execute(Request::Command { group, command, id: 0 });
        }
        (0..10).for_each(|_| self.step());
    }

    /// Publishes a batch to every stream in one iteration, and checks the order of its acks and deliveries.
    fn pass_batch(&mut self, batch: usize) {
        let numbers = batch * BATCH + 1..=(batch + 1) * BATCH;
        self.sent.clear();
        for group in GROUPS {
            self.send_to_group(1, group, InboundKind::Pull, "c", BATCH.to_string().as_bytes());
            for number in numbers.clone() {
                self.send_to_group(1, group, InboundKind::Publish, "a", payload(group, number).as_bytes());
            }
        }
        self.wait_for("acks and deliveries", |cluster| cluster.sent.len() >= 2 * BATCH * GROUPS.count());
        for group in GROUPS {
            let (ack, delivery) = (format!(r#"{{"stream":"S{group}""#), format!("{group} "));
            let sent = self.sent.iter().map(|sent| sent.payload.clone());
            let sent: Vec<String> = sent.filter(|text| text.starts_with(&ack) || text.starts_with(&delivery)).collect();
            let acks = numbers.clone().map(|number| format!(r#"{ack},"seq":{number}}}"#));
            let expected: Vec<String> = acks.chain(numbers.clone().map(|number| payload(group, number))).collect();
            assert_eq!(sent, expected);
        }
    }
}

#[test]
fn output_keeps_its_order_and_the_number_of_workers_may_change() {
    let mut cluster = Cluster::new(1);
    for (round, workers) in [4, 1, 3].into_iter().enumerate() {
        cluster.restart_with_workers(workers, CONFIG);
        (0..3).for_each(|batch| cluster.pass_batch(3 * round + batch));
        // The next start must find the deliveries in the log.
        cluster.worker(1).close();
    }
    assert!(cluster.warnings().is_empty(), "{:?}", cluster.warnings());
}

#[test]
fn usage_of_memory_streams_on_other_workers_counts_for_their_account() {
    let mut cluster = Cluster::new(1);
    cluster.restart_with_workers(4, r#"{"name":"S","subjects":["a"],"storage":"memory"}"#);
    (0..2).for_each(|batch| cluster.pass_batch(batch));
    let stored: u64 = GROUPS.map(|group| cluster.worker(1).replicas.state(group).unwrap().bytes).sum();
    let counted: u64 = cluster.worker(1).led_usage().totals(0).iter().map(|tier| tier.memory).sum();
    assert!(stored > 1_200_000 && counted == stored, "{counted} of {stored}");
}
