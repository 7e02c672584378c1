//! Lookups among more subjects than one attempt visits.

use super::*;

const USERS: u64 = 4000;

fn filter_of(subjects: &[String]) -> Filter {
    Filter::new(subjects.iter().map(String::as_bytes))
}

/// Returns the result of a lookup and its work.
fn measure<T>(store: &Store<MemoryBlocks>, look_up: impl FnOnce() -> T) -> (T, u64) {
    let before = store.work();
    (look_up(), store.work() - before)
}

#[test]
fn wildcards_cost_what_their_literal_tokens_select() {
    let (mut store, _) = Store::open(MemoryBlocks::default(), StoreOptions::default()).unwrap();
    for (field, user) in (0..5).flat_map(|field| (0..USERS).map(move |user| (field, user))) {
        store.append(0, format!("k.{}.u{user}.f{field}", user % 2).as_bytes(), b"", b"");
    }
    let expected: Vec<u64> = (0..5).map(|field| field * USERS + 1235).collect();
    for subject in ["k.0.u1234.*", "k.0.u1234.>", "k.*.u1234.*", "*.*.u1234.>"] {
        let mut filter = Filter::new([subject.as_bytes()]);
        let (all, work) = measure(&store, || {
            let first = store.next(&mut filter, 0);
            std::iter::successors(first, |seq| store.next(&mut filter, seq + 1)).collect::<Vec<_>>()
        });
        assert!(all == expected && work < 1000, "{subject} took {work}");
        let (count, work) = measure(&store, || store.count(&mut filter, USERS));
        assert!(count == 4 && work < 1000, "{subject} took {work}");
        let (last, work) = measure(&store, || store.last_matching(subject.as_bytes()));
        assert!(last == expected.last().copied() && work < 1000, "{subject} took {work}");
        let (lasts, work) = measure(&store, || last_per_subject(&store, &filter, u64::MAX, usize::MAX));
        assert!(lasts == expected && work < 1000, "{subject} took {work}");
    }
    // A broad filter costs no more where the first messages that are read give the answer.
    let mut broad = Filter::new([b"k.1.>".as_slice()]);
    let (found, work) = measure(&store, || {
        let last = store.last_matching(b"k.1.>");
        (
            store.next(&mut broad, 101),
            last,
            store.count(&mut broad, 5 * USERS - 9),
            last_per_subject(&store, &broad, u64::MAX, 9).len(),
        )
    });
    assert!(found == (Some(102), Some(5 * USERS), 5, 10) && work < 1000, "{found:?} took {work}");
    let (count, work) = measure(&store, || store.count(&mut Filter::new([b"k.>".as_slice()]), 2));
    assert_eq!((count, work), (5 * USERS - 1, 0));
    for (filter, expected_total) in [("k.>", 5 * USERS), ("k.0.>", 5 * USERS / 2)] {
        let mut page = SubjectPage::default();
        while page.advance(&store, filter.as_bytes(), 4..6, store.begin_step(100)).is_err() {}
        assert_eq!(page.total as u64, expected_total);
        assert_eq!(page.into_json().unwrap().0, br#"{"k.0.u0.f4":1,"k.0.u10.f0":1}"#);
    }
}

#[test]
fn whole_blocks_are_removed_without_visiting_their_messages() {
    let (mut store, _) =
        Store::open(Disk(MemoryBlocks::default()), StoreOptions { block_bytes: 64 << 10, ..options(false) }).unwrap();
    (0..40_000).for_each(|number| _ = store.append(0, format!("s.{}", number % 50).as_bytes(), b"", b""));
    let filled = store.work();
    assert_eq!(store.remove_before(39_001, super::super::Step::UNLIMITED), Ok(()));
    assert!(store.work() - filled < 39_000 * MESSAGE_WORK / 10, "{}", store.work());
    assert_eq!((store.totals().messages, store.check_invariants()), (1000, Ok(())));
    assert_eq!(store.first_of(store.subject_by_name(b"s.7").unwrap().id), Some(39_008));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 40, ..ProptestConfig::default() })]

    #[test]
    fn steps_of_any_size_find_and_count_every_match(
        subjects in prop::collection::vec((0..3_u8, 0..150_u8, 0..2_u8), 1..1500),
        removed in prop::collection::vec(0..1500_u64, 0..700),
        filters in prop::collection::vec(r"(0|1|\*)\.(7|12|\*)\.(0|\*|>)", 1..12),
        (from, work, is_reopened) in (0..1500_u64, 1..3000_u64, any::<bool>()),
    ) {
        let (disk, options) = (super::eviction::CachedDisk::new(3000), StoreOptions { block_bytes: 8000, ..options(false) });
        let (mut store, _) = Store::open(disk.clone(), options).unwrap();
        let mut model = BTreeMap::new();
        for (one, two, three) in subjects {
            let name = format!("{one}.{two}.{three}");
            model.insert(store.append(0, name.as_bytes(), b"", b""), name);
        }
        for seq in removed.into_iter().chain(0..from / 2) {
            prop_assert_eq!(store.remove(seq).is_some(), model.remove(&seq).is_some());
        }
        if is_reopened {
            store.checkpoint(b"").unwrap();
            store = Store::open(disk, options).unwrap().0;
        }
        for subjects in [&filters[..1], &filters] {
            let mut filter = filter_of(subjects);
            let matching = model.range(from..).filter(|(_, name)| filter.matches(name.as_bytes()));
            let (expected, mut found): (Vec<u64>, Vec<u64>) = (matching.map(|(seq, _)| *seq).collect(), Vec::new());
            loop {
                match store.next_in_steps(&mut filter, found.last().map_or(from, |seq| seq + 1), store.begin_step(work)) {
                    Ok(Some(seq)) => found.push(seq),
                    Ok(None) => break,
                    Err(Unfinished) => {}
                }
            }
            prop_assert_eq!(&found, &expected);
            let mut tally = Tally::default();
            let mut steps = std::iter::repeat_with(|| store.count_in_steps(&mut filter, &mut tally, from, store.begin_step(work)));
            prop_assert_eq!(steps.find_map(Result::ok), Some(expected.len() as u64));
        }
    }
}

#[test]
fn block_that_loses_too_many_subjects_for_one_step_is_examined_once() {
    let options = StoreOptions { block_bytes: 400 << 10, ..options(false) };
    let (mut store, _) = Store::open(Disk(MemoryBlocks::default()), options).unwrap();
    (0..15_000).for_each(|number| _ = store.append(0, format!("s.{number}").as_bytes(), b"", b""));
    assert!(store.segments.len() == 2 && store.segments[0].live > 10_000);
    let filled = store.work();
    while store.remove_before(15_000, store.begin_step(1000)).is_err() {
        assert!(store.work() - filled < 15_000 * 3 * MESSAGE_WORK);
    }
    assert_eq!((store.totals().messages, store.subjects_len()), (1, 1));
}
