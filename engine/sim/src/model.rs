//! The reference model: plain lists of clients and subscriptions, scanned for every message.

use std::collections::BTreeMap;

use natsfleet_core::monitoring::{Traffic, Violation};
use natsfleet_core::protocol::errors;
use natsfleet_core::subjects::subject;

use crate::client::{Client, Subscription};
use crate::operations::{Message, Operation};
use crate::plan::{Delivery, Plan};

/// The expected state of the server.
#[derive(Debug, Default)]
pub struct Model {
    pub clients: BTreeMap<u64, Client>,
    /// Subscriptions of the control plane, with their account.
    pub internal: Vec<(u32, Subscription)>,
    pub accounts: BTreeMap<u32, Traffic>,
    pub imports: Vec<StreamImport>,
}

/// A stream import: the importer receives the exporter's subjects under a prefix.
#[derive(Debug, Clone)]
pub struct StreamImport {
    pub importer: u32,
    pub exporter: u32,
    pub subject: Vec<u8>,
    pub prefix: Vec<u8>,
}

fn err(text: &str) -> Vec<u8> {
    format!("-ERR '{text}'\r\n").into_bytes()
}

fn quote(bytes: &[u8]) -> String {
    format!("\"{}\"", String::from_utf8_lossy(bytes))
}

fn has_empty_token(subject: &[u8]) -> bool {
    subject.split(|&b| b == b'.').any(<[u8]>::is_empty)
}

impl Model {
    /// Returns the expected effects of a client's operation. Effects on the client are applied now; deliveries are
    /// applied by `deliver`.
    pub fn plan(&mut self, cid: u64, operation: &Operation, now_ns: u64) -> Plan {
        let mut plan = Plan::default();
        let Some(client) = self.clients.get_mut(&cid) else { return plan };
        let verbose = client.options.verbose;
        match operation {
            Operation::Ping => plan.before.push(b"PONG\r\n".to_vec()),
            Operation::Pong | Operation::NoOp(b"+OK\r\n" | b"info {}\r\n" | b"INFO {\"a\":1}\r\n") => {}
            Operation::NoOp(_) => plan.before.extend(verbose.then(|| b"+OK\r\n".to_vec())),
            Operation::Connect => plan.needs_admission = true,
            Operation::Invalid(_, text) => {
                plan.before.extend(text.map(err));
                plan.closes = true;
            }
            Operation::Unsubscribe { sid, max } => {
                match client.sub(sid) {
                    Some(sub) if *max > sub.delivered => sub.max = *max,
                    _ => client.subs.retain(|sub| sub.sid != *sid),
                }
                plan.before.extend(verbose.then(|| b"+OK\r\n".to_vec()));
            }
            Operation::Subscribe { subject, queue, sid } => {
                subscribe(client, subject, queue.as_deref(), sid, &mut plan)
            }
            Operation::Publish(message) => self.publish(cid, message, now_ns, &mut plan),
        }
        plan
    }

