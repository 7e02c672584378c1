//! The check of what one connection may have others publish.

use super::api_demands::list_api_demands;
use super::demands::{list_header_demands, Demand};
use super::stream_subjects::{
    announces_rollups, announces_work_queue, announcing_queue, is_catch_all, may_hide_stream, queue_of,
    records_inboxes, stores_deliveries, StreamSubjects, INBOX_PREFIX, SERVICE_REPLY_PREFIX,
};
use crate::accounts::Accounts;
use crate::connections::{is_reserved, Conn, Connections, Sub, Subscriptions};
use crate::mqtt::session::Parts;
use crate::protocol::claim::{LinkedStream, NO_SUBJECTS};
use crate::protocol::{ConnKind, GatewayReply};
use crate::role_link::api_interest::LOCAL_API_PREFIX;
use crate::routing::ack_subject;
use crate::subjects::reserved::{
    api_request, is_api, is_consumer_feedback, is_delivery, is_jetstream_subscription, is_pull,
};
use crate::subjects::subject;

/// A check refuses a subject that leads through more service imports than this.
pub(super) const SERVICE_IMPORTS_MAX: u32 = 64;
const DELIVER_SETTING: &str = "the deliver subject";

/// Why a message is not published.
#[derive(Debug)]
pub(crate) enum Refusal {
    /// The sender may not have responses sent to this subject.
    Reply(Vec<u8>),
    /// A header asks a stream to write to this subject.
    Header(Vec<u8>),
    /// The `setting` of an API request needs the permission to publish to `subject`.
    Request { setting: &'static str, subject: Vec<u8> },
    /// Like `Request`, but the request may be published if it is [confined](crate::protocol::confined_header).
    Unconfined { setting: &'static str, subject: Vec<u8> },
    /// The body of an API request cannot be checked.
    InvalidJson(serde_json::Error),
}

/// A connection whose message is checked, and a read-only view of the router.
pub(crate) struct Sender<'a> {
    pub conns: &'a Connections,
    pub accounts: &'a Accounts,
    pub subs: &'a Subscriptions,
    pub streams: &'a StreamSubjects,
    pub slot: u32,
    pub conn: &'a Conn,
    /// The account in which it has published.
    pub account: u32,
}

/// The state of following one subject through mappings and imports.
#[derive(Default)]
struct Search {
    is_inbox: bool,
    /// The subject is meant to lead to the API, and to create the consumer of a mirror or source.
    asks_origin: bool,
    service_imports: u32,
}

/// Whether a stream with these announcements is known to keep the messages that a source reads.
fn keeps_messages(announcements: &[&Sub]) -> bool {
    !announcements.is_empty() && !announcements.iter().any(|sub| announces_work_queue(sub))
}

/// The checks of whole messages.
impl Sender<'_> {
    /// Checks a message as it enters the router, before mappings.
    pub(crate) fn check_message(&self, message: Parts<'_>, reply: &[u8]) -> Result<(), Refusal> {
        let demands = list_header_demands(message.headers);
        self.check_in(self.account, message, reply, &demands)
    }

    /// Checks a request as a service import takes it into `exporter`, before the mappings there.
    pub(crate) fn check_import(&self, exporter: u32, message: Parts<'_>, has_reply: bool) -> Result<(), Refusal> {
        let mut demands = list_header_demands(message.headers);
        if has_reply {
            // The import gives the request a reply subject of its own, and the response goes there.
            demands.retain(|demand| !matches!(demand, Demand::Respond(_)));
        }
        self.check_in(exporter, message, b"", &demands)
    }

