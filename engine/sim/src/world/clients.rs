//! Simulated client actions. The engine is fed and flushed as the I/O driver would do it.

use natsfleet_core::monitoring::Event;
use natsfleet_core::protocol::errors::CloseReason;

use crate::client::Client;
use crate::operations::random_operation;
use crate::output::{payload_number, Frame};
use crate::socket::{ReadMode, SimSocket};

use super::{ensure, is_slow, CheckResult, ClosedConnection, World, ACCOUNTS, PING_INTERVAL_NS};

impl World {
    pub(super) fn open(&mut self) {
        let cid = self.next_cid;
        self.next_cid += 1;
        let client = Client::random(&mut self.rng, cid, ACCOUNTS);
        let admission = client.admission(self.workload.payload_max + 100, PING_INTERVAL_NS);
        let slot = self.engine.open(admission, self.now_ns);
        let read_mode = [ReadMode::Greedy, ReadMode::Greedy, ReadMode::Slow, ReadMode::Never][self.rng.below(4)];
        self.sockets.insert(cid, SimSocket::new(slot, read_mode));
        self.model.clients.insert(cid, client);
        self.outcome.connections += 1;
    }

    /// Has a random client send operations, and feeds part of its input to the engine.
    pub(super) fn send_operations(&mut self) -> CheckResult {
        let Some(cid) = self.random_cid(|socket| !socket.closing && !socket.paused) else { return Ok(()) };
        let Some(socket) = self.sockets.get_mut(&cid) else { return Ok(()) };
        for _ in 0..self.rng.between(1, 12) {
            let (operation, bytes) = random_operation(&mut self.rng, self.workload, &mut self.next_number);
            socket.send(operation, &bytes);
        }
        for _ in 0..self.rng.between(1, 12) {
            let single_operation = !self.workload.numbered;
            let Some(socket) =
                self.sockets.get_mut(&cid).filter(|socket| !socket.closing && !socket.paused && socket.has_unfed())
            else {
                break;
            };
            let input = socket.input(&mut self.rng, single_operation);
            self.feed(cid, &input)?;
        }
        Ok(())
    }

    pub(super) fn feed(&mut self, cid: u64, input: &[u8]) -> CheckResult {
        let mut at = 0;
        while at < input.len() {
            let Some(slot) = self.sockets.get(&cid).map(|socket| socket.slot) else { return Ok(()) };
            let fed = self.engine.feed(slot, input, at, self.now_ns);
            ensure(fed.used <= input.len() - at, || format!("{} bytes used of {}", fed.used, input.len() - at))?;
            at += fed.used;
            if let Some(socket) = self.sockets.get_mut(&cid) {
                socket.used += fed.used;
            }
            self.collect_events()?;
            self.capture(input)?;
            self.compare_operations(cid)?;
            self.flush(input)?;
            if fed.need != 0 || self.sockets.get(&cid).is_none_or(|socket| socket.paused || socket.closing) {
                break;
            }
        }
        if let Some(socket) = self.sockets.get_mut(&cid) {
            socket.set_partial(&input[at..]);
        }
        Ok(())
    }

    /// Drains the engine's events.
    pub(super) fn collect_events(&mut self) -> CheckResult {
        while let Some(event) = self.engine.events().pop() {
            match event {
                Event::ConnectReceived { cid, .. } => self.pending_connects.push(cid),
                Event::ConnectionClosed { cid, reason, stats, .. } => {
                    let closed = ClosedConnection { reason, traffic: stats.traffic, subs: stats.subscriptions };
                    ensure(self.closed.insert(cid, closed).is_none(), || format!("{cid} was closed twice"))?;
                }
                Event::Delivery { tag, subject, reply, headers, payload, .. } => {
                    let number = payload_number(&payload);
                    let bytes = [&subject[..], b" ", &reply, b" ", &headers, &payload].concat();
                    self.internal_frames.push(Frame { bytes, message: Some((tag.to_string().into_bytes(), number)) });
                }
                Event::PermissionViolation { unreported: 1.., .. } => {}
                Event::PermissionViolation { kind, subject, queue, .. } => {
                    self.violations.push((kind, subject.into(), queue.into()));
                }
                Event::ClientInfoReceived { .. } => {}
                other => return Err(format!("unexpected {other:?}")),
            }
        }
        Ok(())
    }

    pub(super) fn capture(&mut self, input: &[u8]) -> CheckResult {
        for (cid, socket) in &mut self.sockets {
            let slow = self.closed.get(cid).is_some_and(|closed| is_slow(closed.reason));
            if slow {
                socket.discard_output();
            } else {
                socket.capture(&self.engine, input).map_err(|text| format!("{cid}: {text}"))?;
            }
        }
        Ok(())
    }

