//! Compares the chunks of pending messages with a simple model.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

fn stop(entry: &mut PendingEntry) {
    (entry.undelivered, entry.due_ns, entry.ack_proposed, entry.queued) = (0, PARKED, false, false);
}

fn redeliver(entry: &mut PendingEntry, now_ns: i64) {
    (entry.attempts, entry.unrecorded) = (entry.attempts + 1, entry.unrecorded + 1);
    (entry.sent_ns, entry.due_ns, entry.queued) = (now_ns, now_ns, false);
}

/// Applies an operation to the chunks and to a map of the same entries.
fn apply(operation: u8, seq: u64, pending: &mut Pending, model: &mut BTreeMap<u64, PendingEntry>) {
    let mut update = |seq: u64, change: &dyn Fn(&mut PendingEntry)| {
        assert_eq!(pending.update(seq, change), model.get_mut(&seq).map(change));
    };
    match operation {
        0..=2 => update(seq, &|entry| redeliver(entry, seq as i64)),
        3..=5 => update(seq, &|entry| entry.unrecorded = 0),
        6 => update(seq, &|entry| (entry.queued, entry.undelivered) = (true, 1)),
        7 => {
            pending.mark_acks_proposed_before(seq);
            model.range_mut(..seq).for_each(|(_, entry)| (entry.ack_proposed, entry.due_ns) = (true, PARKED));
        }
        8 => {
            pending.stop_timers();
            model.values_mut().for_each(stop);
        }
        9 => {
            pending.discard_unrecorded();
            model.retain(|_, entry| entry.is_committed());
            model.values_mut().for_each(|entry| entry.attempts -= std::mem::take(&mut entry.unrecorded));
        }
        10 => {
            let mut removed: Vec<u64> = pending.remove_chunks_before(seq / 2).collect();
            removed.extend(std::iter::from_fn(|| pending.pop_before(seq / 2)));
            let kept = model.split_off(&(seq / 2));
            assert!(std::mem::replace(model, kept).into_keys().eq(removed));
        }
        11 => {
            let (mut expired, mut next_seq) = (Vec::new(), Some(0));
            while let Some((seqs, visit)) = next_seq.and_then(|from| pending.take_expired(from, seq as i64)) {
                expired.extend(seqs);
                next_seq = visit.next_seq;
            }
            assert!(model.values().filter(|entry| entry.due_ns <= seq as i64).map(|entry| &entry.seq).eq(&expired));
            for seq in expired {
                assert_eq!(pending.update(seq, stop), model.get_mut(&seq).map(stop));
            }
        }
        12 | 13 => {
            let before: Vec<PendingEntry> = model.values().copied().collect();
            let count = pending.shorten_first_run(seq);
            for pair in before.windows(2).take(count) {
                assert!(pair.iter().all(|entry| entry.is_committed() && entry.seq < seq));
                assert_eq!((pair[1].seq, pair[1].consumer_seq), (pair[0].seq + 1, pair[0].consumer_seq + 1));
                model.remove(&pair[0].seq);
            }
        }
        14..=23 => assert_eq!(pending.remove(seq), model.remove(&seq)),
        _ => {
            let seq = if operation < 30 { model.keys().next_back().map_or(1, |last| last + 1 + seq % 2) } else { seq };
            let entry = PendingEntry { unrecorded: u32::from(operation % 2), ..PendingEntry::new(seq, seq ^ 20) };
            if model.insert(seq, entry).is_some() {
                pending.remove(seq);
            }
            pending.insert(entry);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn pending_matches_map_model(steps in prop::collection::vec((0..44_u8, 0..80_u64), 0..400)) {
        let (mut pending, mut model) = (Pending::default(), BTreeMap::new());
        for (operation, seq) in steps {
            apply(operation, seq, &mut pending, &mut model);
            let count = |test: fn(&PendingEntry) -> bool| model.values().filter(|entry| test(entry)).count();
            prop_assert!(pending.is_consistent() && pending.iter().eq(model.values().copied()));
            prop_assert_eq!(pending.count_redelivered(), count(|entry| entry.attempts > 1));
            prop_assert_eq!(pending.count_queued(), count(|entry| entry.queued && !entry.ack_proposed));
            prop_assert_eq!(pending.count_committed(), count(PendingEntry::is_committed));
            prop_assert_eq!(pending.first_committed(), model.values().copied().find(PendingEntry::is_committed));
            prop_assert_eq!(pending.last_before(seq), model.range(..seq).next_back().map(|(_, entry)| *entry));
            let lowest = model.values().map(|entry| entry.consumer_seq).min();
            prop_assert_eq!(pending.lowest_consumer_seq(), lowest.unwrap_or(u64::MAX));
            for section in Section::ALL {
                let (mut saved, mut expected) = (Pieces::default(), Vec::new());
                pending.save(section, &mut saved);
                model.values().filter(|entry| entry.is_committed()).for_each(|one| one.encode(section, &mut expected));
                prop_assert_eq!(saved.join(0), expected);
            }
        }
    }
}
