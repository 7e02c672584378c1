//! Measures the per-message forwarding cost without sockets: `cargo run --release -p natsfleet-core --example
//! forwarding_rate`.

use std::hint::black_box;
use std::time::Instant;

use natsfleet_core::connections::Admission;
use natsfleet_core::engine::{Engine, Settings};
use natsfleet_core::protocol::ConnectOptions;

const INPUT_BYTES: usize = 256 << 10;
const ROUNDS: usize = 400;
const TRIES: usize = 9;

fn main() {
    for receivers in [1, 16] {
        for payload_bytes in [16, 128, 1024] {
            let ns = (0..TRIES).map(|_| measure(receivers, payload_bytes)).fold(f64::MAX, f64::min);
            println!("{payload_bytes:5} B for {receivers:2} receivers: {ns:6.1} ns");
        }
    }
}

/// Nanoseconds per published message.
fn measure(receivers: u64, payload_bytes: usize) -> f64 {
    let mut engine = Engine::new(Settings::default(), 1);
    engine.install_account(0, None);
    let non_verbose = ConnectOptions { verbose: false, ..ConnectOptions::default() };
    let publisher = engine.open(Admission { options: non_verbose, ..Admission::default() }, 0);
    for cid in 1..=receivers {
        let slot = engine.open(Admission { cid, ..Admission::default() }, 0);
        engine.feed(slot, b"SUB bench.subject.7 1\r\n", 0, 0);
    }
    let frame =
        [format!("PUB bench.subject.7 {payload_bytes}\r\n").as_bytes(), &vec![b'x'; payload_bytes], b"\r\n"].concat();
    let messages = INPUT_BYTES / frame.len();
    let input = frame.repeat(messages);
    let mut dirty = Vec::new();
    let start = Instant::now();
    for _ in 0..ROUNDS {
        let mut at = 0;
        while at < input.len() {
            at += engine.feed(publisher, black_box(&input), at, 1).used;
            engine.take_dirty(&mut dirty);
            for slot in dirty.drain(..) {
                let pending = engine.conn(slot).map_or(0, |conn| conn.out().pending());
                engine.record_written(slot, pending);
                engine.flushed(slot, &input, 1);
            }
        }
    }
    start.elapsed().as_nanos() as f64 / (ROUNDS * messages) as f64
}
