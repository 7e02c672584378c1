//! Flush bookkeeping: dirty connections, write progress and slow consumer backlogs.
//!
//! Output stays in order, whether it is in the connection's buffer or handed to a writer. Output that a socket did not
//! accept counts towards the total backlog until it is written or the connection is aborted.

use crate::accounts::Accounts;
use crate::connections::conn::Conn;
use crate::connections::{BlockedDelivery, Connections};
use crate::monitoring::{Direction, Event, EventQueue, RefusalCause, Totals};
use crate::mqtt::endpoint::Arrival;
use crate::protocol::errors::CloseReason;
use crate::protocol::line_text::push_line;
use crate::protocol::{push_tail, ConnKind, Message};
use crate::settings::Settings;
use crate::transport::buffer_pool::BufferPool;
use crate::transport::outbuf::OutBuf;

/// Limit on a receiver's new output, above which `feed` returns early so that the I/O driver can flush.
pub(crate) const YIELD_BYTES: usize = 1 << 20;
/// The highest such limit for all receivers together.
const YIELD_TOTAL_BYTES_MAX: usize = 16 << 20;
/// Pending limit for another process of this node. It is higher than the client limit, which large monitoring responses
/// would exceed.
pub(crate) const LINK_PENDING_MAX: usize = 256 << 20;
/// Minimum time between two reports of dropped frames.
const REPORT_INTERVAL_NS: u64 = 1_000_000_000;

/// Tracks queued output across connections: what to flush, when to stop reading input and which receivers to close.
#[derive(Debug, Default)]
pub(crate) struct Output {
    /// Connections to flush, each listed once.
    dirty: Vec<u32>,
    /// Connections to flush after the next `tick`, each listed once.
    postponed: Vec<u32>,
    /// Connections to close after the current message has been delivered.
    pending_closes: Vec<(u32, CloseReason)>,
    buffer_pool: BufferPool,
    /// Bytes copied to receivers since the last flush started.
    unflushed_bytes: usize,
    /// The total pending limit counts output only after a flush, so this must be a small part of that limit.
    unflushed_bytes_max: usize,
    needs_flush: bool,
    stall: bool,
    /// Messages for MQTT sessions.
    mqtt_arrivals: Vec<Arrival>,
    /// Where the current consumer delivery was queued on a blocked link.
    blocked_deliveries: Vec<BlockedDelivery>,
    /// Frames dropped on role links, and messages that an MQTT client could not send or receive.
    dropped: u64,
    next_report_ns: u64,
}

impl Output {
    pub(super) fn apply_settings(&mut self, settings: &Settings) {
        self.unflushed_bytes_max = (settings.pending_total_max / 16).clamp(YIELD_BYTES, YIELD_TOTAL_BYTES_MAX);
        self.buffer_pool.set_pending_limit(settings.pending_total_max);
    }

    #[inline]
    pub(crate) fn ensure_buffer(&mut self, out: &mut OutBuf) {
        out.ensure_buffer(&mut self.buffer_pool);
    }

    /// Schedules a connection for the next flush.
    #[inline]
    pub(crate) fn mark_dirty(&mut self, conn: &mut Conn, slot: u32) {
        if !conn.dirty && conn.kind != ConnKind::Internal {
            conn.dirty = true;
            self.dirty.push(slot);
        }
    }

    pub(super) fn is_scheduled(&self, slot: u32) -> bool {
        self.dirty.contains(&slot)
    }

    pub(crate) fn push_mqtt_arrival(&mut self, arrival: Arrival) {
        self.mqtt_arrivals.push(arrival);
    }

    #[cold]
    pub(crate) fn record_blocked_delivery(&mut self, message: &Message<'_>, link: u32) {
        self.blocked_deliveries.push(BlockedDelivery {
            account: message.account,
            subject: message.subject.into(),
            link,
        });
    }

    pub(crate) fn close_later(&mut self, slot: u32, reason: CloseReason) {
        self.pending_closes.push((slot, reason));
    }

    #[inline]
    pub(crate) fn add_unflushed(&mut self, bytes: usize) {
        self.unflushed_bytes += bytes;
    }

    /// Requests a flush before the next frame is processed.
    #[inline]
    pub(crate) fn flush_if(&mut self, condition: bool) {
        self.needs_flush |= condition;
    }

    #[inline]
    pub(crate) fn flush_if_over_budget(&mut self) {
        self.flush_if(self.unflushed_bytes > self.unflushed_bytes_max);
    }

