//! Output flushing: each touched connection is flushed once per iteration, inline or by the I/O pool.
//!
//! A write is offloaded only if it is large and other work is waiting; otherwise offloading costs more than it saves
//! and adds latency. A buffer that returns while input is being processed is only restored. Its connection is flushed
//! again after all touched connections.

use std::io;

use crate::event_loop::EventLoop;
use crate::net::input_blocks::{CompletedRead, Input};
use crate::net::io_pool::{Completion, IoPool, Job};
use crate::net::socket::Phase;
use crate::transport::layers::{Disconnect, BATCH_BYTES};

use natsfleet_core::transport::outbuf::OutBuf;

/// Smaller output is written inline.
const OFFLOAD_BYTES_MIN: usize = 32 << 10;
/// Maximum number of jobs left queued while the forwarding thread does other work.
pub(super) const QUEUED_JOBS_MAX: usize = 1;
/// Number of polls for a completion before yielding the CPU.
pub(super) const SPINS_MAX: u32 = 2_000;

/// Tracks work offloaded to the I/O pool.
pub(super) struct Offload {
    pub pool: IoPool,
    /// Other connections are ready to be read.
    pub others_ready: bool,
    /// The connection being read has more input.
    pub has_more_input: bool,
    /// More than one connection is being flushed.
    is_fan_out: bool,
    /// Number of jobs whose completion has not been applied.
    pub in_flight: usize,
    /// Connections whose output buffer has returned since the last flush.
    reflush: Vec<u32>,
    /// Read-ahead results waiting to be processed.
    pub completed_reads: Vec<CompletedRead>,
    pub done: Vec<Completion>,
}

impl Offload {
    pub(super) fn new(pool: IoPool) -> Self {
        Self {
            pool,
            others_ready: false,
            has_more_input: false,
            is_fan_out: false,
            in_flight: 0,
            reflush: Vec::new(),
            completed_reads: Vec::new(),
            done: Vec::new(),
        }
    }

    fn is_worthwhile(&self) -> bool {
        self.pool.has_threads() && (self.others_ready || self.has_more_input)
    }

    /// Returns true if the forwarding thread may sleep. Jobs in progress wake it when they complete.
    pub(super) fn may_sleep(&self) -> bool {
        self.in_flight == 0 || (self.pool.waiting() == 0 && self.pool.request_wake())
    }
}

impl EventLoop {
    /// Flushes every touched connection once.
    pub(super) fn flush_all(&mut self, input: Input<'_>) {
        let mut touched = std::mem::take(&mut self.touched);
        while self.engine.has_dirty() {
            self.engine.take_dirty(&mut touched);
            self.offload.is_fan_out = touched.len() > 1;
            for &slot in &touched {
                self.flush(slot, input);
            }
        }
        self.touched = touched;
        self.offload.is_fan_out = false;
        self.flush_returned(input);
    }

    pub(super) fn flush(&mut self, slot: u32, input: Input<'_>) {
        let Some(io) = self.sockets.get_mut(slot as usize).and_then(Option::as_mut) else { return };
        if matches!(io.phase, Phase::Draining | Phase::Closed) {
            return;
        }
        if io.write_offloaded {
            let must_wait = self.engine.conn(slot).is_some_and(|conn| {
                conn.closing().is_some() || conn.out().has_borrowed() || conn.out().pending() >= OFFLOAD_BYTES_MIN
            });
            if !must_wait {
                self.backpressure.on_offloaded();
                return;
            }
            self.wait_for_write(slot, input);
        }
        let is_withheld = self.engine.conn(slot).is_some_and(|conn| conn.withholds_output());
        if !is_withheld && self.can_offload(slot, input) {
            self.offload_write(slot, input);
            return;
        }
        let Some(io) = self.sockets.get_mut(slot as usize).and_then(Option::as_mut) else { return };
        let outcome = if is_withheld {
            Ok(false)
        } else if io.wants_write && !self.engine.take_write_retry(slot) {
            // The socket is full; epoll reports when it is writable again.
            Ok(true)
        } else if io.layers.is_some() {
            self.write_layered(slot, input.bytes)
        } else {
            self.write_plain(slot, input.bytes)
        };
        match outcome {
            Ok(full) => {
                self.engine.flushed(slot, input.bytes, self.now_ns);
                self.backpressure.on_flushed(slot, full);
                if let Some(io) = self.socket(slot) {
                    io.wants_write = full;
                }
                self.update_poll_interest(slot);
                self.finish_if_closing(slot);
            }
            Err(WriteError::Socket(error)) => self.write_failed(slot, &error),
            Err(WriteError::Layers(Disconnect { reason, detail })) => self.connection_lost(slot, reason, &detail),
        }
    }

