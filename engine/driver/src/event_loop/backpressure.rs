//! Briefly holds back a publisher whose latest input went only to full sockets.
//!
//! Reading more would just move bytes from kernel memory to a backlog, from which they are copied again after leaving
//! the CPU caches. Reading resumes when the receiver drains or after a short timeout, so a stuck receiver cannot block
//! the publisher.
//!
//! A publisher is held only after a large read of which no part went to a writable socket.

use crate::event_loop::EventLoop;
use crate::net::socket::Socket;

/// Maximum time that a publisher is held.
const HOLD_NS: u64 = 1_000_000;
/// Minimum read size that can trigger a hold.
const INPUT_MIN: usize = 64 << 10;
/// How long a publisher stalls when a receiver is nearly full.
const STALL_NS: u64 = 10_000_000;
/// Input size per `STALL_NS` of stall time.
const STALL_UNIT_BYTES: u64 = 64 << 10;

/// A held publisher and the receiver that it waits for.
#[derive(Debug, Clone, Copy)]
struct HeldPublisher {
    publisher: u32,
    cid: u64,
    receiver: u32,
    until_ns: u64,
}

/// Tracks held publishers and the receivers of the current input.
#[derive(Debug, Default)]
pub(super) struct Backpressure {
    held: Vec<HeldPublisher>,
    /// A receiver of the current input whose socket is full.
    full: Option<u32>,
    has_other_receivers: bool,
}

impl Backpressure {
    /// Resets the receiver state before a connection's input is processed.
    pub(super) fn begin(&mut self) {
        (self.full, self.has_other_receivers) = (None, false);
    }

    /// Records whether a flush left the receiver's socket full.
    pub(super) fn on_flushed(&mut self, slot: u32, full: bool) {
        if full {
            self.full = Some(slot);
        } else {
            self.has_other_receivers = true;
        }
    }

    /// Records an offloaded write, whose outcome is not known yet.
    pub(super) fn on_offloaded(&mut self) {
        self.has_other_receivers = true;
    }

    /// Returns the receiver that the publisher of `input` bytes should wait for, if any.
    fn blocking_receiver(&self, input: usize) -> Option<u32> {
        self.full.filter(|_| !self.has_other_receivers && input >= INPUT_MIN)
    }

    /// Removes one publisher that waits for `receiver`.
    fn pop_for(&mut self, receiver: u32) -> Option<HeldPublisher> {
        let at = self.held.iter().position(|held| held.receiver == receiver)?;
        Some(self.held.swap_remove(at))
    }
}

impl EventLoop {
    /// Holds the publisher, if necessary, after `input` bytes were processed.
    pub(super) fn hold_publisher(&mut self, slot: u32, input: usize) {
        let Some(receiver) = self.backpressure.blocking_receiver(input) else { return };
        let until_ns = self.now_ns + HOLD_NS;
        let Some(io) = self.socket(slot) else { return };
        io.read_paused = true;
        io.paused_until_ns = until_ns;
        let held = HeldPublisher { publisher: slot, cid: io.cid, receiver, until_ns };
        self.backpressure.held.push(held);
        self.update_poll_interest(slot);
        self.set_timer(slot, HOLD_NS);
    }

    /// Resumes the publishers that wait for `receiver` once its output has drained.
    pub(super) fn release_held(&mut self, receiver: u32) {
        if self.backpressure.held.is_empty() || self.socket(receiver).is_some_and(|io| io.wants_write) {
            return;
        }
        while let Some(held) = self.backpressure.pop_for(receiver) {
            let is_held = |io: &mut Socket| io.cid == held.cid && io.read_paused && io.paused_until_ns == held.until_ns;
            if self.socket(held.publisher).is_some_and(is_held) {
                self.resume(held.publisher);
            }
        }
    }

    /// Removes expired holds. Their timers resume the publishers.
    pub(super) fn expire_held(&mut self) {
        let now_ns = self.now_ns;
        if !self.backpressure.held.is_empty() {
            self.backpressure.held.retain(|held| held.until_ns > now_ns);
        }
    }
}

/// Returns the stall time for `input` bytes sent to a nearly full receiver.
pub(super) fn stall_ns(input: usize) -> u64 {
    STALL_NS * (input as u64).div_ceil(STALL_UNIT_BYTES)
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;
    use std::sync::Arc;

    use natsfleet_core::connections::Admission;
    use natsfleet_core::engine::{Engine, Settings};

    use super::*;
    use crate::event_loop::shared::Shared;

    const RECEIVER: u32 = 77;

    /// Returns an event loop with a held publisher, its slot and its peer socket.
    fn with_held_publisher() -> std::io::Result<(EventLoop, u32, UnixStream)> {
        let mut event_loop = EventLoop::new(Engine::new(Settings::default(), 1), Arc::new(Shared::new()?), 0)?;
        event_loop.engine().install_account(0, None);
        let (peer, ours) = UnixStream::pair()?;
        event_loop.adopt(ours.into(), None, Admission { cid: 7, ..Admission::default() }, b"", Vec::new());
        let slot = event_loop.engine().slot_of(7).unwrap();
        event_loop.backpressure.begin();
        event_loop.backpressure.on_flushed(RECEIVER, true);
        event_loop.hold_publisher(slot, INPUT_MIN);
        Ok((event_loop, slot, peer))
    }

    #[test]
    fn held_publisher_resumes_when_receiver_drains() {
        let (mut event_loop, slot, _peer) = with_held_publisher().unwrap();
        assert!(event_loop.socket(slot).unwrap().read_paused);
        event_loop.release_held(RECEIVER + 1);
        assert!(event_loop.socket(slot).unwrap().read_paused);
        event_loop.release_held(RECEIVER);
        assert!(!event_loop.socket(slot).unwrap().read_paused && event_loop.backpressure.held.is_empty());
    }

    #[test]
    fn held_publisher_resumes_after_timeout() {
        let (mut event_loop, slot, _peer) = with_held_publisher().unwrap();
        event_loop.run_timers();
        assert!(event_loop.socket(slot).unwrap().read_paused);
        event_loop.now_ns += HOLD_NS;
        event_loop.run_timers();
        assert!(!event_loop.socket(slot).unwrap().read_paused && event_loop.backpressure.held.is_empty());
    }

    #[test]
    fn publisher_paused_for_another_reason_stays_paused() {
        let (mut event_loop, slot, _peer) = with_held_publisher().unwrap();
        event_loop.socket(slot).unwrap().paused_until_ns += 1;
        event_loop.release_held(RECEIVER);
        event_loop.now_ns += HOLD_NS;
        event_loop.run_timers();
        assert!(event_loop.socket(slot).unwrap().read_paused);
    }

    #[test]
    fn publisher_with_writable_receiver_is_not_held() {
        let mut backpressure = Backpressure::default();
        backpressure.begin();
        assert_eq!(backpressure.blocking_receiver(INPUT_MIN), None);
        backpressure.on_flushed(3, true);
        assert_eq!(
            (backpressure.blocking_receiver(INPUT_MIN), backpressure.blocking_receiver(INPUT_MIN - 1)),
            (Some(3), None)
        );
        backpressure.on_flushed(4, false);
        assert_eq!(backpressure.blocking_receiver(INPUT_MIN), None);
        backpressure.begin();
        backpressure.on_flushed(3, true);
        backpressure.on_offloaded();
        assert_eq!(backpressure.blocking_receiver(INPUT_MIN), None);
    }
}
