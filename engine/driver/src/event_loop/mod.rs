//! The forwarding thread's event loop: read, feed the core, flush.
//!
//! Two choices rest on measurements. One read of up to a block, followed by one vectored write per receiver, lets
//! output keep pace with input. A short busy poll after work can save a sleep and a wake-up per request.

mod accept;
mod backpressure;
mod client_counts;
mod close;
mod flush;
mod memory;
mod rate_limits;
mod read_ahead;
pub(crate) mod shared;
mod sharing;
mod spin;
mod stream_exchange;
mod throttle;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::time::Instant;

use natsfleet_core::connections::Admission;
use natsfleet_core::engine::Engine;
use natsfleet_core::protocol::errors::CloseReason;
use natsfleet_core::role_link::Throttled;
use natsfleet_core::transport::outbuf::BORROW_MIN;
use natsfleet_core::transport::s2::CompressionMode;

use self::accept::LISTENER_TOKEN_BASE;
use self::backpressure::{stall_ns, Backpressure};
use self::flush::Offload;
use self::shared::Shared;
pub(crate) use self::sharing::StandbyTurns;
pub use self::sharing::{SharedLoop, Watch};
use self::spin::SpinPolicy;
pub use self::stream_exchange::StreamExchange;
use crate::net::fairness::{ReadScheduler, SLICE_NS};
use crate::net::input_blocks::{BlockPool, CompletedRead, Input, BLOCK_BYTES};
use crate::net::io_pool::IoPool;
use crate::net::listener::Listener;
use crate::net::socket::{Phase, Socket};
use crate::steps::Activity;
use crate::sys::{has_spare_cpu, receive, receive_appending, set_no_delay, IoVecs, Poll, Readiness};
use crate::transport::layers::{CodecScratch, Layers};
use crate::{allocator, host};

/// Maximum number of readiness events per iteration.
const BATCH: usize = 256;
/// A partial frame of at least this size is accumulated in the connection's own buffer.
const LARGE_FRAME_BYTES: usize = 64 << 10;
/// How long non-urgent events, such as disconnects, are batched before the control plane is woken.
const REPORT_WITHIN_NS: u64 = 5_000_000;
/// Freed buffers kept for reuse, mostly those of large frames.
const CACHED_BYTES_MAX: usize = 16 << 20;
/// The epoll token of the waker.
const WAKE_TOKEN: u64 = u64::MAX;

/// The state of a forwarding thread. Control plane commands access it between batches.
pub struct EventLoop {
    engine: Engine,
    shared: Arc<Shared>,
    poll: Poll,
    /// The result of the last poll.
    ready: Vec<Readiness>,
    sockets: Vec<Option<Socket>>,
    listeners: Vec<Listener>,
    accept_paused_until: Option<u64>,
    /// Set in a node with several routers.
    client_counts: Option<client_counts::ClientCounts>,
    report_due: Option<u64>,
    memory: memory::MemoryReturn,
    blocks: BlockPool,
    /// Read buffer for input that is not borrowed after processing.
    scratch: Vec<u8>,
    decoded: Vec<u8>,
    codec_scratch: CodecScratch,
    iovecs: IoVecs,
    touched: Vec<u32>,
    offload: Offload,
    scheduler: ReadScheduler,
    backpressure: Backpressure,
    /// Throttled publishers by slot, with the end of their pause.
    throttled: BTreeMap<u32, u64>,
    /// The time, slot and client ID of the next read-ahead of each connection that a rate limit delays.
    delayed: std::collections::VecDeque<(u64, u32, u64)>,
    /// Busy connections waiting for a time slice.
    busy: Vec<u64>,
    timers: BinaryHeap<Reverse<(u64, u32, u64)>>,
    /// Queues to and from the stream worker, if this process has one.
    streams: Option<Arc<dyn StreamExchange>>,
    /// Set by `share`, until the forwarding thread has moved the loop there.
    sharing: Option<Arc<SharedLoop>>,
    /// The messages that all connections have sent.
    received_messages: u64,
    start: Instant,
    now_ns: u64,
}

