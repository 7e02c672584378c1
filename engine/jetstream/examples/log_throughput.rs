//! Measures WAL publish throughput for a single-voter group: `log_throughput DIRECTORY`.

use std::path::Path;
use std::time::Instant;

use natsfleet_jetstream::storage::encryption::Keys;
use natsfleet_jetstream::storage::wal_files::WalDir;
use natsfleet_streams::raft::{MultiRaft, RaftConfig, Ready};

const SECONDS: f64 = 1.0;

fn main() {
    let Some(directory) = std::env::args().nth(1) else {
        eprintln!("usage: log_throughput DIRECTORY");
        return;
    };
    let clock = Instant::now();
    let now_ns = || clock.elapsed().as_nanos() as u64 + 1;
    let files = WalDir::open(Path::new(&directory), Keys::default()).expect("failed to open the directory");
    let (mut raft, recovered) =
        MultiRaft::open(files, RaftConfig::new(1, 7), now_ns()).expect("failed to open the WAL");
    println!("open after {:.1} ms, {} groups", clock.elapsed().as_secs_f64() * 1e3, recovered.len());
    recovered.iter().for_each(|recovered| raft.start(recovered.group, recovered.last, now_ns()));
    raft.create(1, &[raft.peer_id()], now_ns());
    let mut ready = Ready::default();
    raft.ready(now_ns(), &mut ready);
    println!("leader after {:.1} ms", clock.elapsed().as_secs_f64() * 1e3);
    for message_bytes in [160, 1056] {
        for batch in [1, 32, 256, 1000] {
            let (started, mut times, mut last) = (Instant::now(), Vec::new(), 0);
            while started.elapsed().as_secs_f64() < SECONDS {
                let commit_started = Instant::now();
                let proposed = raft.propose(1, vec![7; message_bytes * batch], now_ns());
                ready = Ready::default();
                raft.ready(now_ns(), &mut ready);
                times.push(commit_started.elapsed());
                assert_eq!(ready.committed.last().map(|entry| entry.index), proposed.ok(), "{:?}", ready.notices);
                last = ready.committed.last().map_or(last, |entry| entry.index);
                if times.len() % 64 == 0 {
                    raft.set_checkpoint(1, last, now_ns());
                }
            }
            let rate = (times.len() * batch) as f64 / started.elapsed().as_secs_f64();
            times.sort_unstable();
            let (median, p99) = (times[times.len() / 2], times[times.len() * 99 / 100]);
            println!("{message_bytes:5} B x {batch:4}: {rate:9.0} publishes/s, commit p50 {median:?}, p99 {p99:?}");
        }
    }
    raft.close(now_ns());
}
