//! Replays the fuzz corpus through the fuzz target bodies, and tries seeded mutations of it.

mod heap;

use std::path::{Path, PathBuf};

use natsfleet_sim::backup_target::backup_archive;
use natsfleet_sim::link_target::link_feed;
use natsfleet_sim::raft::raft_packets;
use natsfleet_sim::rng::SimRng;
use natsfleet_sim::{mqtt_targets, targets};

/// Numbers at the limits of their types.
const BOUNDARIES: [u64; 6] = [0, u32::MAX as u64, 1 << 62, i64::MAX as u64, 1 << 63, u64::MAX];

struct Input {
    path: PathBuf,
    data: Vec<u8>,
}

fn read_corpus(target: &str) -> Vec<Input> {
    let directory = Path::new("../fuzz/corpus").join(target);
    let files = std::fs::read_dir(&directory).unwrap_or_else(|error| panic!("{}: {error}", directory.display()));
    let mut paths: Vec<PathBuf> = files.map(|file| file.unwrap().path()).collect();
    assert!(paths.len() > 20, "only {} files in {}", paths.len(), directory.display());
    paths.sort();
    paths.into_iter().map(|path| Input { data: std::fs::read(&path).unwrap(), path }).collect()
}

fn replay(target: &str, body: fn(&[u8])) {
    for Input { path, data } in read_corpus(target) {
        let outcome = std::panic::catch_unwind(|| body(&data));
        assert!(outcome.is_ok(), "{target} fails on {}", path.display());
    }
}

/// Makes one random change. `other` supplies inserted bytes.
fn mutate(data: &mut Vec<u8>, other: &[u8], rng: &mut SimRng) {
    let at = rng.below(data.len());
    let from = rng.below(other.len());
    let (removed, inserted) = match rng.below(5) {
        0 => (1, vec![rng.bits() as u8]),
        1 => (1, data.get(at).map(|byte| byte ^ 1 << rng.below(8)).into_iter().collect()),
        2 => (8, BOUNDARIES[rng.below(BOUNDARIES.len())].to_le_bytes().to_vec()),
        3 => (rng.between(1, 16), Vec::new()),
        _ => (0, other[from..].iter().copied().take(rng.between(1, 200)).collect()),
    };
    data.splice(at..data.len().min(at + removed), inserted);
}

fn try_mutations(target: &str, body: fn(&[u8]), count: u64) {
    let corpus = read_corpus(target);
    for seed in 0..count {
        let mut rng = SimRng::new(seed);
        let mut data = corpus[rng.below(corpus.len())].data.clone();
        for _ in 0..rng.between(1, 6) {
            mutate(&mut data, &corpus[rng.below(corpus.len())].data, &mut rng);
        }
        if std::panic::catch_unwind(|| heap::run_bounded(body, &data)).is_err() {
            let path = std::env::temp_dir().join(format!("{target}-{seed}"));
            std::fs::write(&path, data).unwrap();
            panic!("{target} fails with seed {seed}; the input is in {}", path.display());
        }
    }
}

#[test]
fn client_parser_corpus_passes() {
    replay("client_parser", targets::client_parser);
}

#[test]
fn engine_feed_corpus_passes() {
    replay("engine_feed", targets::engine_feed);
}

#[test]
fn engine_feed_mutations_pass() {
    try_mutations("engine_feed", targets::engine_feed, 300);
}

#[test]
fn mqtt_feed_mutations_pass() {
    try_mutations("mqtt_feed", mqtt_targets::mqtt_feed, 300);
}

#[test]
fn mqtt_feed_corpus_passes() {
    replay("mqtt_feed", mqtt_targets::mqtt_feed);
}

#[test]
fn mqtt_parser_corpus_passes() {
    replay("mqtt_parser", mqtt_targets::mqtt_parser);
}

#[test]
fn ws_decode_corpus_passes() {
    replay("ws_decode", targets::ws_decode);
}

#[test]
fn s2_reader_corpus_passes() {
    replay("s2_reader", targets::s2_reader);
}

#[test]
fn link_feed_corpus_passes() {
    replay("link_feed", |data| heap::run_bounded(link_feed, data));
}

#[test]
fn link_feed_mutations_pass() {
    try_mutations("link_feed", link_feed, 500);
}

#[test]
fn raft_packets_corpus_passes() {
    replay("raft_packets", |data| heap::run_bounded(raft_packets, data));
}

#[test]
fn raft_packets_mutations_pass() {
    try_mutations("raft_packets", raft_packets, 500);
}

#[test]
fn backup_archive_corpus_passes() {
    replay("backup_archive", |data| heap::run_bounded(backup_archive, data));
}

#[test]
fn backup_archive_mutations_pass() {
    try_mutations("backup_archive", backup_archive, 500);
}