impl EventLoop {
    pub(crate) fn new(engine: Engine, shared: Arc<Shared>, io_threads: usize) -> io::Result<Self> {
        let io_pool = IoPool::start(io_threads, &shared.wake_thread)?;
        let poll = Poll::new(BATCH)?;
        poll.add(shared.wake_thread.fd(), WAKE_TOKEN, true, false)?;
        Ok(Self {
            engine,
            shared,
            poll,
            ready: Vec::with_capacity(BATCH),
            sockets: Vec::new(),
            listeners: Vec::new(),
            accept_paused_until: None,
            client_counts: None,
            report_due: None,
            memory: Default::default(),
            blocks: BlockPool::default(),
            scratch: vec![0; BLOCK_BYTES],
            decoded: Vec::new(),
            codec_scratch: CodecScratch::default(),
            iovecs: IoVecs::default(),
            touched: Vec::new(),
            offload: Offload::new(io_pool),
            scheduler: ReadScheduler::default(),
            backpressure: Backpressure::default(),
            throttled: BTreeMap::new(),
            delayed: Default::default(),
            busy: Vec::new(),
            timers: BinaryHeap::new(),
            streams: None,
            sharing: None,
            received_messages: 0,
            start: host::now(),
            now_ns: 1,
        })
    }

    /// Returns the core.
    pub fn engine(&mut self) -> &mut Engine {
        &mut self.engine
    }

    /// Returns the time of the current batch, in nanoseconds since the loop was created.
    pub fn now_ns(&self) -> u64 {
        self.now_ns
    }

    fn read_clock(&mut self) {
        self.now_ns = self.elapsed_ns();
    }

    fn elapsed_ns(&self) -> u64 {
        host::since(self.start).as_nanos() as u64 + 1
    }

    /// Runs until the stop flag is set.
    pub(crate) fn run(mut self) {
        let mut spin = SpinPolicy::new(has_spare_cpu());
        allocator::enable_cache(CACHED_BYTES_MAX);
        while !self.shared.stop.load(Ordering::Acquire) {
            if let Some(shared_loop) = self.sharing.take() {
                return shared_loop.stand_by(self);
            }
            self.poll_completions();
            let from_ns = self.elapsed_ns();
            let polls = spin.should_spin(from_ns) || !self.offload.may_sleep();
            self.wait(if polls { Some(0) } else { self.sleep_ns() });
            if !self.ready.is_empty() {
                spin.on_work(self.now_ns, self.received_messages);
            } else if polls {
                if self.offload.pool.waiting() == 0 {
                    // The peer that we are waiting for may need this CPU.
                    std::thread::yield_now();
                    self.read_clock();
                }
                spin.on_empty_poll(self.now_ns - from_ns, self.now_ns);
            }
            let _step = Activity::Forward.enter();
            self.serve_ready();
            self.finish_turn();
        }
    }

    /// Lets a stream worker take turns at running this loop.
    pub(crate) fn share(&mut self) -> io::Result<Arc<SharedLoop>> {
        let shared_loop = SharedLoop::new(Arc::clone(&self.shared), self.poll.as_fd().try_clone_to_owned()?)?;
        Ok(Arc::clone(self.sharing.insert(Arc::new(shared_loop))))
    }

    /// Runs one iteration without waiting.
    fn run_ready(&mut self) {
        let _step = Activity::Forward.enter();
        self.poll_completions();
        self.wait(Some(0));
        self.serve_ready();
        self.finish_turn();
    }

    fn wait(&mut self, timeout_ns: Option<u64>) {
        if let Err(error) = self.poll.wait(timeout_ns, &mut self.ready) {
            panic!("epoll_wait: {error}");
        }
        self.read_clock();
    }

