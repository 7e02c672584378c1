//! Mirrors whose next copy is damaged before the swap, or is read again by a replay of it.

use super::*;
use crate::encoding::binary::Writer;
use crate::entry::{push_record, RecordKind};
use crate::history::{HistoryNotice, Lineage};

/// The changes in an `Origin` record (`docs/formats.md`).
const REBUILD: u8 = 3;
const SWAP_EARLY: u8 = 5;

impl Group {
    /// Returns a mirror whose next copy has the messages `m-1.` to `m-3.`, on disk only.
    fn collecting(count: usize, mut settings: Value) -> Self {
        settings["subjects"] = json!([]);
        settings["mirror"] = json!({"name": "KV_a"});
        let mut group = Self::new(count, settings);
        group.collect("m");
        group
    }

    /// Begins a next copy with three messages whose payloads have this prefix.
    fn collect(&mut self, prefix: &str) {
        let mut rebuild = vec![REBUILD];
        HistoryNotice {
            lineage: Lineage::default(),
            pending: 0,
            reports_after: None,
            confirmed_seq: None,
            resumption: None,
            corrections: Vec::new(),
        }
        .write(&mut rebuild);
        self.commit_for_origin(RecordKind::Origin, &rebuild);
        for seq in 1..=3 {
            let mut record = Vec::new();
            Writer(&mut record).u64(seq);
            record.extend_from_slice(&SECOND.to_le_bytes());
            Writer(&mut record).string(b"");
            let payload = format!("{prefix}-{seq}.");
            InboundMessage { subject: b"a.1", payload: payload.as_bytes(), ..InboundMessage::default() }
                .write(&mut record);
            self.commit_for_origin(RecordKind::Sourced, &record);
        }
        self.restart(|_| {});
    }

    fn commit_for_origin(&mut self, kind: RecordKind, rest: &[u8]) {
        let query = serde_json::from_value(json!({"sources": {}})).unwrap();
        let key = json!(self.reference.query(query, self.now_ns).unwrap())[0]["key"].as_u64().unwrap();
        push_record(&mut self.out.propose, kind, |body| {
            Writer(body).u64(key);
            body.extend_from_slice(rest);
        });
        self.commit(&[]);
    }

    fn swap(&mut self) {
        self.commit_for_origin(RecordKind::Origin, &[SWAP_EARLY]);
    }

    fn has_handed_over(&self) -> bool {
        self.reports.iter().any(|report| matches!(report, Action::HandOver(_)))
    }
}

#[test]
fn follower_with_a_damaged_next_copy_stops_and_is_rebuilt() {
    let mut group = Group::collecting(3, json!({}));
    group.nodes[1].disk.flip("m-2.");
    group.swap();
    group.run();
    assert!(group.has_found("of the mirror's new copy is damaged"), "{:?}", group.reports);
    assert_eq!(group.nodes[0].stream.messages(), 3);
    let Node { stream, repair, .. } = &mut group.nodes[1];
    assert!(stream.applied() < group.reference.applied() && stream.checkpoint().is_err());
    assert!(repair.as_ref().unwrap().wants_rebuild());
}

#[test]
fn leader_with_a_damaged_next_copy_waits_for_the_swap_of_its_peer_and_hands_over() {
    let mut group = Group::collecting(2, json!({}));
    group.nodes[0].disk.flip("m-2.");
    let late = group.nodes.pop().unwrap();
    group.swap();
    group.nodes.push(late);
    group.run();
    assert!(!group.has_handed_over() && group.nodes[0].stream.stall().is_some(), "{:?}", group.reports);
    group.crash(1, None);
    group.run();
    assert!(group.has_handed_over() && group.nodes[0].stream.stall().is_some(), "{:?}", group.reports);
}

#[test]
fn next_copy_that_no_replica_can_read_is_given_up() {
    for count in [1, 3] {
        let mut group = Group::collecting(count, json!({}));
        for node in &mut group.nodes {
            node.disk.flip("m-2.");
        }
        group.swap();
        group.run();
        assert!(group.has_found("no replica can read the mirror's new copy"), "{:?}", group.reports);
        let leader = &mut group.nodes[0].stream;
        assert!(leader.applied() == group.reference.applied() && leader.take_accepted_mismatch());
        assert!(leader.store().next_copy().is_none() && !leader.needs_repair());
        assert!(group.nodes[1..].iter().all(|node| node.repair.as_ref().unwrap().wants_rebuild()));
    }
}

#[test]
fn copy_that_has_left_its_group_passes_a_damaged_next_copy() {
    let mut group = Group::collecting(1, json!({}));
    group.nodes[0].disk.flip("m-2.");
    group.swap();
    let stream = &mut group.nodes[0].stream;
    assert!(stream.stall().is_some());
    stream.pass_unreadable();
    assert_eq!((stream.stall(), stream.applied()), (None, group.reference.applied()));
}

#[test]
fn compression_keeps_the_refused_records_that_a_replay_of_the_swap_reads() {
    let mut group = Group::collecting(1, json!({"compression": "s2", "discard": "new", "max_msgs": 2}));
    group.swap();
    let Node { disk, stream, .. } = &mut group.nodes[0];
    let read_states =
        |disk: &Disk| [0, 1].map(|slot| disk.files.borrow().resident(FileName::State(slot)).unwrap().to_vec());
    let before = read_states(disk);
    stream.checkpoint().unwrap();
    stream.rewrite_all();
    let newer = u8::from(read_states(disk)[0] == before[0]);
    disk.edit(FileName::State(newer), |bytes| bytes.truncate(bytes.len() / 2));
    group.crash(0, None);
    let stream = &group.nodes[0].stream;
    assert_eq!((stream.stall(), stream.messages()), (None, 2));
    assert_eq!(stream.running_hash(), group.reference.running_hash());
}

#[test]
fn repair_takes_no_message_from_a_peer_that_has_yet_to_swap() {
    let mut group = Group::collecting(2, json!({}));
    group.swap();
    let late = group.nodes.pop().unwrap();
    group.collect("n");
    group.swap();
    group.restart(|nodes| nodes[0].disk.flip("n-2."));
    group.nodes.push(late);
    assert!(group.nodes[0].stream.message(2).is_err());
    group.run();
    assert!(group.nodes[0].stream.message(2).is_err(), "the peer has only m-2, and the loss is not certain");
    group.crash(1, None);
    group.run();
    assert_eq!(group.nodes[0].stream.message(2).unwrap().unwrap().payload, b"n-2.");
}
