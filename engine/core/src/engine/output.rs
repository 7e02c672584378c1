//! The I/O driver's interface for flushing output.

use crate::engine::Engine;
use crate::protocol::errors::CloseReason;
use crate::transport::buffer_pool::BufferPool;
use crate::transport::outbuf::OutBuf;

impl Engine {
    /// Collects the connections whose output or state changed since the last call. The I/O driver flushes each once.
    pub fn take_dirty(&mut self, into: &mut Vec<u32>) {
        self.conns.take_dirty(into)
    }

    /// Returns true if any connection needs a flush.
    #[inline]
    pub fn has_dirty(&self) -> bool {
        self.conns.has_dirty()
    }

    /// Records that the socket accepted `written` bytes of output.
    pub fn record_written(&mut self, slot: u32, written: usize) {
        self.conns.record_written(slot, written)
    }

    /// Records that `moved` bytes of output were passed to a transport layer (TLS, WebSocket or compression).
    pub fn record_moved_to_transport(&mut self, slot: u32, moved: usize) {
        self.conns.record_moved_to_transport(slot, moved)
    }

    /// Records that the transport layers wrote `written` bytes to the socket and still buffer `held` bytes.
    pub fn record_transport_written(&mut self, slot: u32, written: usize, held: usize) {
        self.conns.record_transport_written(slot, written, held)
    }

    /// Hands a connection's output to a concurrent writer. It still counts as pending and may borrow from the current
    /// input. Call `return_output` before taking more or removing the connection.
    pub fn take_output(&mut self, slot: u32) -> Option<OutBuf> {
        self.conns.take_output(slot)
    }

    /// Recycles the buffers that a writer freed and copies any data that `out` still borrows. `input` must be the
    /// buffer that was current when the output was taken.
    pub fn detach_output(&mut self, out: &mut OutBuf, freed: BufferPool, input: &[u8]) {
        self.conns.detach_output(out, freed, input)
    }

    /// Puts back output from `take_output` after `written` bytes were sent. `out` must be detached. `input` is the
    /// current input buffer.
    pub fn return_output(&mut self, slot: u32, out: OutBuf, written: usize, input: &[u8], now_ns: u64) {
        if self.conns.restore_output(slot, out, written, input, now_ns) {
            self.enforce_total_pending();
        }
    }

    /// Completes a flush, copying any unwritten data that is borrowed from `input`.
    pub fn flushed(&mut self, slot: u32, input: &[u8], now_ns: u64) {
        if self.conns.end_flush(slot, input, now_ns) {
            self.enforce_total_pending();
        }
    }

    /// Returns true, once, if a write should be attempted without a readiness event. A socket can have free space below
    /// its readiness threshold.
    pub fn take_write_retry(&mut self, slot: u32) -> bool {
        self.conns.take_write_retry(slot)
    }

    /// Aborts connections until the total backlog is within its limit.
    fn enforce_total_pending(&mut self) {
        while let Some(largest) = self.conns.largest_backlog() {
            let total = self.conns.settings().pending_total_max;
            let detail = format!("Slow Consumer Detected: MaxPending of {total} Exceeded by all connections together");
            self.abort(largest, CloseReason::SlowConsumerPendingBytes, &detail);
        }
    }
}