    /// Requests a stall of the current publisher.
    #[inline]
    pub(crate) fn stall_if(&mut self, condition: bool) {
        self.stall |= condition;
    }

    /// Counts and logs a frame that was dropped on the way from or to a client ID.
    pub(crate) fn record_drop(&mut self, events: &mut EventQueue, message: &Message<'_>, cid: u64, reason: &str) {
        events.refusals.add(RefusalCause::Dropped, Some(message.account), cid, reason.as_bytes());
        self.log_drop(events, cid, reason, message.now_ns);
    }

    /// Logs a dropped frame, at most once a second.
    fn log_drop(&mut self, events: &mut EventQueue, cid: u64, reason: &str, now_ns: u64) {
        self.dropped += 1;
        if now_ns >= self.next_report_ns {
            self.next_report_ns = now_ns + REPORT_INTERVAL_NS;
            let text = format!("Dropped {reason} ({} dropped in total)", self.dropped).into();
            events.push(Event::SlowConsumer { cid, text });
        }
    }
}

impl Connections {
    /// Clears the flush and stall requests of the previous input.
    #[inline]
    pub(crate) fn begin_input(&mut self) {
        self.output.stall = false;
        self.output.needs_flush = false;
    }

    #[inline]
    pub(crate) fn needs_flush(&self) -> bool {
        self.output.needs_flush
    }

    #[inline]
    pub(crate) fn should_stall(&self) -> bool {
        self.output.stall
    }

    /// Returns the bytes that may still be copied to receivers before a flush is due.
    #[inline]
    pub(crate) fn flush_budget(&self) -> usize {
        self.output.unflushed_bytes_max.saturating_sub(self.output.unflushed_bytes)
    }

    #[inline]
    pub(crate) fn pop_pending_close(&mut self) -> Option<(u32, CloseReason)> {
        self.output.pending_closes.pop()
    }

    pub(crate) fn reset_drop_count(&mut self) {
        (self.output.dropped, self.output.next_report_ns) = (0, 0);
    }

    pub(crate) fn trim_buffer_pool(&mut self, now_ns: u64) {
        self.output.buffer_pool.tick(now_ns);
    }

    pub(crate) fn next_trim_ns(&self) -> Option<u64> {
        self.output.buffer_pool.next_due_ns()
    }

    pub(crate) fn has_mqtt_arrivals(&self) -> bool {
        !self.output.mqtt_arrivals.is_empty()
    }

    pub(crate) fn take_mqtt_arrivals(&mut self) -> Vec<Arrival> {
        std::mem::take(&mut self.output.mqtt_arrivals)
    }

    #[inline]
    pub(crate) fn has_blocked_deliveries(&self) -> bool {
        !self.output.blocked_deliveries.is_empty()
    }

    pub(crate) fn take_blocked_deliveries(&mut self) -> Vec<BlockedDelivery> {
        std::mem::take(&mut self.output.blocked_deliveries)
    }

    /// Returns true if the connection is open and has more than `bytes` pending.
    pub(crate) fn has_backlog_above(&self, slot: u32, bytes: usize) -> bool {
        self.slots.get(slot).is_some_and(|conn| conn.closing.is_none() && conn.pending() > bytes)
    }

    /// Queues bytes of the NATS protocol, which an MQTT client does not get.
    pub(crate) fn send(&mut self, slot: u32, bytes: &[u8]) {
        let Some(kind) = self.slots.get(slot).filter(|conn| conn.mqtt.is_none()).map(|conn| conn.kind) else { return };
        self.queue_output(slot, bytes);
        if self.settings.trace && !kind.is_role_link() && kind != ConnKind::Raft {
            self.trace_out(slot, bytes);
        }
    }

    /// Queues interest updates for a server or role. A line can outgrow the peer's limit through an account name, an
    /// origin cluster or an import. Such a line is dropped, because the peer would close the connection.
    pub(crate) fn send_interest(&mut self, slot: u32, lines: &[u8]) {
        let Some(conn) = self.slots.get(slot) else { return };
        let (line_max, now_ns) = (self.settings.peer_control_line_max(), conn.last_in_ns);
        let fits = |line: &[u8]| line.len().saturating_sub(b"RS+ \r\n".len()) <= line_max;
        if fits(lines) || conn.kind.is_role_link() {
            return self.send(slot, lines);
        }
        for line in lines.split_inclusive(|&byte| byte == b'\n') {
            match fits(line) {
                true => self.send(slot, line),
                false => self.report_drop(slot, "a subscription that is too long for another server", now_ns),
            }
        }
    }

