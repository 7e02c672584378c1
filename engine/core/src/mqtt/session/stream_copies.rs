//! The copies of a client's message for the user's own streams, which answer before the client gets its acknowledgement.

use crate::mqtt::session::host::{Branch, Destination, Sent};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// No stream has been found at the destination.
    Unsent,
    Awaited,
    /// The hub has got the copy, and found no stream for it.
    Absent,
    Done,
}

#[derive(Debug)]
struct StreamCopy {
    destination: Destination,
    state: State,
    /// The streams that have answered, if a hub has passed the copy on to several.
    answered: Vec<Branch>,
}

/// One copy for each destination of a message.
#[derive(Debug, Default)]
pub(crate) struct StreamCopies(Vec<StreamCopy>);

impl StreamCopies {
    /// Adds the destinations in the accounts that have none yet. A mapping may choose another subject each time.
    pub fn add(&mut self, mut destinations: Vec<Destination>) {
        let is_known = |new: &Destination| {
            let mut known = self.0.iter().map(|copy| &copy.destination);
            known.any(|known| known.account == new.account && known.is_at_hub == new.is_at_hub)
        };
        destinations.retain(|destination| !is_known(destination));
        self.0.reserve_exact(destinations.len());
        for destination in destinations {
            self.0.push(StreamCopy { destination, state: State::Unsent, answered: Vec::new() });
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a stream may still have to get the message.
    pub fn is_open(&self) -> bool {
        self.0.iter().any(|copy| copy.state != State::Done)
    }

    /// A mapping at the hub may choose at random, so a copy that has found no stream there counts too.
    pub fn has_reached_hub(&self) -> bool {
        self.0.iter().any(|copy| copy.destination.is_at_hub && copy.state != State::Unsent)
    }

    /// Returns the index and the destination of each copy that needs no further answer.
    pub fn list_answered(&self) -> impl Iterator<Item = (u16, &Destination)> {
        let answered = (0..).zip(&self.0).filter(|(_, copy)| copy.state == State::Done);
        answered.map(|(index, copy)| (index, &copy.destination))
    }

    /// Sends no copy to the destinations that have the message already.
    pub fn skip(&mut self, has_message: impl Fn(&Destination) -> bool) {
        for copy in &mut self.0 {
            if has_message(&copy.destination) {
                copy.state = State::Done;
            }
        }
    }

    pub fn is_awaited(&self) -> bool {
        self.0.iter().any(|copy| copy.state == State::Awaited)
    }

    /// Calls `send` with the index of each unanswered copy. Returns whether one of them had a receiver.
    pub fn send<H>(
        &mut self,
        host: &mut H,
        needs_answer: bool,
        mut send: impl FnMut(&mut H, u16, &Destination) -> Sent,
    ) -> bool {
        let mut has_receiver = false;
        for (copy, index) in self.0.iter_mut().zip(0..) {
            if copy.state == State::Done {
                continue;
            }
            let sent = send(host, index, &copy.destination);
            has_receiver |= sent == Sent::Yes;
            copy.state = match sent {
                Sent::NoStream => State::Unsent,
                Sent::Yes | Sent::NoReceiver if needs_answer => State::Awaited,
                Sent::Yes => State::Done,
                Sent::NoReceiver => State::Unsent,
            };
        }
        has_receiver
    }

    fn find_awaited(&mut self, index: u16) -> Option<&mut StreamCopy> {
        self.0.get_mut(usize::from(index)).filter(|copy| copy.state == State::Awaited)
    }

    /// Notes that the hub has found no stream for a copy.
    pub fn on_absent(&mut self, index: u16) {
        if let Some(copy) = self.find_awaited(index).filter(|copy| copy.destination.is_at_hub) {
            copy.state = State::Absent;
        }
    }

    /// Notes a stream's answer. Returns false if none was awaited.
    pub fn on_answer(&mut self, index: u16, branch: Branch) -> bool {
        let Some(copy) = self.find_awaited(index).filter(|copy| !copy.answered.contains(&branch)) else { return false };
        // The hub may find another number of streams for a repeated copy.
        copy.answered.retain(|earlier| earlier.count == branch.count);
        if copy.answered.len() + 1 == branch.count {
            copy.state = State::Done;
        } else {
            copy.answered.push(branch);
        }
        true
    }
}
