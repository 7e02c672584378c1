//! Drives the core without threads, sockets or a clock, as the reference for the forwarding thread.
//!
//! The caller replaces socket I/O with `feed` and `take_output`.
//! Output that is not taken counts as blocked on a full socket, so the same limits and deadlines apply.
//! The bytes exchanged are identical to those of a forwarding thread.
//!
//! The final output of a closed connection stays available for as long as a closing socket would be flushed.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap, HashMap};

use natsfleet_core::connections::Admission;
use natsfleet_core::engine::{Engine, Settings};
use natsfleet_core::monitoring::AcceptInfo;
use natsfleet_core::protocol::errors::CloseReason;

const STALL_NS: u64 = 10_000_000;
const CLOSE_FLUSH_NS: u64 = 1_000_000_000;

/// A connection's unprocessed input and pause state.
struct ConnState {
    slot: u32,
    partial: Vec<u8>,
    need: usize,
    stalled_until_ns: Option<u64>,
    finishing: bool,
}

/// The result of feeding input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FeedStatus {
    /// All complete frames were processed.
    Processed,
    /// A receiver is nearly full. Stop feeding until `tick` reaches this time; further input is buffered.
    StalledUntil(u64),
    /// The control plane must handle a CONNECT first. Further input is buffered.
    AwaitingAuth,
    /// The connection is closed or unknown; nothing was processed.
    Closed,
}

/// Output of a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Output {
    /// The next bytes for the peer.
    pub bytes: Vec<u8>,
    /// The connection is closed and no more output follows.
    pub ended: bool,
}

/// An engine whose I/O and clock are supplied by the caller.
pub struct ManualDriver {
    engine: Engine,
    conns: HashMap<u64, ConnState>,
    cids: HashMap<u32, u64>,
    ready: BTreeSet<u64>,
    touched: Vec<u32>,
    timers: BinaryHeap<Reverse<(u64, u64)>>,
    next_cid: u64,
    now_ns: u64,
}

impl ManualDriver {
    /// Creates a driver at time 1. Behaviour is deterministic for given settings and seed.
    pub fn new(settings: Settings, seed: u64) -> Self {
        Self {
            engine: Engine::new(settings, seed),
            conns: HashMap::new(),
            cids: HashMap::new(),
            ready: BTreeSet::new(),
            touched: Vec::new(),
            timers: BinaryHeap::new(),
            next_cid: 1,
            now_ns: 1,
        }
    }

    /// Returns the core. Call `flush_pending` after changing it.
    pub fn engine(&mut self) -> &mut Engine {
        &mut self.engine
    }

    /// Allocates a client ID.
    pub fn next_cid(&mut self) -> u64 {
        self.next_cid += 1;
        self.next_cid - 1
    }

    /// Opens a connection and sends `info`. With `accept_info`, it is treated as accepted by a listener.
    pub fn open(&mut self, admission: Admission, accept_info: Option<AcceptInfo>, info: &[u8]) {
        let cid = admission.cid;
        let slot = match accept_info {
            Some(accept_info) => self.engine.open_accepted(admission, accept_info, info, self.now_ns),
            None => {
                let slot = self.engine.open(admission, self.now_ns);
                if !info.is_empty() {
                    self.engine.send(slot, info);
                }
                slot
            }
        };
        let state = ConnState { slot, partial: Vec::new(), need: 1, stalled_until_ns: None, finishing: false };
        self.conns.insert(cid, state);
        self.cids.insert(slot, cid);
        self.flush_pending();
    }

    /// Feeds input, which may be split at any byte.
    pub fn feed(&mut self, cid: u64, bytes: &[u8]) -> FeedStatus {
        let Some(state) = self.conns.get_mut(&cid).filter(|state| !state.finishing) else { return FeedStatus::Closed };
        state.partial.extend_from_slice(bytes);
        self.process_input(cid)
    }

    /// Processes buffered input unless the connection is paused.
    fn process_input(&mut self, cid: u64) -> FeedStatus {
        let Some(state) = self.conns.get_mut(&cid) else { return FeedStatus::Closed };
        if self.engine.conn(state.slot).is_some_and(|conn| conn.paused()) {
            return FeedStatus::AwaitingAuth;
        }
        if let Some(until) = state.stalled_until_ns {
            return FeedStatus::StalledUntil(until);
        }
        if state.partial.len() < state.need {
            return FeedStatus::Processed;
        }
        let slot = state.slot;
        let input = std::mem::take(&mut state.partial);
        let (mut at, mut need, mut stall) = (0, 1, false);
        while at < input.len() {
            let fed = self.engine.feed(slot, &input, at, self.now_ns);
            at += fed.used;
            need = fed.need;
            stall |= fed.stall;
            self.flush_all(&input);
            if need != 0 || self.engine.conn(slot).is_none_or(|conn| conn.paused()) {
                break;
            }
        }
        let paused = self.engine.conn(slot).is_some_and(|conn| conn.paused());
        let Some(state) = self.conns.get_mut(&cid).filter(|state| !state.finishing) else { return FeedStatus::Closed };
        state.partial = input.get(at..).unwrap_or(&[]).to_vec();
        state.need = need;
        if paused {
            return FeedStatus::AwaitingAuth;
        }
        if stall {
            let until = self.now_ns + STALL_NS;
            state.stalled_until_ns = Some(until);
            self.engine.record_stall(slot);
            self.timers.push(Reverse((until, cid)));
            return FeedStatus::StalledUntil(until);
        }
        FeedStatus::Processed
    }