    fn serve_ready(&mut self) {
        let ready = std::mem::take(&mut self.ready);
        if ready.is_empty() {
            self.run_queued_jobs(0);
        }
        for (at, event) in ready.iter().enumerate() {
            let next = ready.get(at + 1);
            self.offload.others_ready = next.is_some();
            if let Some(next) = next {
                self.read_ahead(*next);
            }
            self.serve(*event);
        }
        self.ready = ready;
        self.offload.others_ready = false;
        self.serve_busy();
    }

    /// Does the work of an iteration that does not come from a socket.
    fn finish_turn(&mut self) {
        self.run_commands();
        self.run_timers();
        self.release_throttled();
        self.serve_streams();
        self.report_client_count();
        if self.engine.has_dirty() {
            self.flush_all(Input::NONE);
        }
        self.report_events();
    }

    /// Publishes events to the control plane. The wake-up is delayed for batching unless an event is urgent.
    pub(crate) fn report_events(&mut self) {
        if !self.engine.events().is_empty() {
            let urgent = self.engine.events().is_urgent();
            self.shared.publish_events(&mut self.engine);
            let due = if urgent { self.now_ns } else { self.now_ns + REPORT_WITHIN_NS };
            self.report_due = Some(self.report_due.map_or(due, |earlier| earlier.min(due)));
        }
        if self.report_due.is_some_and(|due| due <= self.now_ns) {
            self.report_due = None;
            self.shared.wake_control();
        }
    }

    /// Returns when the loop has work even if no socket becomes ready.
    fn due_ns(&self) -> Option<u64> {
        let own = self.timers.peek().map(|Reverse((due, _, _))| *due);
        let jobs = (!self.offload.may_sleep()).then_some(self.now_ns);
        let delayed = self.delayed.front().map(|(due, _, _)| *due);
        [own, jobs, delayed, self.engine.next_due_ns(), self.accept_paused_until, self.report_due, self.memory.due_ns]
            .into_iter()
            .flatten()
            .min()
    }

    fn sleep_ns(&self) -> Option<u64> {
        let release = allocator::release_unused().map(|delay| self.now_ns + delay.as_nanos() as u64);
        Some(self.due_ns().into_iter().chain(release).min()?.saturating_sub(self.now_ns))
    }

    fn run_commands(&mut self) {
        for command in self.shared.take_commands() {
            let _step = Activity::Command.enter();
            command(self);
        }
    }

    fn run_timers(&mut self) {
        let _step = Activity::Timers.enter();
        while let Some(&Reverse((due, slot, cid))) = self.timers.peek() {
            if due > self.now_ns {
                break;
            }
            self.timers.pop();
            let Some(io) = self.socket(slot).filter(|io| io.cid == cid) else { continue };
            match io.phase {
                Phase::Open if io.read_paused && io.paused_until_ns <= due => self.resume(slot),
                Phase::Open => {}
                Phase::Flushing => self.close_socket(slot),
                Phase::Draining => self.close_drained(slot),
                Phase::Closed => {}
            }
        }
        if self.accept_paused_until.is_some_and(|until| until <= self.now_ns) {
            self.set_accept_paused(false);
        }
        self.expire_held();
        let activity_of = |slot: u32| crate::host::link_activity(self.sockets.get(slot as usize)?.as_ref()?.raw_fd());
        self.engine.tick_with_sockets(self.now_ns, activity_of);
        for cid in self.engine.take_resumed() {
            self.resume_cid(cid);
        }
        self.serve_turns();
        if self.engine.has_interest_jobs() {
            allocator::sort_freed();
        }
        if self.memory.observe(self.engine.object_counts(), self.now_ns) {
            allocator::trim();
        }
    }

    fn set_timer(&mut self, slot: u32, after_ns: u64) {
        if let Some(cid) = self.socket(slot).map(|io| io.cid) {
            self.timers.push(Reverse((self.now_ns + after_ns, slot, cid)));
        }
    }

    fn socket(&mut self, slot: u32) -> Option<&mut Socket> {
        self.sockets.get_mut(slot as usize).and_then(Option::as_mut)
    }

