//! However many streams of one account have long work, an iteration stays within its budget and serves the other accounts.

use natsfleet_streams::store::STEP_WORK;

use super::*;
use crate::replicas::replica::Replica;
use crate::replicas::steps::PHASE_WORK;

const CONSUMERS: usize = 8;
const STREAMS: u32 = 100;
const MESSAGES: usize = 1000;
/// The last group, so that it is last in each phase.
const OTHER: u32 = GROUP + STREAMS;

impl Cluster {
    /// One account has many full streams, and another has an empty one.
    fn with_two_accounts() -> Self {
        let mut cluster = Self::new(1);
        let initial_voters = vec![cluster.worker(1).peer_id()];
        let placement = Placement { initial_voters, nodes: vec![1], ..Placement::default() };
        for group in GROUP..=OTHER {
            let (name, account) = (format!("S{group}"), u32::from(group == OTHER));
            let setup =
                Box::new(StreamSetup { name, group, account, payload_bytes_max: 1 << 20, ..StreamSetup::default() });
            let config = serde_json::from_str(CONFIG).unwrap();
            cluster.worker(1).submit(Operation::OpenStream { setup, config, placement: placement.clone() }, 1);
        }
        (GROUP..=OTHER).for_each(|group| _ = cluster.leader(group));
        for group in GROUP..OTHER {
            (0..MESSAGES).for_each(|_| cluster.send_to_group(1, group, InboundKind::Publish, "a", b"old"));
        }
        cluster.wait_for("the acks", |cluster| cluster.sent.len() == STREAMS as usize * MESSAGES);
        cluster.sent.clear();
        cluster
    }

    fn command_all(&mut self, groups: impl Iterator<Item = u32>, json: &str) {
        for group in groups {
            self.worker(1).execute(Request::Command { group, command: serde_json::from_str(json).unwrap(), id: 0 });
        }
    }

    /// Runs an iteration, and returns the work of all streams in it.
    fn measure_step(&mut self) -> u64 {
        let work = |cluster: &mut Self| (GROUP..=OTHER).map(|group| cluster.worker(1).work_of(group)).sum::<u64>();
        let before = work(self);
        self.step();
        work(self) - before
    }
}

#[test]
fn purges_of_many_streams_share_one_budget() {
    let mut cluster = Cluster::with_two_accounts();
    cluster.command_all(GROUP..OTHER, r#"{"purge":{"filter":"a","keep":1}}"#);
    cluster.send_to_group(1, OTHER, InboundKind::Publish, "a", b"other");
    let mut steps = 0;
    while (GROUP..OTHER).any(|group| cluster.worker(1).replicas.state(group).unwrap().messages > 1) {
        assert!(cluster.measure_step() < PHASE_WORK + STEP_WORK / 4);
        steps += 1;
        assert!(steps < 5 || cluster.sent.len() == 1, "the other account has no ack after {steps} iterations");
    }
    assert!(steps > 20, "the purges are too short for this test");
}

#[test]
fn backlogs_of_many_streams_share_one_budget() {
    let mut cluster = Cluster::with_two_accounts();
    for number in 0..CONSUMERS {
        let json = format!(r#"{{"create_consumer":{{"name":"C{number}","config":{{"ack_policy":"none"}}}}}}"#);
        cluster.command_all(GROUP..=OTHER, &json);
    }
    cluster.send_to_group(1, OTHER, InboundKind::Publish, "a", b"other");
    cluster.wait_for("the consumers", |cluster| {
        let has_all = |(_, replica): (u32, &Replica)| replica.stream().visible_consumers() == CONSUMERS;
        cluster.worker(1).replicas.iter().all(has_all) && !cluster.sent.is_empty()
    });
    cluster.sent.clear();
    for (group, number) in (GROUP..=OTHER).flat_map(|group| (0..CONSUMERS).map(move |number| (group, number))) {
        let subject = format!("$JS.API.CONSUMER.MSG.NEXT.S{group}.C{number}");
        cluster.send_to_group(1, group, InboundKind::Pull, &subject, br#"{"batch":1000000}"#);
    }
    let mut steps = 0;
    while cluster.sent.len() < (STREAMS as usize * MESSAGES + 1) * CONSUMERS {
        assert!(cluster.measure_step() < 3 * PHASE_WORK);
        steps += 1;
        assert!(
            steps < 2 || cluster.sent.iter().any(|sent| sent.payload == "other"),
            "no delivery after {steps} iterations"
        );
        assert!(steps < 200, "only {} deliveries", cluster.sent.len());
    }
    assert!(steps > 5, "the backlogs are too short for this test");
}