    /// Like `send_interest` for one line, which is written only at the end of the event loop's iteration. The changes of many
    /// connections then share one write to each receiver.
    pub(crate) fn send_interest_soon(&mut self, slot: u32, line: &[u8]) {
        let is_plain = !self.settings.trace && line.len() <= self.settings.peer_control_line_max();
        let Some(conn) = self.slots.get_mut(slot).filter(|conn| is_plain && conn.pending() < YIELD_BYTES) else {
            return self.send_interest(slot, line);
        };
        conn.out.push(line);
        if !std::mem::replace(&mut conn.is_flush_postponed, true) {
            self.output.postponed.push(slot);
        }
    }

    pub(crate) fn has_postponed_flushes(&self) -> bool {
        !self.output.postponed.is_empty()
    }

    pub(crate) fn schedule_postponed_flushes(&mut self) {
        while let Some(slot) = self.output.postponed.pop() {
            if let Some(conn) = self.slots.get_mut(slot) {
                conn.is_flush_postponed = false;
                self.output.mark_dirty(conn, slot);
            }
        }
    }

    /// Queues an MQTT packet.
    pub(crate) fn send_packet(&mut self, slot: u32, packet: &[u8]) {
        if let Some(conn) = self.slots.get_mut(slot) {
            self.output.ensure_buffer(&mut conn.out);
        }
        self.queue_output(slot, packet);
        if self.settings.trace {
            self.trace_packet(slot, Direction::Out, packet);
        }
    }

    /// Queues bytes. They count towards the pending limit, so a peer that never reads them becomes a slow consumer.
    pub(crate) fn queue_output(&mut self, slot: u32, bytes: &[u8]) {
        if let Some(conn) = self.slots.get_mut(slot) {
            conn.out.push(bytes);
            self.output.mark_dirty(conn, slot);
            let pending_max = pending_max(conn.kind, &self.settings);
            if conn.pending() > pending_max && conn.closing.is_none() {
                self.output.close_later(slot, CloseReason::SlowConsumerPendingBytes);
            }
        }
    }

    pub(crate) fn send_err(&mut self, slot: u32, text: &[u8]) {
        let mut line = Vec::with_capacity(text.len() + 9);
        push_line(&mut line, &[b"-ERR '", text, b"'"]);
        self.send(slot, &line);
        if let Some(conn) = self.slots.get_mut(slot) {
            conn.has_new_error = true;
        }
    }

    /// Collects the connections whose output or state changed since the last call. The I/O driver flushes each once.
    pub(crate) fn take_dirty(&mut self, into: &mut Vec<u32>) {
        into.clear();
        self.output.unflushed_bytes = 0;
        std::mem::swap(into, &mut self.output.dirty);
        for &slot in into.iter() {
            if let Some(conn) = self.slots.get_mut(slot) {
                conn.dirty = false;
            }
        }
    }

    /// Returns true if any connection needs a flush.
    #[inline]
    pub(crate) fn has_dirty(&self) -> bool {
        !self.output.dirty.is_empty()
    }

    /// Records that the socket accepted `written` bytes of output.
    pub(crate) fn record_written(&mut self, slot: u32, written: usize) {
        if let Some(conn) = self.slots.get_mut(slot) {
            conn.out.consume(written, &mut self.output.buffer_pool);
            conn.batch.record_written(written);
        }
    }

    /// Records that `moved` bytes of output were passed to a transport layer (TLS, WebSocket or compression).
    pub(crate) fn record_moved_to_transport(&mut self, slot: u32, moved: usize) {
        if let Some(conn) = self.slots.get_mut(slot) {
            conn.out.consume(moved, &mut self.output.buffer_pool);
        }
    }

    /// Records that the transport layers wrote `written` bytes to the socket and still buffer `held` bytes.
    pub(crate) fn record_transport_written(&mut self, slot: u32, written: usize, held: usize) {
        if let Some(conn) = self.slots.get_mut(slot) {
            conn.batch.record_written(written);
            conn.transport_pending = held;
        }
    }

    /// Hands a connection's output to a concurrent writer. It still counts as pending and may borrow from the current
    /// input. Call `return_output` before taking more or removing the connection.
    pub(crate) fn take_output(&mut self, slot: u32) -> Option<OutBuf> {
        let conn = self.slots.get_mut(slot)?;
        debug_assert_eq!(conn.in_flight, 0, "a connection has one writer at a time");
        conn.in_flight = conn.out.pending();
        Some(std::mem::take(&mut conn.out))
    }