    /// Takes over a connection from the control plane, along with the input already read. With `layers`, `input` is
    /// still encoded.
    pub fn adopt(
        &mut self,
        fd: OwnedFd,
        layers: Option<Box<Layers>>,
        admission: Admission,
        info: &[u8],
        mut input: Vec<u8>,
    ) {
        let cid = admission.cid;
        set_no_delay(fd.as_raw_fd());
        let slot = self.engine.open(admission, self.now_ns);
        let layered = layers.is_some();
        let unread = !input.is_empty() || layers.as_ref().is_some_and(|layers| layers.has_unread());
        let decoded = if layered { Vec::new() } else { std::mem::take(&mut input) };
        self.register_socket(slot, Socket::new(fd, cid, layers, decoded));
        if !info.is_empty() {
            self.engine.send(slot, info);
        }
        if layered && unread {
            self.process_layered(slot, &mut input);
        }
        self.process_buffered(slot);
        self.flush_all(Input::NONE);
    }

    /// Stores the socket under the core's slot number and registers it with epoll.
    fn register_socket(&mut self, slot: u32, io: Socket) {
        let raw = io.raw_fd();
        if self.sockets.len() <= slot as usize {
            self.sockets.resize_with(slot as usize + 1, || None);
        }
        if let Some(entry) = self.sockets.get_mut(slot as usize) {
            *entry = Some(io);
        }
        if let Err(error) = self.poll.add(raw, u64::from(slot), true, false) {
            self.engine.connection_lost(slot, CloseReason::ReadError, &error.to_string());
            self.close_socket(slot);
        }
    }

    /// Resumes a connection that was waiting for the control plane.
    pub fn resume_cid(&mut self, cid: u64) {
        if let Some(slot) = self.engine.slot_of(cid) {
            self.resume(slot);
        }
    }

    fn resume(&mut self, slot: u32) {
        if self.engine.conn(slot).is_some_and(|conn| conn.paused()) {
            return;
        }
        if let Some(io) = self.socket(slot) {
            io.read_paused = false;
        }
        self.update_poll_interest(slot);
        self.process_buffered(slot);
        self.process_delayed(slot);
        let Some(io) = self.socket(slot).filter(|io| !io.read_paused) else { return };
        if let Some(disconnect) = io.disconnect.take() {
            self.disconnect(slot, *disconnect);
        } else if io.layers.as_ref().is_some_and(|layers| layers.has_backlog()) {
            self.process_layered(slot, &mut []);
        }
    }

    fn process_buffered(&mut self, slot: u32) {
        let Some(io) = self.socket(slot).filter(|io| io.phase == Phase::Open && !io.partial.is_empty()) else { return };
        let input = std::mem::take(&mut io.partial);
        self.process(slot, Input::transient(&input));
        self.flush_all(Input::NONE);
    }

    fn serve(&mut self, event: Readiness) {
        if event.token == WAKE_TOKEN {
            self.shared.wake_thread.reset();
            return;
        }
        if event.token >= LISTENER_TOKEN_BASE {
            self.accept_from((event.token - LISTENER_TOKEN_BASE) as usize);
            return;
        }
        let slot = event.token as u32;
        let ahead = self.take_read_ahead(slot);
        if event.writable {
            if let Some(io) = self.socket(slot) {
                io.wants_write = false;
            }
            self.flush(slot, Input::NONE);
            self.release_held(slot);
        }
        if let Some(ahead) = ahead {
            self.process_block(ahead, self.elapsed_ns());
            return;
        }
        if !event.readable {
            return;
        }
        let time_sliced = self.scheduler.is_time_sliced(self.now_ns);
        match self.socket(slot).map(|io| (io.phase, io.read_paused)) {
            Some((Phase::Open, false)) if time_sliced && self.socket(slot).is_some_and(|io| io.budget.busy) => {
                self.busy.push(event.token);
            }
            Some((Phase::Open, false)) => self.read(slot),
            Some((Phase::Draining, _)) => self.close_drained(slot),
            Some((Phase::Open, true) | (Phase::Flushing, _)) => self.check_hangup(slot),
            Some((Phase::Closed, _)) | None => {}
        }
    }