    fn publish(&mut self, cid: u64, message: &Message, now_ns: u64, plan: &mut Plan) {
        let Some(client) = self.clients.get_mut(&cid) else { return };
        if message.header_bytes.is_some() && !client.options.headers {
            plan.closes = true;
            return;
        }
        let bytes = message.body.len() as u64;
        let account = client.account;
        for traffic in [&mut client.traffic, self.accounts.entry(account).or_default()] {
            traffic.in_msgs += 1;
            traffic.in_bytes += bytes;
        }
        let (subject, reply) = (&message.subject, &message.reply);
        let is_reserved = [&b"_R_."[..], b"_GR_.", b"$JS."].iter().any(|reserved| reply.starts_with(reserved));
        let may_publish_reply = client.can_publish(reply) && !reply.starts_with(b"$NRG.");
        let is_protected = reply.starts_with(b"$") && client.permissions.is_some();
        // An importer gets the reply subject too, and the client cannot publish to it there.
        let is_import = |each: &StreamImport| each.exporter == account && subject::matches(&each.subject, subject);
        let is_imported = !has_empty_token(subject) && self.imports.iter().any(is_import);
        if is_reserved || (is_protected && !may_publish_reply) || (is_imported && reply.starts_with(b"$")) {
            let text = format!("Permissions Violation for Publish with Reply of {}", quote(reply));
            plan.before.push(err(&text));
            plan.violations.push((Violation::Reply, reply.clone(), Vec::new()));
            return;
        }
        let reserved = subject.starts_with(b"_GR_.") || subject.starts_with(b"$NRG.");
        if reserved || !(client.can_publish(subject) || client.take_reply(subject, now_ns)) {
            plan.before.push(err(&format!("Permissions Violation for Publish to {}", quote(subject))));
            plan.violations.push((Violation::Publish, subject.clone(), Vec::new()));
            return;
        }
        let options = client.options;
        if options.pedantic && (!subject::is_valid(subject) || subject::has_wildcard(subject)) {
            plan.before.push(err(errors::INVALID_PUBLISH_SUBJECT));
        }
        plan.before.extend(options.verbose.then(|| b"+OK\r\n".to_vec()));
        (plan.number, plan.reply) = (message.number, reply.clone());
        if !has_empty_token(subject) {
            self.route(cid, account, message, plan);
        }
        if plan.plain.is_empty() && plan.groups.is_empty() && options.no_responders && !reply.is_empty() {
            let client = &self.clients[&cid];
            let matches_reply = |sub: &&Subscription| sub.queue.is_none() && subject::matches(&sub.subject, reply);
            plan.after = client.subs.iter().filter(matches_reply).map(|sub| no_responders(sub, message)).collect();
        }
    }

    fn route(&self, from: u64, account: u32, message: &Message, plan: &mut Plan) {
        let mut groups: BTreeMap<Vec<u8>, Vec<Delivery>> = BTreeMap::new();
        let mut add_delivery = |queue: &Option<Vec<u8>>, delivery: Delivery| match queue {
            Some(queue) => groups.entry(queue.clone()).or_default().push(delivery),
            None => plan.plain.push(delivery),
        };
        let mut targets = vec![(account, message.clone())];
        for import in &self.imports {
            if import.exporter == account && subject::matches(&import.subject, &message.subject) {
                let local = [&import.prefix[..], b".", &message.subject].concat();
                targets.push((import.importer, Message { subject: local, ..message.clone() }));
            }
        }
        for (target_account, message) in &targets {
            self.route_in_account(from, *target_account, account, message, &mut add_delivery);
        }
        plan.groups = groups.into_values().collect();
    }

    /// Plans deliveries to the subscriptions of `target_account`. The traffic counts towards the publisher's `account`.
    fn route_in_account(
        &self,
        from: u64,
        target_account: u32,
        account: u32,
        message: &Message,
        add_delivery: &mut impl FnMut(&Option<Vec<u8>>, Delivery),
    ) {
        for client in self.clients.values().filter(|client| client.account == target_account) {
            if client.cid == from && !client.options.echo {
                continue;
            }
            for sub in client.subs.iter().filter(|sub| subject::matches(&sub.subject, &message.subject)) {
                let denied = |permissions: &crate::permissions::ModelPermissions| {
                    permissions.denies(&message.subject, sub.queue.as_deref())
                };
                let filtered = subject::has_wildcard(&sub.subject) && client.permissions.as_ref().is_some_and(denied);
                if !filtered {
                    let base = delivery(client.cid, sub, message, client.options.headers);
                    add_delivery(&sub.queue, Delivery { account, ..base });
                }
            }
        }
        for (_, sub) in self.internal.iter().filter(|(number, _)| *number == target_account) {
            if subject::matches(&sub.subject, &message.subject) {
                add_delivery(&sub.queue, Delivery { account, ..delivery(0, sub, message, true) });
            }
        }
    }

    /// Returns the expected effects of a control plane publish.
    pub fn plan_internal(&self, account: u32, message: &Message) -> Plan {
        let mut plan = Plan { number: message.number, reply: message.reply.clone(), ..Plan::default() };
        let mut groups: BTreeMap<Vec<u8>, Vec<Delivery>> = BTreeMap::new();
        if has_empty_token(&message.subject) {
            return plan;
        }
        self.route(0, account, message, &mut plan);
        // The control plane does not receive its own messages.
        plan.plain.retain(|delivery| delivery.cid != 0);
        for (at, mut group) in std::mem::take(&mut plan.groups).into_iter().enumerate() {
            group.retain(|delivery| delivery.cid != 0);
            groups.insert(at.to_string().into(), group);
        }
        plan.groups = groups.into_values().filter(|group| !group.is_empty()).collect();
        plan
    }