    /// Recycles the buffers that a writer freed and copies any data that `out` still borrows. `input` must be the
    /// buffer that was current when the output was taken.
    pub(crate) fn detach_output(&mut self, out: &mut OutBuf, freed: BufferPool, input: &[u8]) {
        self.output.buffer_pool.merge(freed);
        out.detach(input, &mut self.output.buffer_pool);
    }

    /// Accounts for unwritten output and arms the write deadline. Returns true if the connection has a backlog that
    /// counts towards the total pending limit.
    fn update_backlog(&mut self, slot: u32, now_ns: u64) -> bool {
        let Some(conn) = self.slots.get_mut(slot) else { return false };
        if conn.kind.is_role_link() {
            // Role links are exempt from the write deadline and the total pending limit.
            conn.out.release_if_empty(&mut self.output.buffer_pool);
            conn.backlog_pending = conn.out.pending();
            return false;
        }
        let pending = conn.out.pending() + conn.transport_pending;
        let recovered = conn.batch.end_flush(pending, now_ns);
        if let Some(text) = recovered.filter(|_| conn.kind != ConnKind::Link) {
            self.events.push(Event::SlowConsumer { cid: conn.admission.cid, text: text.into() });
        }
        conn.out.release_if_empty(&mut self.output.buffer_pool);
        if pending == 0 {
            self.clear_backlog(slot);
            return false;
        }
        let held = conn.out.allocated_bytes() + conn.transport_pending;
        if let Some(due) = conn.batch.due_ns(conn.write_deadline_ns(&self.settings)) {
            self.set_timer(slot, due);
        }
        if let Some(conn) = self.slots.get_mut(slot) {
            self.totals.backlog_bytes = self.totals.backlog_bytes + held as u64 - conn.backlog_memory as u64;
            self.totals.flush_stalls += u64::from(conn.backlog_memory == 0);
            conn.backlog_memory = held;
            conn.backlog_pending = conn.out.pending();
        }
        true
    }

    /// Returns true, once, if a write should be attempted without a readiness event. A socket can have free space below
    /// its readiness threshold.
    pub(crate) fn take_write_retry(&mut self, slot: u32) -> bool {
        self.slots.get_mut(slot).is_some_and(|conn| std::mem::take(&mut conn.retry_write))
    }

    /// Handles a missed write deadline. Returns true if the connection stays open, which requires the retry policy and
    /// some write progress.
    pub(super) fn retry_after_deadline(
        &mut self,
        accounts: &mut Accounts,
        slot: u32,
        is_moving: bool,
        now_ns: u64,
    ) -> bool {
        let Some(conn) = self.slots.get_mut(slot) else { return false };
        let (text, repeated) = (conn.missed_deadline_log_line(&self.settings), conn.batch.late);
        if !conn.retries_writes(&self.settings)
            || !conn.batch.retry(conn.pending() + conn.transport_pending, is_moving, now_ns)
        {
            return false;
        }
        conn.retry_write = true;
        self.output.mark_dirty(conn, slot);
        record_slow_consumer(&mut self.totals, accounts, conn, repeated);
        if conn.kind != ConnKind::Link {
            self.events.push(Event::SlowConsumer { cid: conn.admission.cid, text: text.into() });
        }
        true
    }

    /// Returns the connection to close when the total limit is exceeded. Choosing the largest backlog frees the most
    /// memory and spares clients that are nearly keeping up.
    pub(crate) fn largest_backlog(&self) -> Option<u32> {
        if self.totals.backlog_bytes <= self.settings.pending_total_max as u64 {
            return None;
        }
        let backlogged = self.slots.iter().filter(|(_, conn)| conn.backlog_memory > 0);
        backlogged.max_by_key(|(_, conn)| conn.backlog_memory).map(|(slot, _)| slot)
    }

    pub(crate) fn clear_backlog(&mut self, slot: u32) {
        if let Some(conn) = self.slots.get_mut(slot) {
            if conn.backlog_memory > 0 {
                self.totals.backlog_bytes -= conn.backlog_memory as u64;
                conn.backlog_memory = 0;
                conn.batch = Default::default();
                (conn.backlog_pending, conn.is_paced) = (0, false);
            }
        }
    }