    /// Serves busy connections for one time slice, after all others. The next poll reports any that were skipped.
    fn serve_busy(&mut self) {
        if self.busy.is_empty() {
            return;
        }
        let mut busy = std::mem::take(&mut self.busy);
        self.scheduler.order(&mut busy);
        let end_ns = self.elapsed_ns() + SLICE_NS;
        for token in busy.drain(..) {
            let slot = token as u32;
            match self.socket(slot).map(|io| (io.phase, io.read_paused)) {
                Some((Phase::Open, false)) => self.read(slot),
                _ => continue,
            }
            self.scheduler.mark_served(token);
            if self.elapsed_ns() >= end_ns {
                break;
            }
        }
        self.busy = busy;
    }

    fn read_size(&mut self, slot: u32) -> usize {
        let time_sliced = self.scheduler.is_time_sliced(self.now_ns);
        let budget = self.socket(slot).map(|io| io.budget);
        budget.map_or(BLOCK_BYTES, |budget| budget.read_size(time_sliced))
    }

    /// Updates the read budget and scheduler after a read that started at `begin_ns`.
    fn record_read(&mut self, slot: u32, count: usize, requested: usize, begin_ns: u64) {
        let duration_ns = self.elapsed_ns() - begin_ns;
        let messages = self.engine.conn(slot).map_or(0, |conn| conn.messages());
        let Some(io) = self.sockets.get_mut(slot as usize).and_then(Option::as_mut) else { return };
        self.received_messages += io.budget.record_messages(count, messages);
        io.budget.record_read(count, requested, duration_ns);
        // JetStream clients are already counted on their own connections.
        if self.engine.conn(slot).is_some_and(|conn| conn.is_jetstream_link()) {
            io.budget.widen_for_link();
        } else {
            self.scheduler.record_read(slot, count, &io.budget, self.now_ns);
        }
    }

    fn read(&mut self, slot: u32) {
        let (requested, begin_ns) = (self.read_size(slot), self.elapsed_ns());
        let Some(io) = self.sockets.get_mut(slot as usize).and_then(Option::as_mut) else { return };
        let fd = io.raw_fd();
        if io.layers.is_some() {
            self.read_layered(slot);
            return;
        }
        if io.partial.len() >= LARGE_FRAME_BYTES {
            self.read_into_partial(slot);
            return;
        }
        let carried = io.partial.len();
        let requested = requested.min(BLOCK_BYTES - carried);
        let mut block = self.blocks.take();
        let part = carried..carried + requested;
        let count = Arc::get_mut(&mut block).map_or(Ok(0), |block| {
            block[..carried].copy_from_slice(&io.partial);
            receive(fd, &mut block[part.clone()])
        });
        self.process_block(CompletedRead { slot, block, part, count }, begin_ns);
    }

    /// Processes a block that holds the earlier partial frame followed by new input.
    fn process_block(&mut self, read: CompletedRead, begin_ns: u64) {
        let CompletedRead { slot, block, part, count } = read;
        match count {
            Ok(0) => self.connection_lost(slot, CloseReason::ClientClosed, ""),
            Ok(count) => {
                if let Some(io) = self.socket(slot) {
                    io.partial = Vec::new();
                }
                self.offload.has_more_input = count == part.len();
                self.process(slot, Input { bytes: &block[..part.start + count], block: Some(&block) });
                self.offload.has_more_input = false;
                self.record_read(slot, count, part.len(), begin_ns);
            }
            Err(error) => self.read_failed(slot, &error),
        }
        self.blocks.put(block);
    }

