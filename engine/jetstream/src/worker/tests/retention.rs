//! The log that a leader retains for a follower that receives a copy of its stream.

use natsfleet_streams::api::Command;
use natsfleet_streams::raft::{CatchUpPhase, CatchUpStatus};

use super::*;
use crate::interface::StorageLimits;

const MIB: u64 = 1 << 20;
const MESSAGE: &[u8] = &[b'x'; 16 << 10];
/// The stream has this many messages. The WAL normally holds 2 MiB, which is a quarter of them.
const MESSAGES: usize = 512;
const LIMITED: &str = r#"{"name":"S","subjects":["a"],"max_bytes":8388608}"#;
const CHUNK_BYTES: usize = 128 << 10;
const STORE_BYTES: u64 = 32 * MIB;
const OTHER: u32 = 9;

/// A filled stream, and followers that have lost their stores.
struct Wiped {
    cluster: Cluster,
    leader: u32,
    nodes: Vec<u32>,
    /// The most copies that the leader has reported for one follower, and the largest size of its WAL.
    copies: u32,
    wal_bytes: u64,
}

impl Wiped {
    fn new(count: u32, wiped: u32, config: &str) -> Self {
        let (mut cluster, placement) = Cluster::with(count, config);
        (1..=count).for_each(|node| limit_store(&mut cluster, node, STORE_BYTES));
        cluster.publish(1, b"first");
        let leader = cluster.leader(GROUP);
        let nodes: Vec<u32> = (0..wiped).map(|at| (leader + at) % count + 1).collect();
        nodes.iter().for_each(|node| cluster.kill(*node));
        cluster.pass_seconds(2);
        // The first segment has the default size.
        let worker = cluster.worker(leader);
        worker.raft.flush_wal(worker.clock.elapsed_ns());
        (0..MESSAGES / 16).for_each(|_| cluster.publish(16, MESSAGE));
        cluster.worker(leader).raft.set_catch_up_limit(CHUNK_BYTES * wiped as usize);
        for &node in &nodes {
            fs::remove_dir_all(cluster.store_dir(node)).unwrap();
            cluster.start(node);
            cluster.open(node, &placement, config);
        }
        let mut wiped = Self { cluster, leader, nodes, copies: 0, wal_bytes: 0 };
        wiped.run_until(|wiped| wiped.copied_bytes() > 0, |_| {});
        wiped
    }

    fn progress(&mut self) -> Vec<CatchUpStatus> {
        let worker = self.cluster.worker(self.leader);
        let status = worker.raft.status(GROUP, worker.clock.elapsed_ns()).unwrap();
        status.followers.iter().filter_map(|follower| follower.catch_up).collect()
    }

    fn copied_bytes(&mut self) -> u64 {
        self.progress().iter().map(|each| each.copied_bytes).max().unwrap_or(0)
    }

    fn is_in(&mut self, phase: CatchUpPhase) -> bool {
        self.progress().iter().any(|each| each.phase == phase)
    }

    fn run_until(&mut self, mut is_done: impl FnMut(&mut Self) -> bool, mut each_step: impl FnMut(&mut Self)) {
        for _ in 0..STEPS_MAX / 30 {
            if is_done(self) {
                return;
            }
            each_step(self);
            self.cluster.step();
            self.copies = self.progress().iter().map(|each| each.copies).fold(self.copies, u32::max);
            self.wal_bytes = self.wal_bytes.max(self.cluster.worker(self.leader).raft.files().bytes());
        }
        panic!("timed out: {:?}, {:?}", self.progress(), self.cluster.warnings());
    }

    fn write(&mut self, group: u32, messages: usize) {
        (0..messages).for_each(|_| self.cluster.send_to_group(self.leader, group, InboundKind::Publish, "a", MESSAGE));
    }

    /// Writes half as much as a follower can receive, since a chunk takes two steps.
    fn write_at_half_rate(&mut self) {
        self.write(GROUP, CHUNK_BYTES / MESSAGE.len() / 4);
    }