    pub(crate) fn report_drop(&mut self, slot: u32, reason: &str, now_ns: u64) {
        self.count_refusal(slot, RefusalCause::Dropped, reason.as_bytes());
        self.log_drop(slot, reason, now_ns);
    }

    /// Like `report_drop`, for a caller that counts the drop under another cause.
    pub(crate) fn log_drop(&mut self, slot: u32, reason: &str, now_ns: u64) {
        let cid = self.slots.get(slot).map_or(0, |conn| conn.admission.cid);
        self.output.log_drop(&mut self.events, cid, reason, now_ns);
    }

    /// Counts a refusal against a connection, and against its account if it has only one.
    pub(crate) fn count_refusal(&mut self, slot: u32, cause: RefusalCause, detail: &[u8]) {
        let Some(conn) = self.slots.get(slot) else { return };
        let account = (conn.kind == ConnKind::Client || conn.kind.is_leaf()).then_some(conn.admission.account);
        self.events.refusals.add(cause, account, conn.admission.cid, detail);
    }

    /// Counts a refusal whose sender is not known.
    pub(crate) fn count_refusal_in(&mut self, account: u32, cause: RefusalCause, detail: &[u8]) {
        self.events.refusals.add(cause, Some(account), 0, detail);
    }

    /// Puts back output from `take_output`. Returns true if the total pending limit must be checked.
    pub(crate) fn restore_output(&mut self, slot: u32, out: OutBuf, written: usize, input: &[u8], now_ns: u64) -> bool {
        let Some(conn) = self.slots.get_mut(slot) else { return false };
        conn.in_flight = 0;
        conn.batch.record_written(written);
        if matches!(conn.closing, Some(CloseReason::SlowConsumerPendingBytes | CloseReason::SlowConsumerWriteDeadline))
        {
            // The connection was aborted in the meantime; discard the remaining output.
            return false;
        }
        let partial = !out.is_empty();
        conn.out.prepend(out, input, &mut self.output.buffer_pool);
        (partial || conn.out.is_empty()) && self.update_backlog(slot, now_ns)
    }

    /// Copies unwritten data out of `input`. Returns true if the total pending limit must be checked.
    pub(crate) fn end_flush(&mut self, slot: u32, input: &[u8], now_ns: u64) -> bool {
        if let Some(conn) = self.slots.get_mut(slot) {
            conn.out.detach(input, &mut self.output.buffer_pool);
        }
        self.update_backlog(slot, now_ns)
    }
}

/// Returns the pending byte limit for a kind of connection.
pub(crate) fn pending_max(kind: ConnKind, settings: &Settings) -> usize {
    match kind {
        ConnKind::Client | ConnKind::Internal => settings.pending_max,
        // A role link is never closed as a slow consumer. Its buffer is bounded by dropping messages.
        kind if kind.is_role_link() => usize::MAX,
        _ => LINK_PENDING_MAX.max(settings.pending_max),
    }
}

/// Counts a slow consumer; `repeated` means that it has not recovered since last time. Clients also count in their
/// account. Internal connections are ignored.
pub(crate) fn record_slow_consumer(totals: &mut Totals, accounts: &mut Accounts, conn: &Conn, repeated: bool) {
    if matches!(conn.kind, ConnKind::Link | ConnKind::Internal) {
        return;
    }
    // A route may miss one deadline after another while it catches up, which is one event.
    if !(repeated && conn.kind.is_route()) {
        totals.slow_consumers += 1;
    }
    if !repeated {
        totals.newly_slow.increment(conn.kind);
    }
    let account = accounts.get_mut(conn.admission.account);
    if let Some(account) = account.filter(|_| conn.kind == ConnKind::Client) {
        account.slow_consumers += 1;
    }
}

/// Queues the tail for a receiver without header support. If the header is empty, the original size string is
/// preserved.
pub(crate) fn push_without_header(conn: &mut Conn, message: &Message<'_>, reply: &[u8], header_bytes: usize) {
    let body = message.body.get(header_bytes..).unwrap_or(&[]);
    let size = if header_bytes == 0 {
        let text = message.sizes.rsplit(|&b| b == b' ' || b == b'\t').next().unwrap_or(&[]);
        text.to_vec()
    } else {
        body.len().to_string().into_bytes()
    };
    let mut tail = Vec::with_capacity(reply.len() + size.len() + body.len() + 5);
    push_tail(&mut tail, reply, &size, body);
    conn.out.push(&tail);
}
