//! S2 property tests: round trips, chunking independence and malformed input.

use natsfleet_core::transport::s2::{
    decode_block, encode_block, Compressor, Level, Reader, S2Error, Writer, CHUNK_PLAIN_BYTES_MAX,
};
use proptest::collection::vec;
use proptest::prelude::*;

const LEVELS: [Level; 4] = [Level::None, Level::Fast, Level::Better, Level::Best];

fn any_level() -> impl Strategy<Value = Level> {
    prop::sample::select(LEVELS.to_vec())
}

/// Generates data with matches of varied length and distance.
fn plain() -> impl Strategy<Value = Vec<u8>> {
    let words = vec((vec(any::<u8>(), 1..24), 1usize..40), 0..40);
    let order = vec(any::<prop::sample::Index>(), 0..200);
    (words, order, 0usize..3).prop_map(|(words, order, spread)| {
        let mut plain = Vec::new();
        for at in order.iter().filter(|_| !words.is_empty()) {
            let (word, times) = &words[at.index(words.len())];
            plain.extend(word.repeat(*times));
            if spread == 2 && plain.len() < 200_000 {
                let noise = plain.len() as u32;
                plain.extend((0..noise % 3000).map(|n| ((n ^ noise).wrapping_mul(0x9e37_79b1) >> 24) as u8));
            }
        }
        plain
    })
}

/// Decodes `wire` in reads of the given sizes, limiting the output per call.
fn read(wire: &[u8], cuts: &[usize], soft_limit: usize) -> Result<Vec<u8>, S2Error> {
    let mut reader = Reader::default();
    let mut all = Vec::new();
    let mut rest = wire;
    for cut in cuts.iter().copied().chain([usize::MAX]) {
        let (mut piece, after) = rest.split_at(cut.min(rest.len()));
        loop {
            let mut plain = Vec::new();
            let more = reader.read(piece, soft_limit, &mut plain);
            assert!(plain.len() <= soft_limit + CHUNK_PLAIN_BYTES_MAX);
            all.append(&mut plain);
            piece = &[];
            if !more? {
                break;
            }
        }
        rest = after;
    }
    assert!(!reader.has_more());
    Ok(all)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn blocks_round_trip(plain in plain(), level in any_level()) {
        let (mut block, mut decoded) = (Vec::new(), Vec::new());
        encode_block(&plain, level, &mut Compressor::default(), &mut block);
        decode_block(&block, plain.len(), &mut decoded).unwrap();
        prop_assert_eq!(decoded, plain);
    }

    #[test]
    fn streams_round_trip_with_any_chunking(
        flushes in vec((plain(), any_level(), vec(1usize..5000, 0..4)), 1..5),
        cuts in vec(1usize..3000, 0..60),
        soft_limit in 1usize..100_000,
    ) {
        let mut writer = Writer::default();
        let (mut wire, mut expected) = (Vec::new(), Vec::new());
        for (plain, level, pieces) in &flushes {
            let mut parts: Vec<&[u8]> = Vec::new();
            let mut rest: &[u8] = plain;
            for size in pieces {
                let (part, after) = rest.split_at((*size).min(rest.len()));
                parts.push(part);
                rest = after;
            }
            parts.push(rest);
            writer.encode(&parts, *level, &mut wire);
            expected.extend_from_slice(plain);
        }
        prop_assert_eq!(read(&wire, &cuts, soft_limit).unwrap(), expected);
    }

    #[test]
    fn arbitrary_block_decodes_or_leaves_output_unchanged(block in vec(any::<u8>(), 0..300)) {
        let mut out = b"kept".to_vec();
        let outcome = decode_block(&block, 1 << 16, &mut out);
        prop_assert!(out.starts_with(b"kept"));
        prop_assert!(outcome.is_ok() || out.len() == 4);
    }

    #[test]
    fn corruption_is_detected_or_truncates_output(plain in plain(), level in any_level(), damage in any::<(prop::sample::Index, u8)>()) {
        let mut wire = Vec::new();
        Writer::default().encode(&[&plain], level, &mut wire);
        if let (false, (at, bits)) = (wire.is_empty(), damage) {
            let at = at.index(wire.len());
            wire[at] ^= bits;
            if let Ok(read) = read(&wire, &[], 1 << 20) {
                // Only a corrupt chunk type or length goes undetected: the chunk is then skipped as padding or looks
                // incomplete.
                prop_assert!(plain.starts_with(&read) || read.len() < plain.len());
            }
        }
    }

    #[test]
    fn errors_do_not_depend_on_chunking(wire in vec(any::<u8>(), 0..200), cuts in vec(1usize..20, 0..30), snappy in any::<bool>()) {
        let mut stream = if snappy { b"\xff\x06\x00\x00sNaPpY".to_vec() } else { b"\xff\x06\x00\x00S2sTwO".to_vec() };
        stream.extend(wire);
        prop_assert_eq!(read(&stream, &cuts, 1 << 20), read(&stream, &[], 1 << 20));
    }
}

#[test]
fn multi_chunk_output_round_trips() {
    let mut plain: Vec<u8> = (0u32..700_000).flat_map(|n| (n % 60_000).to_le_bytes()).collect();
    plain.resize(5 << 20, b'x');
    for level in LEVELS {
        let mut wire = Vec::new();
        Writer::default().encode(&[&plain[..1000], &plain[1000..]], level, &mut wire);
        assert_eq!(read(&wire, &[100_000; 70], 1 << 20).unwrap(), plain, "{level:?}");
        assert_eq!(wire.len() < plain.len(), level != Level::None, "{level:?}: {}", wire.len());
    }
}

#[test]
fn higher_levels_compress_better() {
    let lines: String = (0..3000).map(|n| format!("RS+ $G orders.{}.region.{}\r\n", n * 7 % 1013, n % 17)).collect();
    let sizes = LEVELS.map(|level| {
        let mut wire = Vec::new();
        Writer::default().encode(&[lines.as_bytes()], level, &mut wire);
        wire.len()
    });
    assert!(sizes.is_sorted_by(|a, b| a > b), "{sizes:?}");
    assert!(sizes[1] * 2 < sizes[0], "{sizes:?}");
}