    /// Takes up to `max_bytes` of output. The remainder counts as blocked on a full socket.
    pub fn take_output(&mut self, cid: u64, max_bytes: usize) -> Output {
        let Some(slot) = self.conns.get(&cid).map(|state| state.slot) else {
            return Output { bytes: Vec::new(), ended: true };
        };
        let mut bytes = Vec::new();
        if let Some(conn) = self.engine.conn(slot) {
            conn.out().chunks(&[], |part| {
                let capacity = max_bytes - bytes.len();
                bytes.extend_from_slice(part.get(..capacity).unwrap_or(part));
                bytes.len() < max_bytes
            });
        }
        self.engine.record_written(slot, bytes.len());
        self.flush(slot, &[]);
        self.ready.remove(&cid);
        if self.engine.conn(slot).is_some_and(|conn| !conn.out().is_empty()) {
            self.ready.insert(cid);
        }
        Output { bytes, ended: !self.conns.contains_key(&cid) }
    }

    /// Returns the connections that have output or have closed since their last `take_output`.
    pub fn ready(&self) -> Vec<u64> {
        self.ready.iter().copied().collect()
    }

    /// Applies the result of a CONNECT and processes the input buffered meanwhile.
    pub fn readmit(&mut self, admission: Admission) {
        let cid = admission.cid;
        self.engine.readmit(cid, admission, self.now_ns);
        self.flush_pending();
        self.process_input(cid);
    }

    /// Flushes the output produced by direct calls to the core.
    pub fn flush_pending(&mut self) {
        self.flush_all(&[]);
    }

    /// Advances the clock to `now_ns` and fires due timers.
    pub fn tick(&mut self, now_ns: u64) {
        self.now_ns = self.now_ns.max(now_ns);
        while let Some(&Reverse((due, cid))) = self.timers.peek() {
            if due > self.now_ns {
                break;
            }
            self.timers.pop();
            let Some(state) = self.conns.get_mut(&cid) else { continue };
            if state.finishing {
                let slot = state.slot;
                self.end(cid, slot);
            } else if state.stalled_until_ns.take().is_some() {
                self.process_input(cid);
            }
        }
        self.engine.tick(self.now_ns);
        self.flush_pending();
    }

    /// Returns the time of the next timer.
    pub fn next_due_ns(&self) -> Option<u64> {
        let own = self.timers.peek().map(|Reverse((due, _))| *due);
        [own, self.engine.next_due_ns()].into_iter().flatten().min()
    }

    fn flush_all(&mut self, input: &[u8]) {
        let mut touched = std::mem::take(&mut self.touched);
        while self.engine.has_dirty() {
            self.engine.take_dirty(&mut touched);
            for &slot in &touched {
                self.flush(slot, input);
            }
        }
        self.touched = touched;
    }

    /// Reports the end of a flush to the core. Any remaining output counts as blocked.
    fn flush(&mut self, slot: u32, input: &[u8]) {
        let Some(&cid) = self.cids.get(&slot) else { return };
        self.ready.insert(cid);
        self.engine.flushed(slot, input, self.now_ns);
        let Some(conn) = self.engine.conn(slot) else { return };
        let Some(reason) = conn.closing() else { return };
        let slow = matches!(reason, CloseReason::SlowConsumerPendingBytes | CloseReason::SlowConsumerWriteDeadline);
        if slow || conn.out().is_empty() {
            self.end(cid, slot);
        } else if let Some(state) = self.conns.get_mut(&cid).filter(|state| !state.finishing) {
            state.finishing = true;
            state.partial = Vec::new();
            self.timers.push(Reverse((self.now_ns + CLOSE_FLUSH_NS, cid)));
        }
    }

