//! Back-pressure on publishers that are over a rate limit: their input waits until the core gives them a turn.
//!
//! A client's pings wait behind its messages. Its socket is therefore read ahead now and then, to find and answer them.

use crate::event_loop::EventLoop;
use crate::net::input_blocks::Input;
use crate::net::socket::Phase;
use crate::sys::receive;

const READ_AHEAD_INTERVAL_NS: u64 = 250_000_000;
/// No more is read ahead for one connection.
const DELAYED_BYTES_MAX: usize = 1 << 20;
/// What is left of a turn's input is copied, so it gets only this much at a time.
const SLICE_BYTES: usize = 8 << 10;
/// The connections that are read ahead in one iteration of the loop.
const READ_AHEAD_BATCH: usize = 8;

impl EventLoop {
    /// Stops reading from a connection that waits for a turn.
    pub(super) fn await_turn(&mut self, slot: u32) {
        let Some(io) = self.socket(slot) else { return };
        (io.read_paused, io.paused_until_ns) = (true, 0);
        // Unprocessed input is copied after every turn, so it should be short.
        io.budget.restart();
        if !std::mem::replace(&mut io.is_read_ahead_queued, true) {
            let cid = io.cid;
            self.delayed.push_back((self.now_ns + READ_AHEAD_INTERVAL_NS, slot, cid));
        }
        self.update_poll_interest(slot);
    }

    /// Resumes the connections whose turn has come. One that is also paused for its receivers waits for that timer.
    pub(super) fn serve_turns(&mut self) {
        let now_ns = self.now_ns;
        while let Some(slot) = self.engine.next_rate_turn(now_ns) {
            if self.socket(slot).is_some_and(|io| io.read_paused && io.paused_until_ns <= now_ns) {
                self.resume(slot);
            }
        }
        for _ in 0..READ_AHEAD_BATCH {
            let Some(&(_, slot, cid)) = self.delayed.front().filter(|(due_ns, ..)| *due_ns <= now_ns) else { break };
            self.delayed.pop_front();
            let is_waiting = self.engine.conn(slot).is_some_and(|conn| conn.awaits_turn() && conn.is_client());
            let Some(io) = self.socket(slot).filter(|io| io.cid == cid) else { continue };
            io.is_read_ahead_queued = is_waiting;
            if is_waiting {
                self.delayed.push_back((now_ns + READ_AHEAD_INTERVAL_NS, slot, cid));
                self.answer_pings(slot);
            }
        }
    }

    /// Reads what a waiting client has sent. An error or the end of the input is left for the read after its turn.
    fn answer_pings(&mut self, slot: u32) {
        let Some(io) = self.sockets.get_mut(slot as usize).and_then(Option::as_mut) else { return };
        if io.phase != Phase::Open || !io.read_paused || io.read_offloaded {
            return;
        }
        let fd = io.raw_fd();
        let delayed = io.delayed.get_or_insert_default();
        if delayed.start > delayed.bytes.len() / 2 {
            delayed.bytes.drain(..std::mem::take(&mut delayed.start));
        }
        delayed.bytes.append(&mut io.partial);
        while delayed.bytes.len() - delayed.start < DELAYED_BYTES_MAX && io.disconnect.is_none() {
            let has_backlog = io.layers.as_ref().is_some_and(|layers| layers.has_backlog());
            let count = if has_backlog { 0 } else { receive(fd, &mut self.scratch[..SLICE_BYTES * 8]).unwrap_or(0) };
            if count == 0 && !has_backlog {
                break;
            }
            let received = &mut self.scratch[..count];
            match &mut io.layers {
                Some(layers) => {
                    io.disconnect =
                        layers.decode(received, &mut self.codec_scratch, &mut delayed.bytes).err().map(Box::new)
                }
                None => delayed.bytes.extend_from_slice(received),
            }
        }
        self.engine.answer_delayed_pings(slot, delayed.bytes.get(delayed.start..).unwrap_or(&[]));
        self.flush(slot, Input::NONE);
    }

    /// Processes the input that was read ahead, until the connection has to wait again.
    pub(super) fn process_delayed(&mut self, slot: u32) {
        let Some(mut delayed) = self.socket(slot).and_then(|io| io.delayed.take()) else { return };
        loop {
            let Some(io) = self.socket(slot).filter(|io| io.phase == Phase::Open) else { return };
            if io.read_paused {
                io.delayed = Some(delayed);
                return;
            }
            let rest = delayed.bytes.get(delayed.start..).unwrap_or(&[]);
            let slice = rest.get(..io.need.max(SLICE_BYTES) + std::mem::take(&mut delayed.carried)).unwrap_or(rest);
            self.process(slot, Input::transient(slice));
            self.flush_all(Input::NONE);
            let Some(io) = self.socket(slot).filter(|io| io.read_paused || slice.len() < rest.len()) else { return };
            let unprocessed = std::mem::take(&mut io.partial).len();
            delayed.start += slice.len() - unprocessed;
            // An incomplete frame is at least this long.
            delayed.carried = if io.read_paused { 0 } else { unprocessed };
        }
    }
}