    fn can_offload(&mut self, slot: u32, input: Input<'_>) -> bool {
        if !self.offload.is_worthwhile() {
            return false;
        }
        let plain =
            self.socket(slot).is_some_and(|io| io.layers.is_none() && !io.wants_write && io.phase == Phase::Open);
        // Large payloads for a single receiver are cheapest to write on the thread that just read them.
        let is_fan_out = self.offload.is_fan_out;
        let fits = |conn: &natsfleet_core::connections::Conn| {
            conn.closing().is_none()
                && conn.out().pending() >= OFFLOAD_BYTES_MIN
                && (!conn.out().has_borrowed() || (is_fan_out && input.block.is_some()))
        };
        plain && self.engine.conn(slot).is_some_and(fits)
    }

    fn offload_write(&mut self, slot: u32, input: Input<'_>) {
        let Some(out) = self.engine.take_output(slot) else { return };
        self.backpressure.on_offloaded();
        let Some(io) = self.sockets.get_mut(slot as usize).and_then(Option::as_mut) else { return };
        io.write_offloaded = true;
        let block = input.block.filter(|_| out.has_borrowed()).cloned();
        self.offload.in_flight += 1;
        self.offload.pool.submit(Job::Write { slot, fd: io.raw_fd(), out, block });
        // Do not let jobs or completions accumulate: they keep blocks alive, and this is the only bound on their
        // memory.
        self.run_queued_jobs(QUEUED_JOBS_MAX);
        self.apply_completions(input);
    }

    /// Runs queued jobs on this thread until at most `keep` remain.
    pub(super) fn run_queued_jobs(&mut self, keep: usize) {
        while self.offload.pool.waiting() > keep {
            let Some(job) = self.offload.pool.steal() else { return };
            let done = job.perform(&mut self.iovecs);
            self.offload.done.push(done);
        }
    }

    /// Applies completions and flushes the connections that got more output meanwhile.
    pub(super) fn poll_completions(&mut self) {
        if self.offload.in_flight > 0 {
            self.apply_completions(Input::NONE);
        }
        // The last completion may have been applied while waiting for a different job.
        self.flush_returned(Input::NONE);
    }

    /// Blocks until the connection's output buffer returns from the I/O pool.
    fn wait_for_write(&mut self, slot: u32, input: Input<'_>) {
        if let Some(job) = self.offload.pool.steal_first(|job| job.is_write_of(slot)) {
            let done = job.perform(&mut self.iovecs);
            self.offload.done.push(done);
        }
        let mut spins_left = SPINS_MAX;
        loop {
            self.apply_completions(input);
            if self.socket(slot).is_none_or(|io| !io.write_offloaded) {
                return;
            }
            spin_or_yield(&mut spins_left);
        }
    }

    pub(super) fn apply_completions(&mut self, input: Input<'_>) {
        let mut done = std::mem::take(&mut self.offload.done);
        self.offload.pool.take_completions(&mut done);
        for done in done.drain(..) {
            self.offload.in_flight -= 1;
            match done {
                Completion::Written { slot, mut out, block, written, error, spent } => {
                    // Copy the unwritten remainder on this thread, where memory is accounted.
                    let borrowed = block.as_ref().map_or(&[][..], |block| block.as_slice());
                    self.engine.detach_output(&mut out, spent, borrowed);
                    self.restore_output(slot, out, written, error, input);
                }
                Completion::Read { slot, block, part, count } => {
                    self.offload.completed_reads.push(CompletedRead { slot, block, part, count })
                }
            }
        }
        self.offload.done = done;
    }

    fn restore_output(&mut self, slot: u32, out: OutBuf, written: usize, error: Option<io::Error>, input: Input<'_>) {
        let Some(io) = self.sockets.get_mut(slot as usize).and_then(Option::as_mut) else { return };
        io.write_offloaded = false;
        if io.phase == Phase::Closed {
            self.close_socket(slot);
            return;
        }
        io.wants_write = !out.is_empty();
        self.engine.return_output(slot, out, written, input.bytes, self.now_ns);
        match error {
            Some(error) => self.write_failed(slot, &error),
            None => {
                self.update_poll_interest(slot);
                self.offload.reflush.push(slot);
            }
        }
    }

    /// Flushes connections whose buffer has returned and that have more output or are closing.
    fn flush_returned(&mut self, input: Input<'_>) {
        while let Some(slot) = self.offload.reflush.pop() {
            let idle = self.engine.conn(slot).is_none_or(|conn| conn.pending() == 0 && conn.closing().is_none());
            if !idle {
                self.flush(slot, input);
            }
        }
    }