    /// Applies a delivery to the counters, subscription limits and response permissions.
    pub fn deliver(&mut self, delivery: &Delivery, reply: &[u8], now_ns: u64) {
        if delivery.cid == 0 {
            if let Some((_, sub)) = self.internal.iter_mut().find(|(_, sub)| sub.sid == delivery.sid) {
                sub.delivered += 1;
            }
            return;
        }
        let Some(client) = self.clients.get_mut(&delivery.cid) else { return };
        let account = self.accounts.entry(delivery.account).or_default();
        for traffic in [&mut client.traffic, account] {
            traffic.out_msgs += 1;
            traffic.out_bytes += delivery.counted_bytes;
        }
        if let Some(sub) = client.sub(&delivery.sid) {
            sub.delivered += 1;
        }
        client.subs.retain(|sub| sub.max == 0 || sub.delivered < sub.max);
        client.grant_reply(reply, now_ns);
    }
}

fn subscribe(client: &mut Client, subject: &[u8], queue: Option<&[u8]>, sid: &[u8], plan: &mut Plan) {
    let permitted = client.permissions.as_ref().is_none_or(|permissions| permissions.can_subscribe(subject, queue));
    if !permitted || queue == Some(b"_sys_") {
        let using = queue.map(|queue| format!(" using queue {}", quote(queue))).unwrap_or_default();
        plan.before.push(err(&format!("Permissions Violation for Subscription to {}{using}", quote(subject))));
        plan.violations.push((Violation::Subscribe, subject.to_vec(), queue.unwrap_or_default().to_vec()));
        return;
    }
    if client.subs.len() >= client.subs_max {
        plan.before.push(err(errors::MAXIMUM_SUBSCRIPTIONS_EXCEEDED));
        return;
    }
    if client.sub(sid).is_none() {
        if !subject::is_valid(subject) {
            plan.before.push(err(errors::INVALID_SUBJECT));
            return;
        }
        let (subject, queue, sid) = (subject.to_vec(), queue.map(<[u8]>::to_vec), sid.to_vec());
        client.subs.push(Subscription { subject, queue, sid, delivered: 0, max: 0 });
    }
    plan.before.extend(client.options.verbose.then(|| b"+OK\r\n".to_vec()));
}

fn delivery(cid: u64, sub: &Subscription, message: &Message, headers: bool) -> Delivery {
    let subject = String::from_utf8_lossy(&message.subject);
    let sid = String::from_utf8_lossy(&sub.sid);
    let reply =
        if message.reply.is_empty() { String::new() } else { format!("{} ", String::from_utf8_lossy(&message.reply)) };
    let (verb, sizes, body) = match message.header_bytes {
        Some(bytes @ 1..) if headers => {
            debug_assert!(bytes > 0);
            ("HMSG", format!("{} {}", message.sizes.0, message.sizes.1), &message.body[..])
        }
        Some(bytes @ 1..) => ("MSG", (message.body.len() - bytes).to_string(), &message.body[bytes..]),
        _ => ("MSG", message.sizes.1.clone(), &message.body[..]),
    };
    let line = format!("{verb} {subject} {sid} {reply}{sizes}\r\n");
    let bytes = [line.as_bytes(), body, b"\r\n"].concat();
    Delivery { cid, sid: sub.sid.clone(), bytes, counted_bytes: body.len() as u64, account: 0 }
}

fn no_responders(sub: &Subscription, message: &Message) -> Vec<u8> {
    let header = format!("NATS/1.0 503\r\nNats-Subject: {}\r\n\r\n", String::from_utf8_lossy(&message.subject));
    let (reply, sid) = (String::from_utf8_lossy(&message.reply), String::from_utf8_lossy(&sub.sid));
    format!("HMSG {reply} {sid} {0} {0}\r\n{header}\r\n", header.len()).into_bytes()
}
