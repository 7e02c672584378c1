//! Large payloads that the WAL writes as the stream's blocks.

use std::os::unix::fs::MetadataExt;

use natsfleet_streams::entry::InboundMessage;
use natsfleet_streams::raft::UnappliedEntry;
use natsfleet_streams::stream::PlanLimits;

use super::*;

/// A batch is large enough for one payload file.
const BATCH: usize = 48;

fn payload(seq: usize) -> Vec<u8> {
    format!("<{seq:06}>").repeat(8 << 10).into_bytes()
}

impl Cluster {
    fn with_one_payload(count: u32, config: &str) -> (Self, Placement) {
        let (mut cluster, placement) = Self::with(count, config);
        cluster.publish_numbered(1..=1);
        (cluster, placement)
    }

    /// Publishes the payloads of these sequences within one iteration.
    fn publish_numbered(&mut self, seqs: std::ops::RangeInclusive<usize>) {
        let node = self.leader(GROUP);
        self.sent.clear();
        seqs.clone().for_each(|seq| self.client_send(node, InboundKind::Publish, "a", &payload(seq)));
        self.wait_for("the responses", |cluster| cluster.sent.len() == seqs.clone().count());
    }

    fn files(&self, node: u32, directory: &str, extension: &str) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.store_dir(node).join(directory)).into_iter().flatten();
        entries.map(|entry| entry.unwrap().path()).filter(|path| path.extension() == Some(extension.as_ref())).collect()
    }

    fn payload_files(&self, node: u32) -> Vec<PathBuf> {
        self.files(node, "log", "payloads")
    }

    fn shared_blocks(&self, node: u32) -> usize {
        let blocks = self.files(node, &format!("streams/{GROUP}"), "blk");
        blocks.iter().filter(|path| fs::metadata(path).unwrap().nlink() == 2).count()
    }

    /// Returns whether a segment, a payload file or a block holds a part of a payload.
    fn has_on_disk(&self, directory: &str, extension: &str, seq: usize) -> bool {
        let part = &payload(seq)[..16];
        let contents = self.files(1, directory, extension).into_iter().map(|path| fs::read(path).unwrap());
        contents.into_iter().any(|content| content.windows(part.len()).any(|window| window == part))
    }

    fn expect_payloads(&mut self, node: u32, seqs: impl Iterator<Item = usize> + Clone) {
        self.wait_for("the messages", |cluster| cluster.messages(node) == seqs.clone().count() as u64);
        let mut archive = Vec::new();
        let stream = self.worker(node).replicas.get_mut(GROUP).unwrap().stream_mut();
        stream.archive(1, u64::MAX, usize::MAX, &mut archive).unwrap();
        let mut rest = &archive[..];
        for expected in seqs.map(payload) {
            let at = rest.windows(16).position(|window| window == &expected[..16]).unwrap();
            assert!(rest[at..].starts_with(&expected));
            rest = &rest[at + expected.len()..];
        }
    }
}

#[test]
fn large_batch_is_written_once_and_replayed_from_its_payload_file() {
    let (mut cluster, placement) = Cluster::with_one_payload(1, CONFIG);
    cluster.publish_numbered(2..=BATCH);
    assert_eq!((cluster.payload_files(1).len(), cluster.shared_blocks(1)), (1, 1));
    assert!(cluster.has_on_disk("log", "log", 1) && !cluster.has_on_disk("log", "log", 2));
    cluster.publish_numbered(BATCH + 1..=BATCH + 1);
    for is_checkpointed in [false, false, true] {
        if is_checkpointed {
            cluster.checkpoint(1);
        }
        cluster.restart(1, &placement, CONFIG);
        cluster.expect_payloads(1, 1..=BATCH + 1);
    }
    assert!(cluster.warnings().is_empty(), "{:?}", cluster.warnings());
}

#[test]
fn node_with_a_sync_interval_writes_a_large_batch_once() {
    let (mut cluster, placement) = Cluster::with_one_payload(1, CONFIG);
    cluster.sync_interval = Duration::from_secs(120);
    cluster.restart(1, &placement, CONFIG);
    cluster.expect_payloads(1, 1..=1);
    cluster.publish_numbered(2..=BATCH);
    assert_eq!((cluster.payload_files(1).len(), cluster.shared_blocks(1)), (1, 1));
    // These are too few for a payload file, and reach the segment in several parts.
    cluster.publish_numbered(BATCH + 1..=BATCH + 20);
    assert!(!cluster.has_on_disk("log", "log", 2) && cluster.has_on_disk("log", "log", BATCH + 20));
    cluster.restart(1, &placement, CONFIG);
    cluster.expect_payloads(1, 1..=BATCH + 20);
}