    fn read_layered(&mut self, slot: u32) {
        let (requested, begin_ns) = (self.read_size(slot), self.elapsed_ns());
        let Some(fd) = self.socket(slot).map(|io| io.raw_fd()) else { return };
        let mut block = std::mem::take(&mut self.scratch);
        match receive(fd, &mut block[..requested]) {
            Ok(0) => self.connection_lost(slot, CloseReason::ClientClosed, ""),
            Ok(count) => {
                self.offload.has_more_input = count == requested;
                self.process_layered(slot, &mut block[..count]);
                self.offload.has_more_input = false;
                self.record_read(slot, count, requested, begin_ns);
            }
            Err(error) => self.read_failed(slot, &error),
        }
        self.scratch = block;
    }

    /// Decodes input through the layers and processes the result.
    fn process_layered(&mut self, slot: u32, received: &mut [u8]) {
        let mut received = received;
        loop {
            let Some(io) = self.sockets.get_mut(slot as usize).and_then(Option::as_mut) else { return };
            let Some(layers) = &mut io.layers else { return };
            if io.phase != Phase::Open {
                return;
            }
            let need = io.need;
            let mut decoded = std::mem::take(&mut self.decoded);
            decoded.clear();
            if io.partial.len() >= LARGE_FRAME_BYTES {
                // Large frames grow in place; the shared buffer is for the rest.
                std::mem::swap(&mut decoded, &mut io.partial);
            } else {
                decoded.append(&mut io.partial);
            }
            let outcome = layers.decode(received, &mut self.codec_scratch, &mut decoded);
            let has_replies = !layers.wire().is_empty();
            let received_bytes = received.len();
            received = &mut [];
            if decoded.len() >= need {
                self.process(slot, Input::transient(&decoded));
            } else if let Some(io) = self.socket(slot) {
                if decoded.len() >= LARGE_FRAME_BYTES {
                    std::mem::swap(&mut decoded, &mut io.partial);
                } else {
                    io.partial = decoded.clone();
                }
                self.engine.count_partial_input(slot, received_bytes, self.now_ns);
            }
            decoded.clear();
            decoded.shrink_to(BLOCK_BYTES * 4);
            self.decoded = decoded;
            match outcome {
                Ok(more) => {
                    if has_replies {
                        self.flush(slot, Input::NONE);
                    }
                    // A paused connection processes its backlog when it resumes.
                    if !more || self.socket(slot).is_none_or(|io| io.read_paused) {
                        return;
                    }
                }
                Err(disconnect) => return self.disconnect(slot, disconnect),
            }
        }
    }

    /// Accumulates a large frame in the connection's buffer and parses it once complete. Memory grows with the bytes
    /// received, not with the declared size.
    fn read_into_partial(&mut self, slot: u32) {
        let Some(io) = self.sockets.get_mut(slot as usize).and_then(Option::as_mut) else { return };
        let want = io.need.saturating_sub(io.partial.len()).clamp(LARGE_FRAME_BYTES, BLOCK_BYTES);
        match receive_appending(io.raw_fd(), &mut io.partial, want) {
            Ok(0) => self.connection_lost(slot, CloseReason::ClientClosed, ""),
            Ok(_) => {
                if io.partial.len() >= io.need {
                    let input = std::mem::take(&mut io.partial);
                    self.process(slot, Input::transient(&input));
                }
            }
            Err(error) => self.read_failed(slot, &error),
        }
    }

    fn read_failed(&mut self, slot: u32, error: &io::Error) {
        if error.kind() != io::ErrorKind::WouldBlock && error.kind() != io::ErrorKind::Interrupted {
            self.connection_lost(slot, CloseReason::ReadError, &error.to_string());
        }
    }

    fn connection_lost(&mut self, slot: u32, reason: CloseReason, detail: &str) {
        self.engine.connection_lost(slot, reason, detail);
        self.close_socket(slot);
    }

