//! Read-ahead: the I/O pool reads the next busy connection while the current one is processed.

use crate::event_loop::flush::{spin_or_yield, SPINS_MAX};
use crate::event_loop::{EventLoop, LARGE_FRAME_BYTES};
use crate::net::input_blocks::{CompletedRead, BLOCK_BYTES};
use crate::net::io_pool::Job;
use crate::net::socket::Phase;
use crate::sys::Readiness;

impl EventLoop {
    /// Submits a read to the I/O pool if the next connection to be served is busy.
    pub(super) fn read_ahead(&mut self, next: Readiness) {
        if !self.offload.pool.has_threads() || !next.readable || self.scheduler.is_time_sliced(self.now_ns) {
            return;
        }
        let Some(io) = usize::try_from(next.token).ok().and_then(|slot| self.sockets.get_mut(slot)?.as_mut()) else {
            return;
        };
        let plain =
            io.layers.is_none() && io.phase == Phase::Open && !io.read_paused && io.partial.len() < LARGE_FRAME_BYTES;
        if !plain || !io.budget.busy || io.budget.has_large_payloads || io.read_offloaded {
            return;
        }
        let mut block = self.blocks.take();
        let carried = io.partial.len();
        if let Some(start) = std::sync::Arc::get_mut(&mut block).and_then(|block| block.get_mut(..carried)) {
            start.copy_from_slice(&io.partial);
        }
        io.read_offloaded = true;
        let part = carried..(carried + io.budget.read_size(false)).min(BLOCK_BYTES);
        let job = Job::Read { slot: next.token as u32, fd: io.raw_fd(), block, part };
        self.offload.in_flight += 1;
        self.offload.pool.submit(job);
    }

    /// Waits for and returns the connection's pending read-ahead, if any.
    pub(super) fn take_read_ahead(&mut self, slot: u32) -> Option<CompletedRead> {
        self.socket(slot).filter(|io| io.read_offloaded)?;
        if let Some(job) = self.offload.pool.steal_first(|job| job.is_read_of(slot)) {
            let done = job.perform(&mut self.iovecs);
            self.offload.done.push(done);
        }
        let mut spins_left = SPINS_MAX;
        let ahead = loop {
            self.apply_completions(crate::net::input_blocks::Input::NONE);
            match self.offload.completed_reads.iter().position(|ahead| ahead.slot == slot) {
                Some(at) => break self.offload.completed_reads.swap_remove(at),
                None => spin_or_yield(&mut spins_left),
            }
        };
        let io = self.socket(slot)?;
        io.read_offloaded = false;
        match io.phase {
            Phase::Closed => {
                self.close_socket(slot);
                None
            }
            Phase::Open => Some(ahead),
            // Input from a closing connection is ignored.
            Phase::Flushing | Phase::Draining => None,
        }
    }
}