#[test]
fn stream_with_a_sync_interval_writes_a_large_batch_once() {
    let config = r#"{"name":"S","subjects":["a"],"persist_mode":"async"}"#;
    let (mut cluster, placement) = Cluster::with_one_payload(1, config);
    cluster.publish_numbered(2..=BATCH);
    assert_eq!((cluster.payload_files(1).len(), cluster.shared_blocks(1)), (1, 1));
    cluster.restart(1, &placement, config);
    cluster.expect_payloads(1, 1..=BATCH);
}

#[test]
fn burst_of_messages_of_one_kibibyte_is_written_once() {
    let (mut cluster, placement) = Cluster::with_one_payload(1, CONFIG);
    cluster.publish(2200, &[7; 1024]);
    assert_eq!((cluster.payload_files(1).len(), cluster.shared_blocks(1)), (1, 1));
    let hash = cluster.hash(1);
    cluster.restart(1, &placement, CONFIG);
    cluster.wait_for("the replay", |cluster| cluster.messages(1) == 2201);
    assert_eq!(cluster.hash(1), hash);
}

#[test]
fn restored_batch_with_gaps_is_written_once() {
    let (mut source, _) = Cluster::with_one_payload(1, CONFIG);
    source.publish_numbered(2..=BATCH);
    let mut entries = Vec::new();
    let stream = source.worker(1).replicas.get_mut(GROUP).unwrap().stream_mut();
    stream.archive(3, 10, usize::MAX, &mut entries).unwrap();
    stream.archive(14, u64::MAX, usize::MAX, &mut entries).unwrap();

    let (mut cluster, placement) = Cluster::with_one_payload(1, CONFIG);
    cluster.worker(1).submit(Operation::Restore { group: GROUP, entries, is_granted: false }, 7);
    let seqs = (1..=1).chain(3..=10).chain(14..=BATCH);
    cluster.expect_payloads(1, seqs.clone());
    assert_eq!((cluster.payload_files(1).len(), cluster.shared_blocks(1)), (1, 1));
    for _ in 0..2 {
        cluster.restart(1, &placement, CONFIG);
        cluster.expect_payloads(1, seqs.clone());
        cluster.checkpoint(1);
    }
    assert!(cluster.warnings().is_empty(), "{:?}", cluster.warnings());
}

#[test]
fn burst_from_an_origin_with_gaps_is_written_once() {
    for config in [r#"{"name":"S","mirror":{"name":"O"}}"#, r#"{"name":"S","sources":[{"name":"O"}]}"#] {
        let (mut cluster, placement) = Cluster::with(1, config);
        let leader = cluster.leader(GROUP);
        cluster.attach_origin(leader);
        cluster.deliver_from_origin(leader, 1, 1, &payload(1));
        cluster.expect_payloads(leader, 1..=1);
        let seqs = (1..=1).chain(3..=10).chain(14..=BATCH);
        for (consumer_seq, seq) in (1..).zip(seqs.clone()).skip(1) {
            cluster.deliver_from_origin(leader, seq as u64, consumer_seq, &payload(seq));
        }
        cluster.expect_payloads(leader, seqs.clone());
        assert_eq!((cluster.payload_files(leader).len(), cluster.shared_blocks(leader)), (1, 1), "{config}");
        let hash = cluster.hash(leader);
        for _ in 0..2 {
            cluster.restart(leader, &placement, config);
            cluster.expect_payloads(leader, seqs.clone());
            assert_eq!(cluster.hash(leader), hash, "{config}");
            cluster.checkpoint(leader);
        }
        assert!(cluster.warnings().is_empty(), "{:?}", cluster.warnings());
    }
}

#[test]
fn blocks_that_are_drafted_in_several_steps_hold_the_entries_that_are_written() {
    let limits = PlanLimits { file_bytes_min: 2 << 20, message_bytes_min: 1 << 10 };
    let entry = |seq: usize| {
        let mut run = Vec::new();
        InboundMessage { subject: b"a", payload: &payload(seq), ..InboundMessage::default() }.write(&mut run);
        let mut entry = EntryBuilder::new(0);
        entry.push_publishes(&run);
        Arc::new(entry.into_bytes())
    };
    let (mut cluster, _) = Cluster::with_one_payload(1, CONFIG);
    let stream = cluster.worker(1).replicas.get_mut(GROUP).unwrap().stream_mut();
    let (original, replaced): (Vec<_>, Vec<_>) = (0..170).map(|seq| (entry(seq), entry(1000 + seq))).unzip();
    for (first_seq, written) in [(0, &original), (1000, &replaced)] {
        let [drafted, written] = [&original, written].map(|entries| {
            Vec::from_iter((100..).zip(entries).map(|(index, data)| UnappliedEntry { index, data, is_new: true }))
        });
        for count in [40, 100, 140] {
            stream.draft_blocks(&drafted[..count], limits);
        }
        let plans = stream.plan_blocks(&written, limits);
        assert_eq!(Vec::from_iter(plans.iter().map(|plan| plan.parts.len())), [128, 42]);
        for (plan, last_seq) in plans.iter().zip([first_seq + 127, first_seq + 169]) {
            assert!(plan.content[..plan.content.len() - 8].ends_with(&payload(last_seq)));
        }
    }
}

