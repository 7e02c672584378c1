//! How output leaves the engine: whom to flush, what was written, what a slow socket holds.
//!
//! Invariants: a connection's output is either here or lent, in the order in which it came about; what sockets refused is
//! counted in `stuck_bytes` until it has left or its connection is cut.

use crate::account::Account;
use crate::conn::{Conn, Kind};
use crate::engine::{touch, Engine};
use crate::errors::CloseReason;
use crate::event::Event;
use crate::outbuf::OutBuf;
use crate::spares::Spares;
use crate::totals::Totals;

impl Engine {
    /// Connections with new output or a new state since the last call. The drive flushes each once.
    pub fn take_touched(&mut self, into: &mut Vec<u32>) {
        into.clear();
        self.fresh_bytes = 0;
        std::mem::swap(into, &mut self.touched);
        for &slot in into.iter() {
            if let Some(conn) = self.conns.get_mut(slot) {
                conn.touched = false;
            }
        }
    }

    /// True when some connection has something new to be flushed.
    pub fn has_touched(&self) -> bool {
        !self.touched.is_empty()
    }

    /// The socket has taken `written` bytes of a connection's output.
    pub fn wrote(&mut self, slot: u32, written: usize) {
        if let Some(conn) = self.conns.get_mut(slot) {
            conn.out.wrote(written, &mut self.spares);
            conn.batch.take(written);
        }
    }

    /// The layers below NATS have taken `moved` bytes of a connection's output over, to write them in their own form.
    pub fn moved_below(&mut self, slot: u32, moved: usize) {
        if let Some(conn) = self.conns.get_mut(slot) {
            conn.out.wrote(moved, &mut self.spares);
        }
    }

    /// The socket has taken `written` bytes of what the layers below NATS hold; `held` bytes are left with them.
    pub fn wrote_below(&mut self, slot: u32, written: usize, held: usize) {
        if let Some(conn) = self.conns.get_mut(slot) {
            conn.batch.take(written);
            conn.below = held;
        }
    }

    /// Lends a connection's output to whoever writes it, elsewhere and meanwhile. It still counts as pending, and must come
    /// back before the next is lent or the connection is forgotten. It may borrow from the input of this cycle.
    pub fn lend(&mut self, slot: u32) -> Option<OutBuf> {
        let conn = self.conns.get_mut(slot)?;
        conn.lent = conn.out.pending();
        Some(std::mem::take(&mut conn.out))
    }

    /// Takes memory that was left over when lent output was written, and copies what that still borrows from `input`, which
    /// is the input of the cycle in which it was lent.
    pub fn detach_lent(&mut self, out: &mut OutBuf, spent: Spares, input: &[u8]) {
        self.spares.join(spent);
        out.detach(input, &mut self.spares);
    }

    /// Lent output comes back after `written` bytes of it have left; what is over has been detached. `input` is the input of
    /// this cycle.
    pub fn give_back(&mut self, slot: u32, out: OutBuf, written: usize, input: &[u8], now_ns: u64) {
        let Some(conn) = self.conns.get_mut(slot) else { return };
        conn.lent = 0;
        conn.batch.take(written);
        if matches!(conn.closing, Some(CloseReason::SlowConsumerPendingBytes | CloseReason::SlowConsumerWriteDeadline))
        {
            // It was cut meanwhile, and is told nothing more.
            return;
        }
        let refused = !out.is_empty();
        conn.out.put_before(out, input, &mut self.spares);
        if refused || conn.out.is_empty() {
            self.count_stuck(slot, now_ns);
        }
    }

    /// The drive has flushed a connection as far as its socket goes. `input` is the input of this cycle.
    pub fn flushed(&mut self, slot: u32, input: &[u8], now_ns: u64) {
        if let Some(conn) = self.conns.get_mut(slot) {
            conn.out.detach(input, &mut self.spares);
        }
        self.count_stuck(slot, now_ns);
    }