    fn check_in(&self, account: u32, message: Parts<'_>, reply: &[u8], demands: &[Demand]) -> Result<(), Refusal> {
        let Some(entry) = self.accounts.get(account) else { return Ok(()) };
        let mappings = entry.mappings.as_deref().filter(|mappings| mappings.matches(message.subject));
        let Some(mappings) = mappings else {
            return self.check_mapped(account, message, message.subject, reply, demands);
        };
        let mut outcome = Ok(());
        for mapped in mappings.list_destinations(message.subject) {
            // The permissions of a client apply after the mapping, and those of a link or an importer before it.
            let is_checked_after = self.conn.is_client() && account == self.account;
            let checked = if is_checked_after { &mapped } else { message.subject };
            match self.check_mapped(account, Parts { subject: &mapped, ..message }, checked, reply, demands) {
                unconfined @ Err(Refusal::Unconfined { .. }) => outcome = unconfined,
                other => other?,
            }
        }
        outcome
    }

    /// `checked` is the form of the message's subject that permissions apply to.
    fn check_mapped(
        &self,
        account: u32,
        message: Parts<'_>,
        checked: &[u8],
        reply: &[u8],
        demands: &[Demand],
    ) -> Result<(), Refusal> {
        self.check_receivers(account, message.subject, reply, demands)?;
        if !reply.is_empty() || !demands.is_empty() {
            // A stream import keeps the reply subject and the headers, and the importer's receivers act on them.
            let mut outcome = Ok(());
            self.accounts.for_each_importer(account, message.subject, |importer, local| {
                if outcome.is_ok() {
                    outcome = self.check_receivers(importer, local, reply, demands);
                }
            });
            outcome?;
        }
        if let Some(request) = api_request(message.subject) {
            self.check_pull(message.subject, reply)?;
            self.check_api_request(account, checked, request, message)?;
        }
        self.confine_pull(message, reply)
    }

    /// A pull request can wait until a stream takes its reply subject. This must be the last check of a message, because
    /// one that is confined is published.
    pub(crate) fn confine_pull(&self, message: Parts<'_>, reply: &[u8]) -> Result<(), Refusal> {
        if reply.is_empty() || reply.starts_with(INBOX_PREFIX) || reply.starts_with(SERVICE_REPLY_PREFIX) {
            return Ok(());
        }
        let pulls = is_pull(message.subject) || (is_delivery(message.subject) && message.payload.starts_with(b"+NXT"));
        if !pulls || !self.may_gain_stream(self.account, reply) {
            return Ok(());
        }
        // A confined request does not notice a stream behind a service import.
        if self.is_imported_service(reply) {
            return Err(Refusal::Reply(reply.to_vec()));
        }
        Err(Refusal::Unconfined { setting: "this pull request", subject: reply.to_vec() })
    }

    /// A service that is sent a pulled message responds to its ack subject.
    pub(crate) fn check_pull(&self, subject: &[u8], reply: &[u8]) -> Result<(), Refusal> {
        let consumer = api_request(subject).and_then(|request| request.strip_prefix(b"CONSUMER.MSG.NEXT."));
        let Some(consumer) = consumer else { return Ok(()) };
        if reply.is_empty() || reply.starts_with(INBOX_PREFIX) || !self.conn.is_client() || !self.is_restricted() {
            return Ok(());
        }
        let Some(entry) = self.accounts.get(self.account) else { return Ok(()) };
        if !self.subs.any_match(entry, reply, |sub| sub.conn != self.slot && !is_catch_all(&sub.subject)) {
            return Ok(());
        }
        let may_ack = |start: &[u8]| self.permits(&[start, consumer, b".*.*.*.*.*"].concat());
        if may_ack(b"$JS.ACK.") || may_ack(b"$JS.ACK.*.*.") {
            return Ok(());
        }
        Err(Refusal::Reply(reply.to_vec()))
    }

    /// Checks what the receivers of `subject` in one account would do.
    fn check_receivers(&self, account: u32, subject: &[u8], reply: &[u8], demands: &[Demand]) -> Result<(), Refusal> {
        if !reply.is_empty() && !self.may_name(account, reply) {
            return Err(Refusal::Reply(reply.to_vec()));
        }
        for demand in demands {
            match demand {
                Demand::Respond(to) if !self.may_name(account, to) => return Err(Refusal::Reply(to.clone())),
                Demand::Schedule(target) => self.check_schedule(account, subject, target)?,
                Demand::RollUpAll => self.check_rollup(account, subject)?,
                _ => {}
            }
        }
        Ok(())
    }