    fn is_retaining(&mut self) -> bool {
        self.cluster.worker(self.leader).raft.is_retaining()
    }

    fn open_other_stream(&mut self) {
        let initial_voters = vec![self.cluster.worker(self.leader).peer_id()];
        let placement = Placement { initial_voters, nodes: vec![self.leader], ..Placement::default() };
        self.cluster.open_group(
            self.leader,
            OTHER,
            &placement,
            r#"{"name":"S9","subjects":["a"],"max_bytes":1048576}"#,
        );
        self.cluster.leader(OTHER);
    }

    fn expect_equal_replicas(&mut self) {
        let (leader, nodes) = (self.leader, self.nodes.clone());
        (0..20).for_each(|_| self.cluster.step());
        self.cluster
            .wait_for("equal replicas", |cluster| nodes.iter().all(|node| cluster.hash(*node) == cluster.hash(leader)));
    }

    fn expect_one_copy(&mut self, each_step: impl FnMut(&mut Self)) {
        self.run_until(|wiped| wiped.progress().is_empty() || wiped.copies > 1, each_step);
        assert_eq!((self.copies, self.cluster.warnings()), (1, Vec::new()));
        self.expect_equal_replicas();
        self.expect_wal_to_shrink();
    }

    fn expect_wal_to_shrink(&mut self) {
        let leader = self.leader;
        self.cluster.wait_for("the WAL to shrink", |cluster| cluster.worker(leader).raft.excess_wal_bytes() == 0);
    }

    fn has_warning(&self, text: &str) -> bool {
        let is_match =
            |warning: &&String| warning.starts_with("stream \"S\" no longer keeps") && warning.contains(text);
        self.cluster.warnings().iter().any(is_match)
    }

    /// Returns whether a file in the leader's WAL contains `text`.
    fn wal_contains(&self, text: &str) -> bool {
        let files = fs::read_dir(self.cluster.store_dir(self.leader).join("log")).unwrap();
        let mut contents = files.filter_map(|file| fs::read(file.unwrap().path()).ok());
        contents.any(|content| String::from_utf8_lossy(&content).contains(text))
    }

    /// Publishes a message and deletes it securely.
    fn publish_and_erase(&mut self, group: u32, payload: &str) {
        (0..10).for_each(|_| self.cluster.step());
        self.cluster.send_to_group(self.leader, group, InboundKind::Publish, "a", payload.as_bytes());
        (0..10).for_each(|_| self.cluster.step());
        assert!(self.wal_contains(payload));
        let seq = self.cluster.worker(self.leader).replicas.state(group).unwrap().last_seq;
        self.erase(group, seq);
    }

    fn erase(&mut self, group: u32, seq: u64) {
        let command = Command::DeleteMessage { seq, no_erase: false };
        self.cluster.worker(self.leader).execute(Request::Command { group, command, id: 77 });
    }

    fn expect_erased(&mut self, payload: &str) {
        for _ in 0..20 {
            if !self.wal_contains(payload) {
                return;
            }
            self.cluster.pass_seconds(1);
        }
        panic!("the WAL still has the erased message");
    }
}

impl Cluster {
    fn pass_seconds(&mut self, seconds: u64) {
        for _ in 0..seconds * 20 {
            self.wall_ns.fetch_add(49 * STEP_NS, Ordering::Relaxed);
            self.step();
        }
    }
}

fn limit_store(cluster: &mut Cluster, node: u32, bytes: u64) {
    let limits = StorageLimits { file: Some(bytes), ..StorageLimits::default() };
    cluster.worker(node).submit(Operation::SetLimits { account: None, limits }, 0);
}

