//! The copies of a client's message for the user's own streams, which answer before the client gets its acknowledgement.

use crate::mqtt::session::host::{Destination, Host, Sent};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// No stream has been found at the destination.
    Unsent,
    Awaited,
    Done,
}

/// One copy for each destination of a message.
#[derive(Debug, Default)]
pub(super) struct StreamCopies(Vec<(Destination, State)>);

impl StreamCopies {
    /// Adds the destinations in the accounts that have none yet. A mapping may choose another subject each time.
    pub fn add(&mut self, mut destinations: Vec<Destination>) {
        let is_known = |new: &Destination| {
            self.0.iter().any(|(known, _)| known.account == new.account && known.is_at_hub == new.is_at_hub)
        };
        destinations.retain(|destination| !is_known(destination));
        self.0.extend(destinations.into_iter().map(|destination| (destination, State::Unsent)));
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a stream may still have to get the message.
    pub fn is_open(&self) -> bool {
        self.0.iter().any(|(_, state)| *state != State::Done)
    }

    pub fn has_reached_hub(&self) -> bool {
        self.0.iter().any(|(destination, state)| destination.is_at_hub && *state == State::Done)
    }

    pub fn is_awaited(&self) -> bool {
        self.0.iter().any(|(_, state)| *state == State::Awaited)
    }

    /// Calls `send` with the index of each unanswered copy. Returns whether one of them had a receiver.
    pub fn send<H: Host>(
        &mut self,
        host: &mut H,
        needs_answer: bool,
        mut send: impl FnMut(&mut H, u16, &Destination) -> Sent,
    ) -> bool {
        let mut has_receiver = false;
        for ((destination, state), index) in self.0.iter_mut().zip(0..) {
            if *state == State::Done {
                continue;
            }
            let sent = send(host, index, destination);
            has_receiver |= sent == Sent::Yes;
            *state = match sent {
                Sent::NoStream => State::Unsent,
                Sent::Yes | Sent::NoReceiver if needs_answer => State::Awaited,
                Sent::Yes => State::Done,
                Sent::NoReceiver => State::Unsent,
            };
        }
        has_receiver
    }

    /// Notes that the hub has found no stream for a copy.
    pub fn on_absent(&mut self, index: u16) {
        if let Some((Destination { is_at_hub: true, .. }, state @ State::Awaited)) = self.0.get_mut(usize::from(index))
        {
            *state = State::Unsent;
        }
    }

    /// Notes a stream's answer. Returns false if none was awaited.
    pub fn on_answer(&mut self, index: u16) -> bool {
        match self.0.get_mut(usize::from(index)) {
            Some((_, state @ State::Awaited)) => {
                *state = State::Done;
                true
            }
            _ => false,
        }
    }
}