#[test]
fn batch_with_refused_messages_is_stored_as_usual() {
    let config = r#"{"name":"S","subjects":["a"],"max_msgs":20,"discard":"new"}"#;
    let (mut cluster, placement) = Cluster::with_one_payload(1, config);
    cluster.publish_numbered(2..=BATCH);
    assert_eq!((cluster.payload_files(1).len(), cluster.shared_blocks(1)), (1, 0));
    cluster.expect_payloads(1, 1..=20);
    assert!(!cluster.has_on_disk(&format!("streams/{GROUP}"), "blk", 21));
    cluster.restart(1, &placement, config);
    cluster.expect_payloads(1, 1..=20);
}

#[test]
fn follower_catches_up_from_the_payload_files_of_a_restarted_leader() {
    let (mut cluster, placement) = Cluster::with_one_payload(3, CONFIG);
    let behind = cluster.leader(GROUP) % 3 + 1;
    cluster.kill(behind);
    cluster.publish_numbered(2..=BATCH);
    assert!((1..=3).any(|node| cluster.shared_blocks(node) == 1));
    (1..=3).for_each(|node| cluster.restart(node, &placement, CONFIG));
    (1..=3).for_each(|node| cluster.expect_payloads(node, 1..=BATCH));
    assert_eq!([cluster.hash(2), cluster.hash(3)], [cluster.hash(1); 2]);
}

#[test]
fn secure_delete_leaves_the_log_readable_and_then_removes_the_payload_file() {
    for crashes in [false, true] {
        let (mut cluster, placement) = Cluster::with_one_payload(1, CONFIG);
        cluster.publish_numbered(2..=BATCH);
        cluster.worker(1).submit_command(r#"{"delete_message":{"seq":7}}"#, 7);
        cluster.wait_for("the deletion", |cluster| cluster.messages(1) < BATCH as u64);
        if crashes {
            cluster.restart(1, &placement, CONFIG);
        }
        cluster.wait_for("the payload file to be removed", |cluster| cluster.payload_files(1).is_empty());
        cluster
            .wait_for("the block to be erased", |cluster| !cluster.has_on_disk(&format!("streams/{GROUP}"), "blk", 7));
        cluster.restart(1, &placement, CONFIG);
        cluster.expect_payloads(1, (1..=BATCH).filter(|seq| *seq != 7));
        assert!(cluster.warnings().is_empty(), "{:?}", cluster.warnings());
    }
}

#[test]
fn replica_with_a_damaged_or_missing_payload_file_recovers_from_the_others() {
    for is_removed in [false, true] {
        let (mut cluster, placement) = Cluster::with_one_payload(3, CONFIG);
        cluster.publish_numbered(2..=BATCH);
        let node = cluster.leader(GROUP);
        cluster.kill(node);
        let path = cluster.payload_files(node).remove(0);
        let mut content = fs::read(&path).unwrap();
        content[1 << 20] ^= 1;
        if is_removed { fs::remove_file(path) } else { fs::write(path, content) }.unwrap();
        cluster.restart(node, &placement, CONFIG);
        cluster.expect_payloads(node, 1..=BATCH);
    }
}

#[test]
fn single_replica_reports_a_damaged_payload_file() {
    let (mut cluster, placement) = Cluster::with_one_payload(1, CONFIG);
    cluster.publish_numbered(2..=BATCH);
    cluster.kill(1);
    let path = cluster.payload_files(1).remove(0);
    let mut content = fs::read(&path).unwrap();
    content[1 << 20] ^= 1;
    fs::write(path, content).unwrap();
    cluster.restart(1, &placement, CONFIG);
    cluster.wait_for("the loss", |cluster| cluster.warnings().iter().any(|text| text.ends_with("are lost")));
    assert!(cluster.warnings()[0].contains("or in a payload file"), "{:?}", cluster.warnings());
    cluster.wait_for("the other entries", |cluster| cluster.messages(1) >= BATCH as u64 - 5);
    assert!(cluster.messages(1) < BATCH as u64);
}