#[test]
fn one_copy_is_enough_while_the_stream_is_written_and_drops_blocks() {
    for config in [LIMITED, &LIMITED.replace('}', r#","compression":"s2"}"#)] {
        let mut wiped = Wiped::new(3, 1, config);
        wiped.expect_one_copy(Wiped::write_at_half_rate);
        assert!(wiped.wal_bytes > 4 * MIB, "the log was needed for longer than it is normally kept");
    }
}

#[test]
fn two_followers_need_one_copy_each() {
    Wiped::new(5, 2, LIMITED).expect_one_copy(Wiped::write_at_half_rate);
}

#[test]
fn other_streams_do_not_add_to_the_retained_wal() {
    let mut wiped = Wiped::new(3, 1, LIMITED);
    wiped.open_other_stream();
    let mut written = 0;
    wiped.expect_one_copy(|wiped| {
        wiped.cluster.wall_ns.fetch_add(20 * STEP_NS, Ordering::Relaxed);
        wiped.cluster.client_send(wiped.leader, InboundKind::Publish, "a", &MESSAGE[..8 << 10]);
        wiped.write(OTHER, 16);
        written += 16 * MESSAGE.len() as u64;
    });
    assert!(written > 3 * wiped.wal_bytes, "{} bytes of WAL for {written}", wiped.wal_bytes);
}

#[test]
fn copy_continues_after_a_silence() {
    let mut wiped = Wiped::new(3, 1, LIMITED);
    wiped.run_until(|wiped| wiped.copied_bytes() > 4 * MIB, Wiped::write_at_half_rate);
    wiped.cluster.member(wiped.nodes[0]).is_partitioned = true;
    wiped.cluster.pass_seconds(5);
    wiped.cluster.member(wiped.nodes[0]).is_partitioned = false;
    wiped.cluster.pass_seconds(2);
    wiped.expect_one_copy(Wiped::write_at_half_rate);
}

#[test]
fn retention_ends_for_a_follower_that_dies_during_or_after_its_copy() {
    for phase in [CatchUpPhase::Copy, CatchUpPhase::Log] {
        let mut wiped = Wiped::new(3, 1, LIMITED);
        wiped.run_until(|wiped| wiped.copied_bytes() > 7 * MIB && wiped.is_in(phase), Wiped::write_at_half_rate);
        wiped.cluster.kill(wiped.nodes[0]);
        wiped.cluster.pass_seconds(55);
        assert!(wiped.is_retaining() && wiped.cluster.warnings().is_empty());
        wiped.cluster.pass_seconds(10);
        assert!(!wiped.is_retaining() && wiped.has_warning("it has stored nothing for 60 s"), "{phase:?}");
        wiped.expect_wal_to_shrink();
    }
}

#[test]
fn log_is_not_retained_for_a_follower_that_died_before_its_first_chunk() {
    let (mut cluster, _) = Cluster::with(3, LIMITED);
    (1..=3).for_each(|node| limit_store(&mut cluster, node, STORE_BYTES));
    cluster.publish(1, b"first");
    let leader = cluster.leader(GROUP);
    cluster.pass_seconds(2);
    let worker = cluster.worker(leader);
    worker.raft.flush_wal(worker.clock.elapsed_ns());
    cluster.publish(1, b"second");
    cluster.kill(leader % 3 + 1);
    // The log is compacted before the leader notices the silence.
    for _ in 0..MESSAGES {
        if !cluster.worker(leader).raft.is_retaining() {
            cluster.publish(16, MESSAGE);
        }
    }
    assert!(cluster.worker(leader).raft.is_retaining());
    cluster.pass_seconds(5);
    assert!(!cluster.worker(leader).raft.is_retaining() && cluster.warnings().is_empty());
}

#[test]
fn retention_ends_at_the_disk_limit_and_a_later_copy_succeeds() {
    let mut wiped = Wiped::new(3, 1, r#"{"name":"S","subjects":["a"],"max_bytes":2097152}"#);
    limit_store(&mut wiped.cluster, wiped.leader, 3 * MIB);
    wiped.cluster.worker(wiped.leader).raft.set_catch_up_limit(4 << 10);
    wiped.cluster.pass_seconds(1);
    wiped.run_until(|wiped| wiped.has_warning("its limit of 6 MiB of extra disk space"), |wiped| wiped.write(GROUP, 4));
    assert!(wiped.wal_bytes < 11 * MIB, "{} bytes of WAL", wiped.wal_bytes);
    wiped.cluster.worker(wiped.leader).raft.set_catch_up_limit(0);
    wiped.expect_equal_replicas();
    wiped.expect_wal_to_shrink();
    assert_eq!(wiped.cluster.warnings().len(), 1);
}

#[test]
fn second_follower_is_given_up_at_once_if_the_first_has_freed_nothing() {
    let mut wiped = Wiped::new(5, 2, r#"{"name":"S","subjects":["a"],"max_bytes":2097152}"#);
    limit_store(&mut wiped.cluster, wiped.leader, 3 * MIB);
    wiped.cluster.worker(wiped.leader).raft.set_catch_up_limit(4 << 10);
    wiped.cluster.pass_seconds(1);
    wiped.run_until(|wiped| wiped.cluster.warnings().len() == 1, |wiped| wiped.write(GROUP, 4));
    let first_ns = wiped.cluster.worker(wiped.leader).clock.elapsed_ns();
    wiped.run_until(|wiped| wiped.cluster.warnings().len() == 2, |wiped| wiped.write(GROUP, 16));
    let waited_ns = wiped.cluster.worker(wiped.leader).clock.elapsed_ns() - first_ns;
    assert!(waited_ns < 150_000_000, "{waited_ns} ns on the simulated clock");
}

#[test]
fn disk_limit_holds_for_a_copy_that_begins_right_after_the_last_was_given_up() {
    let mut wiped = Wiped::new(3, 1, r#"{"name":"S","subjects":["a"],"max_bytes":2097152}"#);
    limit_store(&mut wiped.cluster, wiped.leader, 3 * MIB);
    wiped.cluster.worker(wiped.leader).raft.set_catch_up_limit(4 << 10);
    wiped.cluster.pass_seconds(1);
    wiped.run_until(|wiped| wiped.cluster.warnings().len() == 8, |wiped| wiped.write(GROUP, 16));
    assert!(wiped.wal_bytes < 16 * MIB, "{} bytes of WAL", wiped.wal_bytes);
}

#[test]
fn secure_delete_in_another_stream_does_not_wait_for_the_copy() {
    let mut wiped = Wiped::new(3, 1, LIMITED);
    wiped.open_other_stream();
    wiped.run_until(|wiped| wiped.copied_bytes() > 4 * MIB, Wiped::write_at_half_rate);
    wiped.cluster.worker(wiped.leader).raft.set_catch_up_limit(4 << 10);
    wiped.publish_and_erase(OTHER, "a secret of the other stream");
    wiped.expect_erased("a secret of the other stream");
    assert!(wiped.is_in(CatchUpPhase::Copy));
    wiped.cluster.worker(wiped.leader).raft.set_catch_up_limit(CHUNK_BYTES);
    wiped.expect_one_copy(Wiped::write_at_half_rate);
}

#[test]
fn secure_deletes_in_the_copied_stream_take_effect_on_both_replicas() {
    let mut wiped = Wiped::new(3, 1, CONFIG);
    wiped.publish_and_erase(GROUP, "a secret of the copied stream");
    // The oldest block is sent last.
    wiped.erase(GROUP, 2);
    wiped.expect_one_copy(Wiped::write_at_half_rate);
    wiped.expect_erased("a secret of the copied stream");
    assert_eq!(wiped.cluster.messages(wiped.nodes[0]), wiped.cluster.messages(wiped.leader));
    assert!(!wiped.cluster.worker(wiped.nodes[0]).replicas.get(GROUP).unwrap().stream().needs_repair());
}