    fn check_schedule(&self, account: u32, subject: &[u8], target: &[u8]) -> Result<(), Refusal> {
        // A link or an import also carries the deliveries of stored schedules, whose headers then ask for nothing.
        let is_direct = self.conn.is_client() && account == self.account;
        if (is_direct || self.is_stored(account, subject)) && !self.may_publish(account, target) {
            return Err(Refusal::Header(target.to_vec()));
        }
        Ok(())
    }

    /// A rollup of a whole stream changes all its subjects.
    fn check_rollup(&self, account: u32, subject: &[u8]) -> Result<(), Refusal> {
        let Some(entry) = self.accounts.get(account) else { return Ok(()) };
        let mut changed: Vec<&[u8]> = Vec::new();
        self.subs.for_each_match(entry, subject, |_, sub| {
            if let Some(queue) = announcing_queue(sub) {
                changed.extend(self.streams.list(self.subs, account, queue).into_iter().map(|each| &*each.subject));
            } else if let Some(stream) = LinkedStream::parse(sub.queue.as_deref()) {
                match stream {
                    _ if self.leads_back(sub) => {}
                    LinkedStream::Ordinary => {}
                    LinkedStream::RollsUpSubject => changed.push(&sub.subject),
                    LinkedStream::RollsUpOtherSubjects => changed.push(b">"),
                }
            } else if self.conn.is_client() && self.may_be_remote_stream(sub) {
                changed.push(&sub.subject);
            }
        });
        match changed.into_iter().find(|filter| !self.may_publish(account, filter)) {
            Some(filter) => Err(Refusal::Header(filter.to_vec())),
            None => Ok(()),
        }
    }

    fn check_api_request(
        &self,
        account: u32,
        checked: &[u8],
        request: &[u8],
        message: Parts<'_>,
    ) -> Result<(), Refusal> {
        // A request that is itself denied gets the usual error.
        if account == self.account && (!self.is_restricted() || !self.permits(checked)) {
            return Ok(());
        }
        let prefix = checked.strip_suffix(request).unwrap_or(b"$JS.API.");
        // The streams that this router knows by name say nothing about those of another domain.
        let is_local = message.subject.starts_with(LOCAL_API_PREFIX);
        let announcements_of =
            |stream: &[u8]| if is_local { self.list_announcements(account, stream) } else { Vec::new() };
        let mut outcome = Ok(());
        for demand in list_api_demands(request, message.payload).map_err(Refusal::InvalidJson)? {
            let (setting, missing) = match demand {
                Demand::Deliver(to) | Demand::DeliverToCopy(to) if !self.may_name(account, &to) => {
                    (DELIVER_SETTING, Some(to))
                }
                Demand::Deliver(to) if !request.starts_with(b"CONSUMER.") || !self.may_gain_stream(account, &to) => {
                    continue
                }
                // A confined consumer does not notice a stream behind a service import.
                Demand::Deliver(to) if account == self.account && self.is_imported_service(&to) => {
                    (DELIVER_SETTING, Some(to))
                }
                Demand::Deliver(subject) => {
                    outcome = Err(Refusal::Unconfined { setting: DELIVER_SETTING, subject });
                    continue;
                }
                // The stream creates its consumers itself, so nothing confines them.
                Demand::DeliverToCopy(to) if account == self.account && self.conn.is_client() => {
                    (DELIVER_SETTING, Some(to).filter(|to| self.may_gain_stream(account, to)))
                }
                Demand::Republish(filter) if self.republishes_to_itself(account, prefix, &filter) => continue,
                Demand::Republish(filter) => ("republish", self.find_denied_output(account, filter)),
                Demand::DeadLetters(name) => {
                    ("the dead letter stream", self.find_denied_input(account, prefix, &name, announcements_of(&name)))
                }
                Demand::AskOrigin(to) => ("the external API", Some(to).filter(|to| !self.may_ask(account, to))),
                Demand::Consume { stream, consumer: None, api: None } if keeps_messages(&announcements_of(&stream)) => {
                    continue
                }
                // An account that exports the update of all its streams has given their settings away.
                Demand::Consume { .. }
                    if account != self.account && self.find_denied_update(account, prefix, b"*").is_none() =>
                {
                    continue
                }
                Demand::Consume { stream, consumer, api } => {
                    let api_prefix = api.as_deref().unwrap_or(prefix);
                    ("the source", self.find_denied_consumer(account, api_prefix, &stream, consumer.as_deref()))
                }
                Demand::Restore => {
                    if let Some(subject) = self.find_denied_update(account, prefix, b"*") {
                        outcome = Err(Refusal::Unconfined { setting: "this restore", subject });
                    }
                    continue;
                }
                Demand::DeliverToCopy(_) | Demand::Respond(_) | Demand::Schedule(_) | Demand::RollUpAll => continue,
            };
            if let Some(subject) = missing {
                return Err(Refusal::Request { setting, subject });
            }
        }
        outcome
    }

