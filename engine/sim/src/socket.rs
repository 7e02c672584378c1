//! A simulated socket: the client's unsent input and unread output.

use std::collections::VecDeque;

use natsfleet_core::engine::Engine;
use natsfleet_core::protocol::errors::CloseReason;
use natsfleet_core::transport::buffer_pool::BufferPool;
use natsfleet_core::transport::outbuf::OutBuf;

use crate::operations::Operation;
use crate::output::{parse_frames, Frame};
use crate::rng::SimRng;

/// How fast a client reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadMode {
    Greedy,
    Slow,
    Never,
}

/// Both directions of one connection.
#[derive(Debug)]
pub struct SimSocket {
    pub slot: u32,
    pub read_mode: ReadMode,
    /// Pending operations, each with its end offset in the client's byte stream.
    pub operations: VecDeque<(Operation, usize)>,
    /// Bytes sent but not yet fed to the engine.
    unfed: Vec<u8>,
    bytes_sent: usize,
    /// Bytes fed to the engine but not yet consumed.
    partial: Vec<u8>,
    /// Total bytes that the engine has consumed.
    pub used: usize,
    /// Output frames not yet compared with the model.
    pub frames: VecDeque<Frame>,
    /// Output that the socket has not accepted yet.
    pending: Vec<u8>,
    pending_at_close: usize,
    /// The engine discarded the connection's final output.
    pub output_dropped: bool,
    pub paused: bool,
    pub closing: bool,
    pub pings_out: u32,
    /// When the current write deadline started.
    pub stuck_since_ns: Option<u64>,
    /// Bytes that must still be written before that deadline.
    deadline_bytes: usize,
    /// Free space in the socket buffer.
    capacity: usize,
    /// Output handed to a simulated I/O thread.
    offloaded: Option<OutBuf>,
}

impl SimSocket {
    pub fn new(slot: u32, read_mode: ReadMode) -> Self {
        Self {
            slot,
            read_mode,
            operations: VecDeque::new(),
            unfed: Vec::new(),
            bytes_sent: 0,
            partial: Vec::new(),
            used: 0,
            frames: VecDeque::new(),
            pending: Vec::new(),
            pending_at_close: 0,
            output_dropped: false,
            paused: false,
            closing: false,
            pings_out: 0,
            stuck_since_ns: None,
            deadline_bytes: 0,
            capacity: 0,
            offloaded: None,
        }
    }

    /// Queues an operation from the client.
    pub fn send(&mut self, operation: Operation, bytes: &[u8]) {
        self.bytes_sent += bytes.len();
        self.unfed.extend_from_slice(bytes);
        self.operations.push_back((operation, self.bytes_sent));
    }

    pub fn has_unfed(&self) -> bool {
        !self.unfed.is_empty()
    }

    /// Returns the number of output bytes not yet written.
    pub fn pending(&self) -> usize {
        self.pending.len()
    }

    /// Returns the next input for the engine, starting at the last frame boundary. With `single_operation`, at most one
    /// operation ends in it.
    pub fn input(&mut self, rng: &mut SimRng, single_operation: bool) -> Vec<u8> {
        let mut limit = self.unfed.len();
        if let Some((_, end)) = self.operations.front().filter(|_| single_operation) {
            limit = end - self.used - self.partial.len();
        }
        let count = match rng.below(4) {
            0 => rng.between(1, limit.min(8)),
            1 => rng.between(1, limit),
            _ => limit,
        };
        let mut input = std::mem::take(&mut self.partial);
        input.extend(self.unfed.drain(..count));
        input
    }

