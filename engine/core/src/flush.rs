//! Flush bookkeeping: dirty connections, write progress and slow consumer backlogs.
//!
//! Output stays in order, whether it is in the connection's buffer or handed to a writer. Output that a socket did not
//! accept counts towards the total backlog until it is written or the connection is aborted.

use crate::account::Account;
use crate::buffer_pool::BufferPool;
use crate::conn::{Conn, ConnKind};
use crate::engine::{mark_dirty, Engine};
use crate::errors::CloseReason;
use crate::event::Event;
use crate::outbuf::OutBuf;
use crate::totals::Totals;

impl Engine {
    /// Collects the connections whose output or state changed since the last call. The I/O driver flushes each once.
    pub fn take_dirty(&mut self, into: &mut Vec<u32>) {
        into.clear();
        self.unflushed_bytes = 0;
        std::mem::swap(into, &mut self.dirty);
        for &slot in into.iter() {
            if let Some(conn) = self.conns.get_mut(slot) {
                conn.dirty = false;
            }
        }
    }

    /// Returns true if any connection needs a flush.
    pub fn has_dirty(&self) -> bool {
        !self.dirty.is_empty()
    }

    /// Records that the socket accepted `written` bytes of output.
    pub fn record_written(&mut self, slot: u32, written: usize) {
        if let Some(conn) = self.conns.get_mut(slot) {
            conn.out.consume(written, &mut self.buffer_pool);
            conn.batch.record_written(written);
        }
    }

    /// Records that `moved` bytes of output were passed to a transport layer (TLS, WebSocket or compression).
    pub fn record_moved_to_transport(&mut self, slot: u32, moved: usize) {
        if let Some(conn) = self.conns.get_mut(slot) {
            conn.out.consume(moved, &mut self.buffer_pool);
        }
    }

    /// Records that the transport layers wrote `written` bytes to the socket and still buffer `held` bytes.
    pub fn record_transport_written(&mut self, slot: u32, written: usize, held: usize) {
        if let Some(conn) = self.conns.get_mut(slot) {
            conn.batch.record_written(written);
            conn.transport_pending = held;
        }
    }

    /// Hands a connection's output to a concurrent writer. It still counts as pending and may borrow from the current
    /// input. Call `return_output` before taking more or removing the connection.
    pub fn take_output(&mut self, slot: u32) -> Option<OutBuf> {
        let conn = self.conns.get_mut(slot)?;
        conn.in_flight = conn.out.pending();
        Some(std::mem::take(&mut conn.out))
    }

    /// Recycles the buffers that a writer freed and copies any data that `out` still borrows. `input` must be the
    /// buffer that was current when the output was taken.
    pub fn detach_output(&mut self, out: &mut OutBuf, freed: BufferPool, input: &[u8]) {
        self.buffer_pool.merge(freed);
        out.detach(input, &mut self.buffer_pool);
    }

    /// Puts back output from `take_output` after `written` bytes were sent. `out` must be detached. `input` is the
    /// current input buffer.
    pub fn return_output(&mut self, slot: u32, out: OutBuf, written: usize, input: &[u8], now_ns: u64) {
        let Some(conn) = self.conns.get_mut(slot) else { return };
        conn.in_flight = 0;
        conn.batch.record_written(written);
        if matches!(conn.closing, Some(CloseReason::SlowConsumerPendingBytes | CloseReason::SlowConsumerWriteDeadline))
        {
            // The connection was aborted in the meantime; discard the remaining output.
            return;
        }
        let partial = !out.is_empty();
        conn.out.prepend(out, input, &mut self.buffer_pool);
        if partial || conn.out.is_empty() {
            self.update_backlog(slot, now_ns);
        }
    }

    /// Completes a flush, copying any unwritten data that is borrowed from `input`.
    pub fn flushed(&mut self, slot: u32, input: &[u8], now_ns: u64) {
        if let Some(conn) = self.conns.get_mut(slot) {
            conn.out.detach(input, &mut self.buffer_pool);
        }
        self.update_backlog(slot, now_ns);
    }