    /// Whether a deliver subject that the sender may name now could get a stream that the sender may not write to.
    fn may_gain_stream(&self, account: u32, subject: &[u8]) -> bool {
        // Other connections carry requests that their first router has checked, or those of the server itself.
        let is_first = self.conn.is_client() || self.conn.kind.is_leaf();
        if !is_first || subject.starts_with(INBOX_PREFIX) || self.may_publish(account, subject) {
            return false;
        }
        // A stream that stores it already is one that the sender may write to, under another subject.
        let is_stored = |to: &Vec<u8>| stores_deliveries(self.accounts, self.subs, account, to, true);
        !self.list_destinations(account, subject).iter().any(is_stored)
    }

    fn is_imported_service(&self, subject: &[u8]) -> bool {
        let imported = self.accounts.get(self.account).and_then(|entry| entry.imported.as_ref());
        let Some(imported) = imported else { return false };
        let mut is_imported = false;
        for to in self.list_destinations(self.account, subject) {
            imported.services.for_each_match(&to, |found| is_imported |= !found.is_empty());
        }
        is_imported
    }

    /// Returns the subjects that mappings turn a subject into, or else that subject.
    fn list_destinations(&self, account: u32, subject: &[u8]) -> Vec<Vec<u8>> {
        let mappings = self.accounts.get(account).and_then(|entry| entry.mappings.as_deref());
        match mappings.filter(|mappings| mappings.matches(subject)) {
            Some(mappings) => mappings.list_destinations(subject),
            None => vec![subject.to_vec()],
        }
    }

    /// Whether the sender can write to all streams of another account, and imports `filter` from it as a stream.
    fn republishes_to_itself(&self, exporter: u32, api_prefix: &[u8], filter: &[u8]) -> bool {
        let imports_of = |account| Some(&self.accounts.get(account)?.imported.as_ref()?.imports);
        let Some(own) = imports_of(self.account) else { return false };
        let is_imported =
            own.streams.iter().any(|each| each.exporter == exporter && subject::covers(&each.remote, filter));
        let mut services = imports_of(exporter).into_iter().flat_map(|imports| &imports.services);
        let leads_on = services.any(|service| subject::intersection(&service.local, filter).is_some());
        is_imported && !leads_on && self.find_denied_update(exporter, api_prefix, b"*").is_none()
    }

    /// Returns a filter that the sender may not publish to, among `filter` and those that it is mapped to.
    fn find_denied_output(&self, account: u32, filter: Vec<u8>) -> Option<Vec<u8>> {
        if !self.may_publish(account, &filter) {
            return Some(filter);
        }
        if !self.conn.is_client() || account != self.account {
            return None;
        }
        let mappings = self.accounts.get(account)?.mappings.as_deref()?;
        let mapped_parts = mappings.sources().filter_map(|source| subject::intersection(source, &filter));
        let mut destinations = mapped_parts.flat_map(|part| mappings.list_destinations(&part));
        destinations.find(|destination| !self.permits(destination))
    }