    /// What a connection could not get rid of counts among what is held for slow sockets.
    fn count_stuck(&mut self, slot: u32, now_ns: u64) {
        let Some(conn) = self.conns.get_mut(slot) else { return };
        if conn.kind.is_role_link() {
            // Neither the write deadline nor the bound for all slow consumers applies.
            conn.out.strip(&mut self.spares);
            conn.stuck_pending = conn.out.pending();
            return;
        }
        let pending = conn.out.pending() + conn.below;
        let recovered = conn.batch.pause(pending, now_ns);
        if let Some(text) = recovered.filter(|_| conn.kind != Kind::Link) {
            self.events.push(Event::Slow { cid: conn.admission.cid, text: text.into() });
        }
        conn.out.strip(&mut self.spares);
        if pending == 0 {
            self.unstick(slot);
            return;
        }
        let held = conn.out.held() + conn.below;
        if let Some(due) = conn.batch.due_ns(conn.write_deadline_ns(&self.settings)) {
            self.set_timer(slot, due);
        }
        if let Some(conn) = self.conns.get_mut(slot) {
            self.totals.stuck_bytes = self.totals.stuck_bytes + held as u64 - conn.stuck as u64;
            self.totals.flush_stalls += u64::from(conn.stuck == 0);
            conn.stuck = held;
            conn.stuck_pending = conn.out.pending();
        }
        while self.totals.stuck_bytes > self.settings.pending_total_max as u64 {
            let Some(largest) = self.largest_stuck() else { break };
            let total = self.settings.pending_total_max;
            let detail = format!("Slow Consumer Detected: MaxPending of {total} Exceeded by all connections together");
            self.cut(largest, CloseReason::SlowConsumerPendingBytes, &detail);
        }
    }

    /// Whether to write although the socket has not said that it can take something: it may take less than it says so for.
    pub fn tries_again(&mut self, slot: u32) -> bool {
        self.conns.get_mut(slot).is_some_and(|conn| std::mem::take(&mut conn.again))
    }

    /// A receiver is late with what it was to take. It may stay if it has taken anything and late ones are forgiven, as
    /// other servers always are.
    pub(crate) fn forgive_late(&mut self, slot: u32, now_ns: u64) -> bool {
        let Some(conn) = self.conns.get_mut(slot) else { return false };
        let (text, again) = (conn.late_text(&self.settings), conn.batch.late().again);
        if !conn.is_forgiven(&self.settings) || !conn.batch.forgive(conn.pending() + conn.below, now_ns) {
            return false;
        }
        conn.again = true;
        touch(&mut self.touched, conn, slot);
        count_slow(&mut self.totals, &mut self.accounts, conn, again);
        if conn.kind != Kind::Link {
            self.events.push(Event::Slow { cid: conn.admission.cid, text: text.into() });
        }
        true
    }

    /// Over the bound of all together, whoever holds most goes first: it frees most, and those who nearly keep up stay.
    fn largest_stuck(&self) -> Option<u32> {
        let stuck = self.conns.iter().filter(|(_, conn)| conn.stuck > 0);
        stuck.max_by_key(|(_, conn)| conn.stuck).map(|(slot, _)| slot)
    }

    pub(crate) fn unstick(&mut self, slot: u32) {
        if let Some(conn) = self.conns.get_mut(slot) {
            if conn.stuck > 0 {
                self.totals.stuck_bytes -= conn.stuck as u64;
                conn.stuck = 0;
                conn.batch = Default::default();
                conn.stuck_pending = 0;
            }
        }
    }
}

/// A receiver is too slow, possibly `again` without having recovered. That of a client counts in its account, too; other
/// processes of this node are not counted.
pub(crate) fn count_slow(totals: &mut Totals, accounts: &mut [Account], conn: &Conn, again: bool) {
    if matches!(conn.kind, Kind::Link | Kind::Internal) {
        return;
    }
    totals.slow_consumers += 1;
    if !again {
        totals.newly_slow.count(conn.kind);
    }
    let account = accounts.get_mut(conn.admission.account as usize);
    if let Some(account) = account.filter(|_| conn.kind == Kind::Client) {
        account.slow_consumers += 1;
    }
}