    fn end(&mut self, cid: u64, slot: u32) {
        self.conns.remove(&cid);
        self.cids.remove(&slot);
        self.engine.remove_conn(slot);
        self.ready.insert(cid);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use natsfleet_core::monitoring::Event;
    use natsfleet_core::protocol::ConnectOptions;

    fn admission(cid: u64) -> Admission {
        let options =
            ConnectOptions { verbose: false, pedantic: false, echo: true, headers: true, no_responders: false };
        Admission { cid, options, payload_max: 1 << 20, ..Admission::default() }
    }

    fn manual(settings: Settings) -> (ManualDriver, u64, u64) {
        let mut manual = ManualDriver::new(settings, 1);
        manual.engine().install_account(0, None);
        let (a, b) = (manual.next_cid(), manual.next_cid());
        manual.open(admission(a), None, b"INFO {}\r\n");
        manual.open(admission(b), None, b"");
        (manual, a, b)
    }

    fn take_all(manual: &mut ManualDriver, cid: u64) -> Vec<u8> {
        manual.take_output(cid, usize::MAX).bytes
    }

    #[test]
    fn message_is_delivered_in_fragments() {
        let (mut manual, a, b) = manual(Settings::default());
        assert_eq!(manual.ready(), [a]);
        assert_eq!(take_all(&mut manual, a), b"INFO {}\r\n");
        assert_eq!(manual.feed(a, b"SUB x 1\r\nPI"), FeedStatus::Processed);
        assert_eq!(manual.feed(b, b"PUB x 2000\r\n"), FeedStatus::Processed);
        assert_eq!(manual.feed(b, &[b'y'; 1500]), FeedStatus::Processed);
        assert!(manual.ready().is_empty());
        assert_eq!(manual.feed(b, &[[b'y'; 500].as_slice(), b"\r\n"].concat()), FeedStatus::Processed);
        assert_eq!(manual.ready(), [a]);
        assert_eq!(manual.take_output(a, 10).bytes, b"MSG x 1 20");
        assert_eq!(manual.ready(), [a]);
        assert_eq!(take_all(&mut manual, a), [b"00\r\n".as_slice(), &[b'y'; 2000], b"\r\n"].concat());
        assert!(manual.ready().is_empty());
        assert_eq!(manual.engine().totals().backlog_bytes, 0);
    }

    #[test]
    fn final_output_is_available_until_close_timeout() {
        let (mut manual, a, b) = manual(Settings::default());
        assert_eq!(manual.feed(b, b"NONSENSE\r\n"), FeedStatus::Closed);
        assert_eq!(manual.feed(b, b"PING\r\n"), FeedStatus::Closed);
        assert_eq!(manual.take_output(b, 5), Output { bytes: b"-ERR ".to_vec(), ended: false });
        let rest = b"'Unknown Protocol Operation'\r\n".to_vec();
        assert_eq!(manual.take_output(b, 500), Output { bytes: rest, ended: true });
        manual.feed(a, b"NONSENSE\r\n");
        manual.tick(1 + CLOSE_FLUSH_NS);
        assert_eq!(manual.take_output(a, 500), Output { bytes: Vec::new(), ended: true });
        assert_eq!(manual.engine().totals().conns, 0);
    }

    #[test]
    fn slow_consumer_is_closed_by_size_and_deadline() {
        let settings = Settings { pending_max: 1000, ..Settings::default() };
        let (mut manual, a, b) = manual(settings.clone());
        manual.feed(a, b"SUB x 1\r\n");
        manual.feed(b, b"SUB x 1\r\n");
        assert_eq!(manual.feed(b, b"PUB x 10\r\n0123456789\r\n"), FeedStatus::Processed);
        let deadline = 1 + settings.write_deadline_ns;
        assert_eq!(manual.next_due_ns(), Some(deadline));
        take_all(&mut manual, b);
        manual.tick(deadline);
        let gone = Output { bytes: Vec::new(), ended: true };
        assert_eq!(manual.take_output(a, 9), gone);
        let big = [b"PUB x 990\r\n".as_slice(), &[0; 990], b"\r\n"].concat();
        assert_eq!(manual.feed(b, &big), FeedStatus::Closed);
        assert_eq!(manual.take_output(b, 9), gone);
        assert_eq!(manual.engine().totals().slow_consumers, 2);
    }

    #[test]
    fn input_pauses_for_connect_and_slow_receivers() {
        let (mut manual, a, b) = manual(Settings { pending_max: 100_000, ..Settings::default() });
        assert_eq!(manual.feed(a, b"CONNECT {}\r\nSUB x 1\r\nPI"), FeedStatus::AwaitingAuth);
        assert_eq!(manual.feed(a, b"NG\r\n"), FeedStatus::AwaitingAuth);
        assert!(matches!(manual.engine().events().pop(), Some(Event::ConnectReceived { cid, .. }) if cid == a));
        manual.readmit(admission(a));
        assert_eq!(take_all(&mut manual, a), b"INFO {}\r\nPONG\r\n");
        let message = [b"PUB x 40000\r\n".as_slice(), &[b'x'; 40_000], b"\r\n"].concat();
        assert_eq!(manual.feed(b, &message), FeedStatus::Processed);
        let FeedStatus::StalledUntil(until) = manual.feed(b, &message) else { panic!("expected a stall") };
        assert_eq!(manual.feed(b, b"PUB x 1\r\ny\r\n"), FeedStatus::StalledUntil(until));
        assert_eq!(take_all(&mut manual, a).len(), 2 * (b"MSG x 1 40000\r\n\r\n".len() + 40_000));
        manual.tick(until);
        assert_eq!(take_all(&mut manual, a), b"MSG x 1 1\r\ny\r\n");
    }
}