    /// Returns a subject of the stream that the sender may not publish to.
    fn find_denied_input(
        &self,
        account: u32,
        api_prefix: &[u8],
        stream: &[u8],
        mut announcements: Vec<&Sub>,
    ) -> Option<Vec<u8>> {
        announcements.retain(|sub| *sub.subject != *NO_SUBJECTS);
        let denied_update = self.find_denied_update(account, api_prefix, stream);
        // An account that exports the stream's update has given the stream away.
        if announcements.is_empty() || (account != self.account && denied_update.is_none()) {
            return denied_update;
        }
        announcements.into_iter().find(|sub| !self.may_publish(account, &sub.subject)).map(|sub| sub.subject.to_vec())
    }

    /// A source takes messages from others if it reads a work queue, or through a consumer that exists. Returns the
    /// subject that its sender then lacks.
    fn find_denied_consumer(
        &self,
        account: u32,
        api_prefix: &[u8],
        stream: &[u8],
        consumer: Option<&[u8]>,
    ) -> Option<Vec<u8>> {
        self.find_denied_update(account, api_prefix, stream)?;
        let create = [api_prefix, b"CONSUMER.CREATE.", stream, b".", consumer.unwrap_or(b"*")].concat();
        if self.may_publish(account, &create) || self.serves_origin(account, &create) {
            return None;
        }
        // A prefix may name this server's own domain, and a client's permissions apply after that mapping.
        let is_allowed = |mapped: &Vec<u8>| self.conn.is_client() && self.may_publish(account, mapped);
        Some(create).filter(|create| !self.list_destinations(account, create).iter().all(is_allowed))
    }

    /// Whether the sender is a leafnode connection behind which this API request would be answered.
    fn serves_origin(&self, account: u32, request: &[u8]) -> bool {
        let Some(entry) = self.accounts.get(account).filter(|_| self.conn.kind.is_leaf()) else { return false };
        let permissions = self.conn.admission.permissions.as_deref();
        !request.starts_with(LOCAL_API_PREFIX)
            && permissions.is_none_or(|permissions| permissions.leafnode_can_receive(request))
            && self.subs.any_match(entry, request, |sub| self.leads_back(sub) && is_api(&sub.subject))
    }

    fn list_announcements(&self, account: u32, stream: &[u8]) -> Vec<&Sub> {
        let Some(entry) = self.accounts.get(account) else { return Vec::new() };
        self.streams.list(self.subs, account, &queue_of(stream, &entry.name))
    }

    /// A user who may update a stream can write to it, by giving it a subject or a source.
    fn find_denied_update(&self, account: u32, api_prefix: &[u8], stream: &[u8]) -> Option<Vec<u8>> {
        let update = [api_prefix, b"STREAM.UPDATE.", stream].concat();
        Some(update).filter(|update| !self.may_publish(account, update))
    }
}

