//! Finds the streams that store a client's message, and sends each of them its copy.

use crate::engine::Engine;
use crate::imports::{PendingResponse, ResponseType};
use crate::mqtt::session::{Destination, Parts, Sent};
use crate::protocol::{ConnKind, Message};
use crate::rights::may_hide_stream;
use crate::subjects::reserved::{is_api, MQTT_MESSAGES_PREFIX};

/// The search for a message's streams follows this many service imports.
const SERVICE_IMPORTS_MAX: usize = 1024;
/// The stream of another account has at least this long to answer. A hub without MQTT clients has no `js_api_timeout`.
pub(super) const RESPONSE_NS_MIN: u64 = 5_000_000_000;

impl Engine {
    /// Returns where streams store a message that the connection `slot` publishes in `account`.
    pub(in crate::engine) fn list_stream_destinations(
        &mut self,
        (slot, account): (u32, u32),
        message: Parts<'_>,
        has_reply: bool,
    ) -> Vec<Destination> {
        let mut found = Vec::new();
        if self.find_acking_stream(account, message.subject).is_some() {
            found.push(Destination::local(account, message.subject));
        }
        if self.find_storing_hub(account, message.subject).is_some() {
            found.push(Destination { account, subject: message.subject.into(), is_at_hub: true });
        }
        let mut imports = self.list_service_imports(account, message.subject);
        let mut at = 0;
        while let Some(Destination { account: exporter, subject, .. }) = imports.get(at).cloned() {
            at += 1;
            if at > SERVICE_IMPORTS_MAX {
                break;
            }
            // The copy for subscribers reports a refusal.
            let request = Parts { subject: &subject, ..message };
            let sender = self.sender(slot, account);
            if sender.is_some_and(|sender| sender.check_import(exporter, request, has_reply).is_err()) {
                continue;
            }
            // A mapping may choose at random, and the copy for subscribers must not get a second chance of a stream.
            let mappings = self.accounts.get(exporter).and_then(|entry| entry.mappings.as_deref());
            let is_mapped = mappings.is_some_and(|mappings| mappings.matches(&subject));
            let Some(subject) = self.accounts.map_subject(&mut self.rng, exporter, subject.into()) else { continue };
            imports.extend(self.list_service_imports(exporter, &subject));
            if is_mapped || self.find_acking_stream(exporter, &subject).is_some() {
                found.push(Destination::local(exporter, subject));
            }
        }
        found
    }

    /// Returns the exporters of a subject, each with the subject that it has there before any mapping.
    fn list_service_imports(&self, account: u32, subject: &[u8]) -> Vec<Destination> {
        let mut found = Vec::new();
        let Some(imported) = self.accounts.get(account).and_then(|entry| entry.imported.as_ref()) else { return found };
        imported.services.for_each_match(subject, |matches| {
            for service in matches.iter().filter_map(|&at| imported.imports.services.get(at as usize)) {
                let mut remote = Vec::new();
                service.write_remote_subject(subject, &mut remote);
                found.push(Destination::local(service.spec.exporter, remote));
            }
        });
        found
    }

    /// Sends a copy from the store connection `slot` of `account`, in which `reply` gets the response.
    pub(super) fn send_stream_copy(
        &mut self,
        (slot, account): (u32, u32),
        to: &Destination,
        message: Parts<'_>,
        reply: &[u8],
        now_ns: u64,
    ) -> Sent {
        if to.is_at_hub {
            let is_sent = self.with_copy((slot, to), message, reply, now_ns, Self::send_to_hub_stream);
            return if is_sent { Sent::Yes } else { Sent::NoStream };
        }
        let Some(stream) = self.find_acking_stream(to.account, &to.subject) else { return Sent::NoStream };
        let imported_reply = self.import_reply(account, to, reply, now_ns);
        let reply = imported_reply.as_deref().unwrap_or(reply);
        let has_receiver =
            self.with_copy((slot, to), message, reply, now_ns, |engine, copy| engine.send_to_stream(copy, stream));
        if has_receiver {
            Sent::Yes
        } else {
            Sent::NoReceiver
        }
    }

    /// If a destination is in another account, returns the reply subject there that leads to `reply` in `account`.
    pub(in crate::engine) fn import_reply(
        &mut self,
        account: u32,
        to: &Destination,
        reply: &[u8],
        now_ns: u64,
    ) -> Option<Box<[u8]>> {
        if to.account == account || reply.is_empty() {
            return None;
        }
        let response = PendingResponse {
            is_confined_pull: false,
            responder_account: to.account,
            account,
            reply: reply.into(),
            response_type: ResponseType::Singleton,
            threshold_ns: self.mqtt.settings.timeout_ns.max(RESPONSE_NS_MIN),
            import: None,
            sample: None,
        };
        Some(self.open_response(response, now_ns).1)
    }

    /// Whether the copy for the subscribers of `subject` may reach a stream of another account or another JetStream.
    pub(super) fn is_stored_elsewhere(&self, account_id: u32, subject: &[u8]) -> bool {
        let Some(account) = self.accounts.get(account_id) else { return true };
        let stored = [MQTT_MESSAGES_PREFIX, subject].concat();
        let mut is_imported = !self.list_service_imports(account_id, &stored).is_empty();
        self.accounts.for_each_importer(account_id, &stored, |_, _| is_imported = true);
        is_imported
            || self.subs.any_match(account, &stored, |sub| {
                let Some(conn) = self.conns.get(sub.conn) else { return false };
                let is_foreign_route = conn.kind == ConnKind::Route && !conn.admission.natsfleet;
                is_foreign_route || may_hide_stream(conn, sub.origin.is_some(), &sub.subject, sub.queue.as_deref())
            })
    }

    /// Calls `send` with the message as the store connection `slot` would publish it at a destination.
    fn with_copy(
        &mut self,
        (slot, to): (u32, &Destination),
        message: Parts<'_>,
        reply: &[u8],
        now_ns: u64,
        send: impl FnOnce(&mut Self, &Message<'_>) -> bool,
    ) -> bool {
        self.with_frame(message, reply, |engine, frame| {
            let copy = Message {
                reply,
                header_bytes: frame.header_bytes,
                sizes: frame.sizes,
                body: frame.body,
                tail: frame.tail.unwrap_or(&[]),
                now_ns,
                ..Message::empty(slot, to.account, &to.subject, ConnKind::Link)
            };
            let reply_prefix = engine.gateways.reply_prefix_for(&engine.accounts, &engine.subs, &copy).to_vec();
            send(engine, &Message { reply_prefix: &reply_prefix, ..copy })
        })
    }

    /// Publishes a stream's response to the reply subject that its message would have had.
    pub(super) fn relay_stream_response(&mut self, (slot, account): (u32, u32), response: Parts<'_>, now_ns: u64) {
        let mapped = self.accounts.map_subject(&mut self.rng, account, response.subject.to_vec());
        if let Some(subject) = mapped.filter(|subject| !is_api(subject)) {
            self.publish_parts(slot, Parts { subject: &subject, ..response }, b"", now_ns);
        }
    }
}