    /// Flushes the connections with new output, as the I/O driver would.
    pub(super) fn flush(&mut self, input: &[u8]) -> CheckResult {
        let mut dirty = Vec::new();
        while self.engine.has_dirty() {
            self.engine.take_dirty(&mut dirty);
            for &slot in &dirty {
                self.flush_slot(slot, input)?;
            }
        }
        let left: Vec<String> = self
            .sockets
            .values()
            .filter(|socket| self.engine.conn(socket.slot).is_some_and(|conn| conn.out().has_borrowed()))
            .map(|socket| socket.slot.to_string())
            .collect();
        ensure(left.is_empty(), || format!("slots {left:?} still borrow from the input"))?;
        let (held, max) = (self.engine.totals().backlog_bytes, self.settings.pending_total_max as u64);
        ensure(held <= max, || format!("slow sockets hold {held} bytes, limit {max}"))
    }

    fn flush_slot(&mut self, slot: u32, input: &[u8]) -> CheckResult {
        let Some((&cid, socket)) = self.sockets.iter_mut().find(|(_, socket)| socket.slot == slot) else {
            return Ok(());
        };
        socket.flush(&mut self.engine, input, self.now_ns, &mut self.rng);
        self.collect_events()?;
        let slow: Vec<u64> =
            self.closed.iter().filter(|(_, closed)| is_slow(closed.reason)).map(|(&cid, _)| cid).collect();
        for cid in slow {
            if let Some(socket) = self.sockets.get_mut(&cid) {
                socket.discard_output();
            }
        }
        self.check_closed()?;
        self.reap(cid);
        Ok(())
    }

    /// Removes a closing connection once it is drained, if it was a slow consumer, or at random.
    fn reap(&mut self, cid: u64) {
        let Some(socket) = self.sockets.get(&cid).filter(|socket| socket.closing) else { return };
        let slow = self.closed.get(&cid).is_some_and(|closed| is_slow(closed.reason));
        if slow || socket.pending() == 0 || self.rng.percent(10) {
            self.outcome.slow_consumers += u64::from(slow);
            let slot = socket.slot;
            self.remove_socket(cid, slot);
        }
    }

    /// Returns any offloaded output, then frees the connection's slot.
    fn remove_socket(&mut self, cid: u64, slot: u32) {
        if let Some(mut socket) = self.sockets.remove(&cid) {
            socket.return_output(&mut self.engine, &[], self.now_ns);
        }
        self.engine.remove_conn(slot);
        self.closed.remove(&cid);
    }

    /// Has a random client read from its socket.
    pub(super) fn read(&mut self) -> CheckResult {
        let Some(cid) = self.random_cid(|socket| socket.pending() > 0) else { return Ok(()) };
        let Some(socket) = self.sockets.get_mut(&cid) else { return Ok(()) };
        socket.read(&mut self.rng);
        let slot = socket.slot;
        self.flush_slot(slot, &[])?;
        self.flush(&[])
    }

    /// Advances the clock and checks pings and write deadlines.
    pub(super) fn advance_time(&mut self) -> CheckResult {
        self.now_ns += self.rng.below(2_000_000_000) as u64;
        self.engine.tick(self.now_ns);
        self.collect_events()?;
        self.capture(&[])?;
        let deadline = self.settings.write_deadline_ns;
        for (cid, socket) in &mut self.sockets {
            let reason = self.closed.get(cid).map(|closed| closed.reason);
            let late = socket.stuck_since_ns.is_some_and(|since| self.now_ns - since >= deadline) && !socket.closing;
            let timed_out = reason == Some(CloseReason::SlowConsumerWriteDeadline);
            ensure(late == timed_out, || {
                format!("{cid}: write deadline exceeded: {late}, closed for it: {timed_out}")
            })?;
            while let Some(frame) = socket.frames.pop_front() {
                match frame.bytes.as_slice() {
                    b"PING\r\n" => socket.pings_out += 1,
                    b"-ERR 'Stale Connection'\r\n" => {
                        let stale = socket.pings_out >= self.settings.ping_max;
                        ensure(stale && reason == Some(CloseReason::StaleConnection), || {
                            format!("{cid} was closed as stale with {} pings out", socket.pings_out)
                        })?;
                    }
                    _ => return Err(format!("{cid} got unexpected {frame} on a timer")),
                }
            }
            let (max, out) = (self.settings.ping_max, socket.pings_out);
            ensure(out <= max, || format!("{cid} has {out} pings out"))?;
        }
        self.check_closed()?;
        self.expect_no_output()?;
        self.flush(&[])
    }

    pub(super) fn disconnect_random(&mut self) -> CheckResult {
        let Some(cid) = self.random_cid(|socket| !socket.closing) else { return Ok(()) };
        self.disconnect(cid)
    }

    pub(super) fn disconnect(&mut self, cid: u64) -> CheckResult {
        let Some(socket) = self.sockets.get_mut(&cid) else { return Ok(()) };
        let slot = socket.slot;
        self.engine.connection_lost(slot, CloseReason::ClientClosed, "");
        self.collect_events()?;
        self.check_closed()?;
        self.remove_socket(cid, slot);
        self.flush(&[])
    }
}
