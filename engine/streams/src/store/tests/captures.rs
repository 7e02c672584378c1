//! Captures: what they read while the store changes, and what they keep from being freed.

use std::collections::VecDeque;

use super::{headers_of, options, store_with_messages, Model};
use crate::store::{BlockStorage, CaptureEnd, FileName, MemoryBlocks, Step, Store};

/// The open captures of a model test, with the messages that each has yet to read.
#[derive(Default)]
pub(super) struct Readers {
    open: VecDeque<(u64, Model)>,
    last_id: u64,
}

impl Readers {
    pub(super) fn begin<B: BlockStorage>(&mut self, store: &mut Store<B>, model: &Model) {
        if self.open.len() == 3 {
            self.read(store, usize::MAX);
        }
        self.last_id += 1;
        store.capture(self.last_id);
        self.open.push_back((self.last_id, Model { last_seq: 0, ..model.clone() }));
    }

    /// Reads messages of the oldest capture, and releases it at its end. `last_seq` is the last one that was read.
    pub(super) fn read<B: BlockStorage>(&mut self, store: &mut Store<B>, count: usize) {
        let Some((id, rest)) = self.open.front_mut() else { return };
        for _ in 0..count {
            store.pass_capture(*id, rest.last_seq + 1);
            let moment = store.moment(Some(*id), rest.last_seq + 1).unwrap();
            let next = store.next_at(moment, rest.last_seq + 1);
            assert_eq!(next, rest.messages.keys().next().copied());
            let Some((seq, stored)) = rest.messages.pop_first() else {
                store.release_capture(*id);
                self.open.pop_front();
                return;
            };
            while store.await_message_at(moment, seq, store.begin_step(1)).is_err() {}
            let message = store.message_at(moment, seq).unwrap();
            assert_eq!((message.time_ns, message.subject), (stored.time_ns, stored.subject.as_bytes()));
            assert_eq!((message.headers, message.payload), (headers_of(&stored), &stored.payload[..]));
            rest.last_seq = seq;
        }
    }

    pub(super) fn finish<B: BlockStorage>(&mut self, store: &mut Store<B>) {
        while !self.open.is_empty() {
            self.read(store, usize::MAX);
        }
    }
}

fn count_blocks(store: &mut Store<MemoryBlocks>) -> usize {
    (0..2).for_each(|_| store.checkpoint(b"").unwrap());
    store.blocks.list().unwrap().iter().filter(|(name, _)| matches!(name, FileName::Block(_))).count()
}

#[test]
fn purged_blocks_go_as_the_reader_passes_them() {
    let mut store = store_with_messages(150);
    let all = count_blocks(&mut store);
    store.capture(1);
    assert_eq!(store.capture_use(1).unwrap().kept_bytes, 0);
    store.clear();
    assert_eq!(count_blocks(&mut store), all);
    assert!(store.capture_use(1).unwrap().kept_bytes > 150 * 40);
    store.pass_capture(1, 76);
    assert_eq!(count_blocks(&mut store), all / 2);
    assert_eq!(store.moment(Some(1), 1).unwrap_err(), CaptureEnd::Passed);
    store.end_capture(1, CaptureEnd::NoSpace);
    assert_eq!((count_blocks(&mut store), store.moment(Some(1), 76).unwrap_err()), (0, CaptureEnd::NoSpace));
}

#[test]
fn secure_delete_waits_only_for_a_capture_that_has_not_passed_it() {
    for in_memory in [false, true] {
        let (mut store, _) = Store::open(MemoryBlocks::default(), options(in_memory)).unwrap();
        (0..100).for_each(|_| _ = store.append(0, b"a", b"", b"secret"));
        store.capture(1);
        store.pass_capture(1, 50);
        for (seq, waits) in [(1, false), (90, true)] {
            store.erase(seq);
            (0..3).for_each(|_| store.checkpoint(b"").unwrap());
            assert_eq!((store.is_erasing(), store.capture_use(1).unwrap().delays_erasure), (waits, waits));
        }
        let moment = store.moment(Some(1), 90).unwrap();
        store.await_message_at(moment, 90, Step::UNLIMITED).unwrap();
        assert_eq!(store.message_at(moment, 90).unwrap().payload, b"secret");
        store.end_capture(1, CaptureEnd::SecureDelete);
        store.checkpoint(b"").unwrap();
        assert!(!store.is_erasing());
    }
}

#[test]
fn further_capture_displaces_the_one_that_was_unused_for_longest() {
    let mut store = store_with_messages(10);
    (1..=8).for_each(|id| store.capture(id));
    store.moment(Some(1), 0).unwrap();
    store.capture(9);
    assert_eq!((1..=9).filter(|&id| store.capture_use(id).is_none()).collect::<Vec<_>>(), [2]);
}