    /// Takes the input that the engine did not consume while paused.
    pub fn take_partial(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.partial)
    }

    /// Saves unconsumed input for the next feed.
    pub fn set_partial(&mut self, rest: &[u8]) {
        self.partial = rest.to_vec();
    }

    /// Records the engine's new output. `input` is the buffer that it may borrow from.
    pub fn capture(&mut self, engine: &Engine, input: &[u8]) -> Result<(), String> {
        let Some(conn) = engine.conn(self.slot) else { return Ok(()) };
        let slow = [CloseReason::SlowConsumerPendingBytes, CloseReason::SlowConsumerWriteDeadline];
        let closed_as_slow = conn.closing().is_some_and(|reason| slow.contains(&reason));
        let mut output = Vec::new();
        for out in self.offloaded.iter().filter(|_| !closed_as_slow).chain([conn.out()]) {
            out.chunks(input, |part| {
                output.extend_from_slice(part);
                true
            });
        }
        if output.len() != conn.pending() && !closed_as_slow {
            return Err(format!("{} bytes are pending, but the buffers hold {}", conn.pending(), output.len()));
        }
        let is_cut = conn.out().is_empty() && output.len() < self.pending.len() && self.pending.starts_with(&output);
        if is_cut && conn.closing().is_some() {
            // Over the pending limit, a closing connection may lose its output, except for what an I/O thread holds.
            self.discard_output();
            self.pending.clone_from(&output);
            self.output_dropped = true;
        }
        let Some(new) = output.strip_prefix(self.pending.as_slice()) else {
            let (was, is, closing) = (self.pending.len(), output.len(), conn.closing());
            return Err(format!("unwritten output changed: {was} bytes, then {is}, closing {closing:?}"));
        };
        let Some(frames) = parse_frames(new) else {
            let preview = String::from_utf8_lossy(&new[..new.len().min(300)]).into_owned();
            return Err(format!("output has an incomplete frame: {preview:?}"));
        };
        self.frames.extend(frames);
        self.pending = output;
        Ok(())
    }

    /// Accepts the absence of a closing connection's last `bytes` of output if they exceed `pending_max`. `capture`
    /// cannot see that loss while an I/O thread holds all earlier output.
    pub fn allow_final_overflow(&mut self, bytes: usize, pending_max: usize) {
        self.output_dropped |= self.frames.is_empty() && self.pending.len() + bytes > pending_max;
    }

    /// Returns the pending bytes before the operation that made this client a slow consumer.
    pub fn pending_at_close(&self) -> usize {
        self.pending_at_close
    }

    /// Records that the engine discarded the output.
    pub fn discard_output(&mut self) {
        self.pending_at_close = self.pending_at_close.max(self.pending.len());
        self.pending.clear();
        self.frames.clear();
    }

    /// Simulates a client read, which frees socket buffer space.
    pub fn read(&mut self, rng: &mut SimRng) {
        self.capacity += match self.read_mode {
            ReadMode::Greedy => 1 << 20,
            ReadMode::Slow => rng.below(600),
            ReadMode::Never => 0,
        };
        self.capacity = self.capacity.min(1 << 20);
    }

    /// Writes the output directly, or randomly offloads it until a later flush.
    pub fn flush(&mut self, engine: &mut Engine, input: &[u8], now_ns: u64, rng: &mut SimRng) {
        if self.offloaded.is_some() {
            let borrows = engine.conn(self.slot).is_some_and(|conn| conn.out().has_borrowed());
            if !borrows && rng.percent(50) {
                return;
            }
            self.return_output(engine, input, now_ns);
        } else if self.stuck_since_ns.is_none() && rng.percent(20) {
            self.offloaded = engine.take_output(self.slot);
            if let Some(out) = &mut self.offloaded {
                engine.detach_output(out, BufferPool::default(), input);
            }
            return;
        }
        self.write(engine, input, now_ns, rng);
    }

    /// Writes as much offloaded output as fits and returns the buffer to the engine.
    pub fn return_output(&mut self, engine: &mut Engine, input: &[u8], now_ns: u64) {
        let Some(mut out) = self.offloaded.take() else { return };
        let capacity = if self.read_mode == ReadMode::Greedy { usize::MAX } else { self.capacity };
        let written = out.pending().min(capacity);
        let mut freed = BufferPool::default();
        out.consume(written, &mut freed);
        engine.detach_output(&mut out, freed, &[]);
        engine.return_output(self.slot, out, written, input, now_ns);
        self.capacity = self.capacity.saturating_sub(written);
        // `pending` is empty if the connection was closed as a slow consumer.
        self.pending.drain(..written.min(self.pending.len()));
    }

    /// Writes as much as fits, in random chunks.
    fn write(&mut self, engine: &mut Engine, input: &[u8], now_ns: u64, rng: &mut SimRng) {
        let mut left = self.capacity.min(self.pending.len());
        if self.read_mode == ReadMode::Greedy {
            left = self.pending.len();
        }
        while left > 0 {
            let part = if rng.percent(70) { left } else { rng.between(1, left) };
            engine.record_written(self.slot, part);
            self.pending.drain(..part);
            self.capacity = self.capacity.saturating_sub(part);
            left -= part;
            self.deadline_bytes = self.deadline_bytes.saturating_sub(part);
        }
        engine.flushed(self.slot, input, now_ns);
        if self.pending.is_empty() {
            self.stuck_since_ns = None;
            self.deadline_bytes = 0;
        } else if self.deadline_bytes == 0 {
            // The deadline applies only to the bytes pending now.
            self.stuck_since_ns = Some(now_ns);
            self.deadline_bytes = self.pending.len();
        }
    }
}