    /// Writes a plain connection's output. Returns true if the socket is full.
    fn write_plain(&mut self, slot: u32, input: &[u8]) -> Result<bool, WriteError> {
        let Some(fd) = self.socket(slot).map(|io| io.raw_fd()) else { return Ok(false) };
        while let Some(conn) = self.engine.conn(slot).filter(|conn| !conn.out().is_empty()) {
            self.iovecs.clear();
            conn.out().chunks(input, |part| self.iovecs.push(part));
            // SAFETY: the chunks borrow from the connection's buffer and from `input`; neither changes before this returns.
            let written = match unsafe { self.iovecs.send(fd) } {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                other => check_write(other)?,
            };
            self.engine.record_written(slot, written);
            if written < self.iovecs.bytes() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Writes a layered connection's encoded bytes, then further output from the core. Returns true if the socket is
    /// full.
    fn write_layered(&mut self, slot: u32, input: &[u8]) -> Result<bool, WriteError> {
        loop {
            let Some(io) = self.sockets.get_mut(slot as usize).and_then(Option::as_mut) else { return Ok(false) };
            let fd = io.raw_fd();
            let (Some(layers), Some(conn)) = (&mut io.layers, self.engine.conn(slot)) else { return Ok(false) };
            let out = conn.out();
            let mut follow = layers.begin_passthrough(out.pending());
            if follow == 0 && layers.wire().is_empty() && !out.is_empty() {
                let mut pieces: Vec<&[u8]> = Vec::new();
                let mut left = BATCH_BYTES;
                out.chunks(input, |part| {
                    let taken = part.get(..left).unwrap_or(part);
                    left -= taken.len();
                    pieces.push(taken);
                    left > 0
                });
                layers.update_rtt(conn.rtt_ns());
                layers.encode(&pieces, &mut self.codec_scratch).map_err(WriteError::Layers)?;
                self.engine.record_moved_to_transport(slot, BATCH_BYTES - left);
                continue;
            }
            self.iovecs.clear();
            self.iovecs.push(layers.wire());
            out.chunks(input, |part| {
                let taken = part.get(..follow).unwrap_or(part);
                follow -= taken.len();
                self.iovecs.push(taken) && follow > 0
            });
            if self.iovecs.bytes() == 0 {
                return Ok(false);
            }
            // SAFETY: the chunks borrow from the layers, the connection's buffer and `input`; none changes before this returns.
            let written = match unsafe { self.iovecs.send(fd) } {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                other => check_write(other)?,
            };
            let full = written < self.iovecs.bytes();
            let own = layers.advance(written);
            self.engine.record_transport_written(slot, written - own, layers.wire().len());
            self.engine.record_written(slot, own);
            if full {
                return Ok(true);
            }
        }
    }
}

/// Spins while the I/O pool is likely to finish soon, then yields in case it needs this CPU.
pub(super) fn spin_or_yield(spins_left: &mut u32) {
    if *spins_left > 0 {
        *spins_left -= 1;
        std::hint::spin_loop();
    } else {
        std::thread::yield_now();
    }
}

/// A fatal error on the write path.
enum WriteError {
    Socket(io::Error),
    Layers(Disconnect),
}

/// Maps `WouldBlock` to zero bytes written.
fn check_write(result: io::Result<usize>) -> Result<usize, WriteError> {
    match result {
        Ok(count) => Ok(count),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(0),
        Err(error) => Err(WriteError::Socket(error)),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::os::unix::net::UnixStream;
    use std::sync::Arc;

    use natsfleet_core::connections::Admission;
    use natsfleet_core::engine::{Engine, Settings};

    use super::*;
    use crate::event_loop::shared::Shared;

    /// Creates a connection with an offloaded write, and its peer. The test plays the I/O pool.
    fn with_offloaded_output() -> io::Result<(EventLoop, UnixStream, u32, OutBuf)> {
        let mut event_loop = EventLoop::new(Engine::new(Settings::default(), 1), Arc::new(Shared::new()?), 0)?;
        event_loop.engine().install_account(0, None);
        let (peer, ours) = UnixStream::pair()?;
        peer.set_nonblocking(true)?;
        ours.set_nonblocking(true)?;
        event_loop.adopt(ours.into(), None, Admission { cid: 7, ..Admission::default() }, b"", Vec::new());
        let slot = event_loop.engine().slot_of(7).unwrap();
        event_loop.engine().send(slot, b"first");
        let out = event_loop.engine().take_output(slot).unwrap();
        event_loop.socket(slot).unwrap().write_offloaded = true;
        event_loop.offload.in_flight = 1;
        Ok((event_loop, peer, slot, out))
    }

    #[test]
    fn output_queued_during_offload_is_flushed() {
        let (mut event_loop, mut peer, slot, out) = with_offloaded_output().unwrap();
        event_loop.engine().send(slot, b"second");
        event_loop.flush_all(Input::NONE);
        let mut buffer = [0; 100];
        assert!(peer.read(&mut buffer).is_err(), "new output overtook the offloaded write");
        let fd = event_loop.socket(slot).unwrap().raw_fd();
        let done = Job::Write { slot, fd, out, block: None }.perform(&mut event_loop.iovecs);
        event_loop.offload.done.push(done);
        // As when waiting for a read-ahead, the completion is applied before the loop polls for it.
        event_loop.apply_completions(Input::NONE);
        event_loop.poll_completions();
        let count = peer.read(&mut buffer).unwrap();
        assert_eq!(&buffer[..count], b"firstsecond");
    }
}
