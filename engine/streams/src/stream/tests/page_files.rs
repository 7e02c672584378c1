//! Message IDs in page files.

use std::collections::BTreeMap;

use super::*;
use crate::store::FileName;

fn publish_id(harness: &mut Harness, id: usize) -> String {
    harness.publish_with("a.b", &[&format!("Nats-Msg-Id: {id:01000}")], "")
}

#[test]
fn checkpoints_write_only_the_new_message_ids() {
    let mut harness = Harness::new(json!({"max_msgs": 1}));
    for round in 0..8 {
        (round * 200..(round + 1) * 200).for_each(|id| _ = publish_id(&mut harness, id));
        (0..2).for_each(|_| _ = harness.stream.checkpoint().unwrap());
        assert!(harness.stream.checkpoint_bytes() < 200_000);
    }
    // Each round has added one file for each state file, and no file has been written again.
    let blocks = harness.stream.into_blocks();
    let lengths: BTreeMap<FileName, u64> = blocks.list().unwrap().into_iter().collect();
    for slot in 0..2 {
        assert!((0..8).all(|number| lengths[&FileName::Pages { slot, number }] < 300_000));
        // It has the first and the last page of IDs, and the index of the active block.
        assert!(lengths[&FileName::State(slot)] < 2 * (64 << 10) + 1600 * 8 + 4000);
    }
    harness.stream = Stream::open(setup(), config(json!({})), blocks).unwrap().0;
    harness.stream.set_leader(true, harness.now_ns, &mut harness.out);
    for id in (0..1600).step_by(50) {
        assert_eq!(publish_id(&mut harness, id), format!(r#"{{"stream":"S","seq":{},"duplicate": true}}"#, id + 1));
    }
}

#[test]
fn pages_of_a_watchers_initial_messages_are_reclaimed_once_it_has_passed_them() {
    let ends: [fn(&mut Harness); 3] = [
        |harness| assert_eq!(harness.fetch(r#"{"batch":6000}"#).len(), 6000),
        |harness| _ = harness.command(json!({"delete_consumer": {"name": "c"}})).unwrap(),
        |harness| _ = harness.command(json!({"purge": {}})).unwrap(),
    ];
    for end in ends {
        let mut harness = Harness::new(json!({}));
        harness.fill_groups(3, 2000, "");
        (0..2).for_each(|_| _ = harness.stream.checkpoint().unwrap());
        let config = json!({"ack_policy": "none", "deliver_policy": "last_per_subject", "max_waiting": 1});
        harness.command(json!({"create_consumer": {"name": "c", "config": config}})).unwrap();
        (0..2).for_each(|_| _ = harness.stream.checkpoint().unwrap());
        assert_eq!(harness.stream.store().reclaimable_bytes(), 0);
        end(&mut harness);
        harness.advance(SECOND);
        let dropped = harness.stream.store().reclaimable_bytes() - harness.stream.garbage_bytes();
        assert!(dropped >= 2 * 8 * 6000, "{dropped}");
        (0..3).for_each(|_| _ = harness.stream.checkpoint().unwrap());
        assert_eq!(harness.stream.store().reclaimable_bytes(), 0);
    }
}