/// Where a subject leads.
impl Sender<'_> {
    /// Whether the sender may have others publish to a subject in `account`. It may if it could publish there itself, or
    /// if the subject leads to no API, consumer or stream.
    pub(crate) fn may_name(&self, account: u32, mut subject: &[u8]) -> bool {
        while let Some(routed) = GatewayReply::parse(subject) {
            subject = routed.reply;
        }
        // The stored subject that follows the ack subject of a delivery is not part of it.
        let subject = ack_subject(subject);
        if is_api(subject) || subject.iter().copied().any(subject::is_forbidden) {
            return false;
        }
        let mut search = Search { is_inbox: subject.starts_with(INBOX_PREFIX), ..Search::default() };
        if !self.conn.is_client() {
            let is_own = account == self.account && self.may_write(account, subject, search.is_inbox);
            if is_own || subject.starts_with(SERVICE_REPLY_PREFIX) {
                return true;
            }
        }
        // The control plane's responses are not mapped, so both forms count.
        self.may_reach(account, subject, &mut search) && self.may_reach_mapped(account, subject, &mut search)
    }

    /// Like `may_name`, for the subject on which a mirror or source asks its origin for a consumer.
    fn may_ask(&self, account: u32, subject: &[u8]) -> bool {
        let mut search = Search { asks_origin: true, ..Search::default() };
        self.may_reach(account, subject, &mut search) && self.may_reach_mapped(account, subject, &mut search)
    }

    fn may_reach_mapped(&self, account: u32, subject: &[u8], search: &mut Search) -> bool {
        let mappings = self.accounts.get(account).and_then(|entry| entry.mappings.as_deref());
        let Some(mappings) = mappings.filter(|mappings| mappings.matches(subject)) else { return true };
        mappings.list_destinations(subject).iter().all(|mapped| self.may_reach(account, mapped, search))
    }

    fn may_reach(&self, account: u32, subject: &[u8], search: &mut Search) -> bool {
        if account == self.account {
            return self.may_write(account, subject, search.is_inbox) || self.is_harmless(account, subject, search);
        }
        self.is_harmless(account, subject, search) || self.may_write(account, subject, search.is_inbox)
    }

    /// Whether the sender could publish any message to `subject`. One that others send for it may carry a rollup.
    fn may_write(&self, account: u32, subject: &[u8], is_inbox: bool) -> bool {
        if !self.may_publish(account, subject) {
            return false;
        }
        if is_inbox || (account == self.account && !self.is_restricted()) {
            return true;
        }
        let Some(entry) = self.accounts.get(account) else { return true };
        let is_own_client = self.conn.is_client() && account == self.account;
        let may_roll_up = |sub: &Sub| announces_rollups(sub) || (is_own_client && self.may_be_remote_stream(sub));
        !self.subs.any_match(entry, subject, may_roll_up) || self.check_rollup(account, subject).is_ok()
    }

    /// Whether a message on `subject` changes nothing, in this account and in those that imports take it to.
    fn is_harmless(&self, account: u32, subject: &[u8], search: &mut Search) -> bool {
        if search.asks_origin && api_request(subject).is_some_and(|request| request.starts_with(b"CONSUMER.CREATE.")) {
            return true;
        }
        if self.is_protected(account, subject, search.is_inbox) {
            return false;
        }
        let mut reaches_importer = false;
        self.accounts.for_each_importer(account, subject, |importer, local| {
            reaches_importer |= self.is_protected(importer, local, search.is_inbox)
                && !self.may_write(importer, local, search.is_inbox);
        });
        if reaches_importer {
            return false;
        }
        let Some(imported) = self.accounts.get(account).and_then(|entry| entry.imported.as_ref()) else { return true };
        let mut services = Vec::new();
        imported.services.for_each_match(subject, |found| services.extend_from_slice(found));
        for service in services.into_iter().filter_map(|at| imported.imports.services.get(at as usize)) {
            search.service_imports += 1;
            let mut remote = Vec::new();
            service.write_remote_subject(subject, &mut remote);
            let is_allowed = search.service_imports <= SERVICE_IMPORTS_MAX
                && self.may_reach(service.spec.exporter, &remote, search)
                && self.may_reach_mapped(service.spec.exporter, &remote, search);
            if !is_allowed {
                return false;
            }
        }
        true
    }

    /// Whether a server, a consumer or a stream of this account acts on the messages of `subject`.
    fn is_protected(&self, account: u32, subject: &[u8], is_inbox: bool) -> bool {
        if self.is_protected_by_name(subject) || (!is_inbox && self.streams.withdrawn.matches(account, subject)) {
            return true;
        }
        let Some(entry) = self.accounts.get(account) else { return false };
        self.subs.any_match(entry, subject, |sub| {
            if sub.weight == 0 || self.leads_back(sub) {
                return false;
            }
            if is_consumer_feedback(subject) && is_jetstream_subscription(&sub.subject) {
                return true;
            }
            if is_inbox && records_inboxes(&sub.subject) {
                return false;
            }
            announcing_queue(sub).is_some() || self.may_be_remote_stream(sub)
        })
    }

    fn is_protected_by_name(&self, subject: &[u8]) -> bool {
        if self.conn.is_client() {
            // Some of these are served where this router sees no interest, such as the buckets of another domain.
            return subject.starts_with(b"$") || subject.starts_with(SERVICE_REPLY_PREFIX);
        }
        // Servers have reply and deliver subjects of their own below `$`.
        is_api(subject) || (subject.starts_with(b"$SYS.") && !subject.starts_with(b"$SYS._INBOX."))
    }

    /// Whether a stream that this router knows of stores `subject`.
    fn is_stored(&self, account: u32, subject: &[u8]) -> bool {
        let Some(entry) = self.accounts.get(account) else { return false };
        self.subs.any_match(entry, subject, |sub| announcing_queue(sub).is_some())
    }

    /// Whether this interest comes from a server that does not say which of its subscriptions are those of streams.
    fn may_be_remote_stream(&self, sub: &Sub) -> bool {
        let conn = self.conns.get(sub.conn);
        conn.is_some_and(|conn| may_hide_stream(conn, sub.origin.is_some(), &sub.subject, sub.queue.as_deref()))
    }

    /// Whether this interest comes from the sending server, or from its cluster of leafnodes. That side has checked its
    /// own streams.
    fn leads_back(&self, sub: &Sub) -> bool {
        if !self.conn.kind.is_leaf() {
            return sub.conn == self.slot && self.conn.kind != ConnKind::JetStream;
        }
        let site = self.conn.site();
        let origin = sub.origin.or_else(|| self.conns.get(sub.conn).map(Conn::site));
        sub.conn == self.slot || (site != 0 && origin == Some(site))
    }
}

