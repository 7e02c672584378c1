//! In a router: publishes the jetstream_node's output and evaluates its interest watches.

use crate::engine::Engine;
use crate::protocol::{GatewayReply, Message};
use crate::rights::{stores_deliveries, stores_pulled};
use crate::role_link::api_interest::LOCAL_API_PREFIX;
use crate::role_link::watches::{may_be_remote_api, Destination, Key, Watch};
use crate::role_link::Throttled;
use crate::subjects::reserved::may_be_stream_output;

/// A watch for responders follows this many service imports.
const WATCHED_IMPORTS_MAX: usize = 8;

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
        let mut destination = self.destination_of(&watch);
        if matches!(key, Key::Responder(_)) {
            destination = destination.map(|to| self.follow_service_imports(to));
        }
        let interested = destination.as_ref().is_some_and(|to| match key {
            Key::Deliver(_) => {
                self.matcher().has_literal_interest(to, watch.queue.as_deref())
                    && !stores_deliveries(&self.accounts, &self.subs, to.account, &to.subject, watch.is_confined)
            }
            Key::Responder(_) => self.may_have_responder(to),
            Key::Inbox(..) => {
                self.has_interest(to)
                    && !stores_pulled(&self.accounts, &self.subs, to.account, &to.subject, watch.is_confined)
            }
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

    /// Returns the account and the subject under which a request finds its responder, or would find it.
    fn follow_service_imports(&mut self, mut to: Destination) -> Destination {
        for _ in 0..WATCHED_IMPORTS_MAX {
            match self.exporter_of(&to).filter(|_| !self.has_remote_api(&to)) {
                Some(next) => to = next,
                None => break,
            }
        }
        to
    }

    fn exporter_of(&mut self, to: &Destination) -> Option<Destination> {
        let (imported, mut first) = (self.accounts.get(to.account)?.imported.as_ref()?, None);
        imported.services.for_each_match(&to.subject, |found| first = first.or(found.first().copied()));
        let (service, mut remote) = (imported.imports.services.get(first? as usize)?, Vec::new());
        service.write_remote_subject(&to.subject, &mut remote);
        let account = service.spec.exporter;
        Some(Destination { account, subject: self.accounts.map_subject(&mut self.rng, account, remote)?.into() })
    }

    fn has_remote_api(&self, to: &Destination) -> bool {
        self.accounts.get(to.account).is_some_and(|account| {
            self.subs.any_match(account, &to.subject, |sub| may_be_remote_api(&sub.subject, sub.queue.as_deref()))
        })
    }

    /// This cluster's own API, and a gateway in optimistic mode, may answer without a subscription.
    fn may_have_responder(&self, to: &Destination) -> bool {
        let mut gateways = self.gateways.outbound().iter().filter_map(|&slot| self.conns.get(slot)?.gateway.as_ref());
        to.subject.starts_with(LOCAL_API_PREFIX)
            || self.has_remote_api(to)
            || gateways.any(|gateway| gateway.sends_optimistically(to.account, &to.subject))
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
