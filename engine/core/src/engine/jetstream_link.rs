//! In a router: publishes the jetstream_node's output and evaluates its interest watches.

use crate::engine::Engine;
use crate::protocol::{GatewayReply, Message};
use crate::role_link::watches::{Destination, Key, Watch};
use crate::role_link::Throttled;
use crate::subjects::reserved::may_be_stream_output;

impl Engine {
    /// Publishes a jetstream_node message as if it originated on this server. Returns the number of receivers.
    pub(super) fn publish_from_jetstream(&mut self, message: &Message<'_>, cached: Option<u32>) -> u64 {
        let message = Message { queue_filter: None, is_stream_output: may_be_stream_output(message.reply), ..*message };
        if let Some(matched) = cached {
            return self.deliver_with_imports(&message, matched);
        }
        let subject = self.gateways.resolve_own_reply(&self.conns, &self.routes, message.subject);
        let message = Message { subject, ..message };
        let mappings = self.accounts.get(message.account).and_then(|account| {
            let is_internal = account.subject_scope(message.subject).is_internal();
            account.mappings.as_ref().filter(|_| !is_internal)
        });
        if mappings.is_some_and(|mappings| mappings.matches(message.subject)) {
            let Some(subject) = self.accounts.map_subject(&mut self.rng, message.account, message.subject.to_vec())
            else {
                return 0;
            };
            let matched = self.match_subject(message.account, &subject);
            return self.deliver_with_imports(&Message { subject: &subject, ..message }, matched);
        }
        let matched = self.match_subject(message.account, message.subject);
        self.conns.cache_routed_match(&self.accounts, message.from, message.account, message.subject, matched);
        self.deliver_with_imports(&message, matched)
    }

    /// Reports interest changes for dirty watches. Runs after each frame, so that a report precedes the client's next
    /// request.
    #[inline]
    pub(super) fn check_watches(&mut self) {
        if self.jetstream.watches.has_dirty() {
            while let Some(key) = self.jetstream.watches.pop_dirty() {
                self.check_watch(&key);
            }
        }
    }

    fn check_watch(&mut self, key: &Key) {
        let Some(watch) = self.jetstream.watches.get(key).cloned() else { return };
        let destination = self.destination_of(&watch);
        let interested = destination.as_ref().is_some_and(|to| match key {
            Key::Deliver(_) => self.matcher().has_literal_interest(to, watch.queue.as_deref()),
            Key::Inbox(..) => self.has_interest(to),
        });
        self.jetstream.report_watch(&mut self.conns, key, &watch, destination, interested);
    }

    fn destination_of(&mut self, watch: &Watch) -> Option<Destination> {
        let mut account = self.accounts.id_of(&watch.account)?;
        let mapped = self.accounts.map_subject(&mut self.rng, account, watch.subject.to_vec())?;
        let mut subject = self.gateways.resolve_own_reply(&self.conns, &self.routes, &mapped);
        // Each step leads to an older request, so the chain ends.
        while self.services.responses.is_reply(account, subject) {
            let response = self.services.responses.find(account, subject)?;
            (account, subject) = (response.account, &response.reply);
        }
        let subject = GatewayReply::parse(subject).map_or(subject, |routed| routed.reply);
        Some(Destination { account, subject: subject.into() })
    }

    fn has_interest(&mut self, to: &Destination) -> bool {
        let matched = self.match_subject(to.account, &to.subject);
        let matched = self.accounts.get(to.account).and_then(|account| account.match_cache.get(matched));
        matched.is_some_and(|matched| !matched.is_empty())
    }

    /// Returns and resets the amount of input that the last `feed` sent to backlogged streams.
    pub fn take_throttled(&mut self) -> Throttled {
        self.jetstream.take_throttled()
    }

    /// Returns true, once, if throttled publishers may resume.
    pub fn take_released(&mut self) -> bool {
        self.jetstream.take_released()
    }
}
