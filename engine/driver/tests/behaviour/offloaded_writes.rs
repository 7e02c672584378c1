//! Output written by the I/O pool arrives complete and in order, regardless of receiver behaviour.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use natsfleet_core::connections::Admission;
use natsfleet_core::engine::Settings;
use natsfleet_core::protocol::ConnectOptions;
use natsfleet_driver::Forwarder;

const PAIRS: u64 = 6;
const BYTES: usize = 24 << 20;
const PENDING_MAX: usize = 8 << 20;
/// How far a publisher may be ahead of a subscriber that reads, so that a descheduled one is never a slow consumer.
const WINDOW_BYTES: usize = PENDING_MAX / 2;
/// Only ends a test that hangs.
const DEADLINE: Duration = Duration::from_secs(300);

fn adopt(forwarder: &Forwarder, cid: u64) -> UnixStream {
    let (ours, theirs) = UnixStream::pair().unwrap();
    theirs.set_nonblocking(true).unwrap();
    ours.set_read_timeout(Some(DEADLINE)).unwrap();
    ours.set_write_timeout(Some(DEADLINE)).unwrap();
    let options = ConnectOptions { verbose: false, pedantic: false, echo: true, headers: true, no_responders: true };
    let admission = Admission { cid, options, ..Admission::default() };
    forwarder.submit(move |event_loop| event_loop.adopt(theirs.into(), None, admission, b"", Vec::new()));
    ours
}

/// Cycles through small (copied) and large (borrowed) payload sizes, starting at `seed`.
fn sizes(seed: usize) -> impl Iterator<Item = usize> {
    let all = [16, 128, 5000, 1024, 90, 70_000, 0, 300_000, 128, 128];
    (seed..).map(move |at| all[at % all.len()])
}

fn payload(number: usize, size: usize) -> Vec<u8> {
    (0..size).map(|at| (at / 251 + at + number) as u8).collect()
}

/// Returns the bytes that a pair's publisher sends and its subscriber expects.
fn traffic(pair: u64) -> (Vec<u8>, Vec<u8>) {
    let (mut sent, mut expected) = (Vec::new(), Vec::new());
    for (number, size) in sizes(pair as usize).enumerate() {
        if sent.len() >= BYTES {
            break;
        }
        let payload = payload(number, size);
        for (into, line) in
            [(&mut sent, format!("PUB p.{pair} {size}\r\n")), (&mut expected, format!("MSG p.{pair} 1 {size}\r\n"))]
        {
            into.extend_from_slice(line.as_bytes());
            into.extend_from_slice(&payload);
            into.extend_from_slice(b"\r\n");
        }
    }
    (sent, expected)
}

/// The read behaviour of a receiver.
#[derive(Clone, Copy, Debug)]
enum Reader {
    Fast,
    SmallReads,
    Disconnects,
    Stalled,
}

fn receive(mut stream: UnixStream, reader: Reader, expected: &[u8], progress: &mpsc::Sender<usize>) {
    let chunk = if matches!(reader, Reader::SmallReads) { 3000 } else { 1 << 20 };
    let goal = if matches!(reader, Reader::Disconnects) { expected.len() / 3 } else { expected.len() };
    let (mut buffer, mut at) = (vec![0; chunk], 0);
    while at < goal {
        let count = stream.read(&mut buffer).unwrap();
        assert!(count > 0, "{reader:?} was disconnected after {at} bytes");
        assert!(expected[at..].starts_with(&buffer[..count]), "{reader:?}: bytes differ after {at}");
        at += count;
        // The publisher may have finished.
        let _ = progress.send(at);
    }
}

fn run(io_threads: usize) {
    let settings =
        Settings { pending_max: PENDING_MAX, write_deadline_ns: DEADLINE.as_nanos() as u64, ..Settings::default() };
    let forwarder = Forwarder::start(settings, 7, io_threads).unwrap();
    forwarder.submit(|event_loop| event_loop.engine().install_account(0, None));
    let mut threads = Vec::new();
    let mut held = Vec::new();
    for pair in 0..PAIRS {
        let (sent, expected) = traffic(pair);
        let reader =
            [Reader::Fast, Reader::Fast, Reader::SmallReads, Reader::Disconnects, Reader::Stalled][pair as usize % 5];
        let mut receiver = adopt(&forwarder, 100 + pair);
        receiver.write_all(format!("SUB p.{pair} 1\r\nPING\r\n").as_bytes()).unwrap();
        let mut pong = [0; 6];
        receiver.read_exact(&mut pong).unwrap();
        let mut sender = adopt(&forwarder, 200 + pair);
        let (progress, received) = mpsc::channel();
        if matches!(reader, Reader::Stalled) {
            held.push(receiver);
            drop(progress);
        } else {
            threads.push(thread::spawn(move || receive(receiver, reader, &expected, &progress)));
        }
        threads.push(thread::spawn(move || {
            let (mut written, mut read) = (0, 0);
            for chunk in sent.chunks(100_000) {
                written += chunk.len();
                while written > read + WINDOW_BYTES {
                    // A stalled or disconnected subscriber sets no limit.
                    read = received.recv().unwrap_or(written);
                }
                sender.write_all(chunk).unwrap();
            }
            sender.write_all(b"PING\r\n").unwrap();
            sender.read_exact(&mut [0; 6]).unwrap();
        }));
    }
    for thread in threads {
        thread.join().unwrap();
    }
    let deadline = Instant::now() + DEADLINE;
    loop {
        // Wait until all connections have closed. Exactly one was a slow consumer.
        let totals = forwarder.call(|event_loop| event_loop.engine().totals()).unwrap();
        if totals.conns == 0 {
            assert_eq!(totals.slow_consumers, 1);
            assert_eq!(totals.backlog_bytes, 0);
            break;
        }
        assert!(Instant::now() < deadline, "{} connections are left", totals.conns);
    }
}

#[test]
fn without_io_threads() {
    run(0);
}

#[test]
fn with_one_io_thread() {
    run(1);
}

#[test]
fn with_three_io_threads() {
    run(3);
}
