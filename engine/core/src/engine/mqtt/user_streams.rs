//! Finds the streams that store a client's message, and sends each of them its copy.

use crate::engine::Engine;
use crate::imports::{PendingResponse, ResponseType};
use crate::mqtt::session::{Destination, Parts, Sent};
use crate::protocol::{ConnKind, Message};
use crate::subjects::reserved::is_api;

/// The search for a message's streams follows this many service imports.
const SERVICE_IMPORTS_MAX: usize = 1024;

impl Engine {
    /// Returns where streams store a message that the connection `slot` publishes in `account`.
    pub(super) fn list_stream_destinations(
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
        let mut imported_reply = None;
        if to.account != account && !reply.is_empty() {
            let response = PendingResponse {
                responder_account: to.account,
                account,
                reply: reply.into(),
                response_type: ResponseType::Singleton,
                threshold_ns: self.mqtt.settings.timeout_ns,
                import: None,
                sample: None,
            };
            imported_reply = Some(self.open_response(response, now_ns).1);
        }
        let reply = imported_reply.as_deref().unwrap_or(reply);
        let has_receiver =
            self.with_copy((slot, to), message, reply, now_ns, |engine, copy| engine.send_to_stream(copy, stream));
        if has_receiver {
            Sent::Yes
        } else {
            Sent::NoReceiver
        }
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
            send(engine, &copy)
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