    /// Feeds input to the core and flushes the output. Unprocessed input is buffered in the connection.
    fn process(&mut self, slot: u32, source: Input<'_>) {
        let input = source.bytes;
        let mut at = 0;
        let mut need = 1;
        let mut stall = false;
        let mut throttled = Throttled::default();
        self.backpressure.begin();
        // The process may have been paused since the start of the batch, and the engine must know that this input is old.
        self.read_clock();
        // Buffered input must not be processed while a control plane decision is pending.
        while at < input.len() && !self.engine.conn(slot).is_some_and(|conn| conn.paused()) {
            let fed = self.engine.feed(slot, input, at, self.now_ns);
            at += fed.used;
            need = fed.need;
            stall |= fed.stall;
            throttled = throttled.and(self.engine.take_throttled());
            if input.len() >= BORROW_MIN || fed.need == 0 {
                self.flush_all(source);
            }
            if need != 0 || throttled.stops_input() || self.engine.conn(slot).is_none() {
                break;
            }
        }
        let (paused, awaits_turn) =
            self.engine.conn(slot).map_or((false, false), |conn| (conn.paused(), conn.awaits_turn()));
        let now_ns = self.now_ns;
        let Some(io) = self.socket(slot) else { return };
        if io.phase != Phase::Open {
            return;
        }
        if at < input.len() {
            // Growing the buffer of a large frame would copy it again.
            let rest = &input[at..];
            let more = if rest.len() >= LARGE_FRAME_BYTES { need.min(BLOCK_BYTES) } else { 0 };
            io.partial = Vec::with_capacity(rest.len() + more);
            io.partial.extend_from_slice(rest);
        }
        io.need = need;
        if paused || stall {
            io.read_paused = true;
            io.paused_until_ns = if stall { now_ns + stall_ns(input.len()) } else { 0 };
            if stall {
                self.engine.record_stall(slot);
            }
            self.update_poll_interest(slot);
            if !paused {
                self.set_timer(slot, stall_ns(input.len()));
            }
        } else if throttled != Throttled::default() {
            self.throttle(slot, throttled);
        } else if awaits_turn {
            self.await_turn(slot);
        } else {
            self.hold_publisher(slot, input.len());
        }
    }

    /// Updates the socket's epoll registration to match its state.
    fn update_poll_interest(&mut self, slot: u32) {
        let Some(io) = self.sockets.get_mut(slot as usize).and_then(Option::as_mut) else { return };
        if matches!(io.phase, Phase::Draining | Phase::Closed) {
            return;
        }
        let read = !io.read_paused && io.phase != Phase::Flushing;
        if io.deregistered
            && (read || io.wants_write)
            && self.poll.add(io.raw_fd(), u64::from(slot), read, io.wants_write).is_ok()
        {
            (io.deregistered, io.watched_read, io.watched_write) = (false, read, io.wants_write);
            return;
        }
        if read == io.watched_read && io.wants_write == io.watched_write {
            return;
        }
        io.watched_read = read;
        io.watched_write = io.wants_write;
        // Fails only for a descriptor that is not registered, and every open one is.
        let _ = self.poll.modify(io.raw_fd(), u64::from(slot), read, io.wants_write);
    }

    /// Returns a connection's compression mode, if any.
    pub fn compression(&mut self, cid: u64) -> Option<&'static str> {
        let io = self.engine().slot_of(cid).and_then(|slot| self.socket(slot));
        io.and_then(|io| io.layers.as_ref()).and_then(|layers| layers.compression())
    }

    /// Changes the mode of a compressed connection.
    pub fn set_compression(&mut self, cid: u64, mode: CompressionMode) {
        let Some(slot) = self.engine().slot_of(cid) else { return };
        let rtt_ns = self.engine().conn(slot).map_or(0, |conn| conn.rtt_ns());
        if let Some(layers) = self.socket(slot).and_then(|io| io.layers.as_mut()) {
            layers.set_compression(mode, rtt_ns);
        }
    }

    /// Returns the peer's certificate chain, leaf first. It is empty without TLS.
    pub fn peer_certificates(&mut self, cid: u64) -> Vec<Vec<u8>> {
        let io = self.engine().slot_of(cid).and_then(|slot| self.socket(slot));
        io.and_then(|io| io.layers.as_ref()).map(|layers| layers.peer_certificates()).unwrap_or_default()
    }
}