    /// Accounts for unwritten output, arms the write deadline and enforces the total pending limit.
    fn update_backlog(&mut self, slot: u32, now_ns: u64) {
        let Some(conn) = self.conns.get_mut(slot) else { return };
        if conn.kind.is_role_link() {
            // Role links are exempt from the write deadline and the total pending limit.
            conn.out.release_if_empty(&mut self.buffer_pool);
            conn.backlog_pending = conn.out.pending();
            return;
        }
        let pending = conn.out.pending() + conn.transport_pending;
        let recovered = conn.batch.end_flush(pending, now_ns);
        if let Some(text) = recovered.filter(|_| conn.kind != ConnKind::Link) {
            self.events.push(Event::SlowConsumer { cid: conn.admission.cid, text: text.into() });
        }
        conn.out.release_if_empty(&mut self.buffer_pool);
        if pending == 0 {
            self.clear_backlog(slot);
            return;
        }
        let held = conn.out.allocated_bytes() + conn.transport_pending;
        if let Some(due) = conn.batch.due_ns(conn.write_deadline_ns(&self.settings)) {
            self.set_timer(slot, due);
        }
        if let Some(conn) = self.conns.get_mut(slot) {
            self.totals.backlog_bytes = self.totals.backlog_bytes + held as u64 - conn.backlog_memory as u64;
            self.totals.flush_stalls += u64::from(conn.backlog_memory == 0);
            conn.backlog_memory = held;
            conn.backlog_pending = conn.out.pending();
        }
        while self.totals.backlog_bytes > self.settings.pending_total_max as u64 {
            let Some(largest) = self.largest_backlog() else { break };
            let total = self.settings.pending_total_max;
            let detail = format!("Slow Consumer Detected: MaxPending of {total} Exceeded by all connections together");
            self.abort(largest, CloseReason::SlowConsumerPendingBytes, &detail);
        }
    }

    /// Returns true, once, if a write should be attempted without a readiness event. A socket can have free space below
    /// its readiness threshold.
    pub fn take_write_retry(&mut self, slot: u32) -> bool {
        self.conns.get_mut(slot).is_some_and(|conn| std::mem::take(&mut conn.retry_write))
    }

    /// Handles a missed write deadline. Returns true if the connection stays open, which requires the retry policy and
    /// some write progress.
    pub(crate) fn retry_after_deadline(&mut self, slot: u32, now_ns: u64) -> bool {
        let Some(conn) = self.conns.get_mut(slot) else { return false };
        let (text, repeated) = (conn.missed_deadline_log_line(&self.settings), conn.batch.missed_deadline().repeated);
        if !conn.retries_writes(&self.settings) || !conn.batch.retry(conn.pending() + conn.transport_pending, now_ns) {
            return false;
        }
        conn.retry_write = true;
        mark_dirty(&mut self.dirty, conn, slot);
        record_slow_consumer(&mut self.totals, &mut self.accounts, conn, repeated);
        if conn.kind != ConnKind::Link {
            self.events.push(Event::SlowConsumer { cid: conn.admission.cid, text: text.into() });
        }
        true
    }

    /// Returns the connection to close when the total limit is exceeded. Choosing the largest backlog frees the most
    /// memory and spares clients that are nearly keeping up.
    fn largest_backlog(&self) -> Option<u32> {
        let backlogged = self.conns.iter().filter(|(_, conn)| conn.backlog_memory > 0);
        backlogged.max_by_key(|(_, conn)| conn.backlog_memory).map(|(slot, _)| slot)
    }

    pub(crate) fn clear_backlog(&mut self, slot: u32) {
        if let Some(conn) = self.conns.get_mut(slot) {
            if conn.backlog_memory > 0 {
                self.totals.backlog_bytes -= conn.backlog_memory as u64;
                conn.backlog_memory = 0;
                conn.batch = Default::default();
                conn.backlog_pending = 0;
            }
        }
    }
}

/// Counts a slow consumer; `repeated` means that it has not recovered since last time. Clients also count in their
/// account. Internal connections are ignored.
pub(crate) fn record_slow_consumer(totals: &mut Totals, accounts: &mut [Account], conn: &Conn, repeated: bool) {
    if matches!(conn.kind, ConnKind::Link | ConnKind::Internal) {
        return;
    }
    totals.slow_consumers += 1;
    if !repeated {
        totals.newly_slow.increment(conn.kind);
    }
    let account = accounts.get_mut(conn.admission.account as usize);
    if let Some(account) = account.filter(|_| conn.kind == ConnKind::Client) {
        account.slow_consumers += 1;
    }
}