/// Where the sender can publish itself.
impl Sender<'_> {
    /// Whether it can publish to all subjects of `filter` in `account`, directly or through one import.
    fn may_publish(&self, account: u32, filter: &[u8]) -> bool {
        if account == self.account {
            return self.permits(filter);
        }
        self.may_publish_through_service(account, filter) || self.may_publish_through_stream(account, filter)
    }

    fn may_publish_through_service(&self, exporter: u32, filter: &[u8]) -> bool {
        let Some(imported) = self.accounts.get(self.account).and_then(|entry| entry.imported.as_ref()) else {
            return false;
        };
        imported.imports.services.iter().any(|service| {
            let is_renamed = *service.local != *service.spec.subject;
            let local = if is_renamed { &service.local } else { filter };
            service.spec.exporter == exporter && subject::covers(&service.spec.subject, filter) && self.permits(local)
        })
    }

    fn may_publish_through_stream(&self, importer: u32, filter: &[u8]) -> bool {
        let Some(imported) = self.accounts.get(importer).and_then(|entry| entry.imported.as_ref()) else {
            return false;
        };
        imported.imports.streams.iter().any(|stream| {
            if stream.exporter != self.account || !subject::covers(&stream.local, filter) {
                return false;
            }
            let mut own = Vec::new();
            stream.to_remote.apply(filter, &mut |_| 0, &mut own);
            self.permits(&own)
        })
    }

    fn is_restricted(&self) -> bool {
        self.conn.admission.permissions.is_some()
    }

    /// Whether its permissions allow all subjects of `filter`.
    fn permits(&self, filter: &[u8]) -> bool {
        let admission = &self.conn.admission;
        let Some(permissions) = &admission.permissions else { return true };
        if is_reserved(filter, admission.system) || !subject::is_valid(filter) {
            return false;
        }
        permissions.can_publish_all(filter, self.conn.kind.is_leaf())
    }
}
