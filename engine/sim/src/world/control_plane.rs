//! Simulated control plane actions: admission, permission changes, closes, imports, subscriptions and publishes.

use std::sync::Arc;

use natsfleet_core::imports::{Imports, StreamImportSpec};
use natsfleet_core::protocol::errors::CloseReason;
use natsfleet_core::subjects::subject;

use crate::client::Subscription;
use crate::model::StreamImport;
use crate::operations::{literal_subject, random_filter, Message};
use crate::output::payload;

use super::{ensure, is_slow, CheckResult, World, ACCOUNTS, INTERNAL, PING_INTERVAL_NS};

impl World {
    /// Readmits a client that is waiting after a CONNECT.
    pub(super) fn handle_connect(&mut self) -> CheckResult {
        let Some(cid) = self.random_cid(|socket| socket.paused && !socket.closing) else { return Ok(()) };
        let Some(client) = self.model.clients.get(&cid) else { return Ok(()) };
        let client = client.readmitted(&mut self.rng, ACCOUNTS);
        let admission = client.admission(self.workload.payload_max + 100, PING_INTERVAL_NS);
        self.engine.readmit(cid, admission, self.now_ns);
        let verbose = client.options.verbose;
        self.model.clients.insert(cid, client);
        if let Some(socket) = self.sockets.get_mut(&cid) {
            socket.paused = false;
            socket.pings_out = 0;
        }
        self.after_command(cid, if verbose { vec![b"+OK\r\n".to_vec()] } else { Vec::new() })?;
        // Process the input that arrived while the connection was paused.
        match self.sockets.get_mut(&cid).filter(|socket| !socket.closing) {
            Some(socket) => {
                let input = socket.take_partial();
                self.feed(cid, &input)
            }
            None => Ok(()),
        }
    }

    /// Checks that a command sent one connection exactly the expected frames, in any order.
    fn after_command(&mut self, cid: u64, mut expected: Vec<Vec<u8>>) -> CheckResult {
        self.collect_events()?;
        self.capture(&[])?;
        self.allow_final_overflow(cid, expected.iter().map(Vec::len).sum());
        let slow = self.closed.get(&cid).is_some_and(|end| is_slow(end.reason));
        if let Some(socket) = self.sockets.get_mut(&cid).filter(|socket| !slow && !socket.output_dropped) {
            while let Some(frame) = socket.frames.pop_front() {
                let at = expected.iter().position(|expected| *expected == frame.bytes);
                expected.remove(at.ok_or_else(|| format!("{cid} got {frame} after a command"))?);
            }
            ensure(expected.is_empty(), || {
                format!("{cid} did not receive {:?}", String::from_utf8_lossy(&expected[0]))
            })?;
        }
        self.check_closed()?;
        self.expect_no_output()?;
        self.flush(&[])
    }

    /// Changes a random client's permissions, or closes it.
    pub(super) fn command(&mut self) -> CheckResult {
        let Some(cid) = self.random_cid(|socket| !socket.closing) else { return Ok(()) };
        let Some(client) = self.model.clients.get_mut(&cid) else { return Ok(()) };
        if self.rng.percent(30) {
            self.engine.close(cid, CloseReason::Kicked, Some("bye"));
            return self.after_command(cid, vec![b"-ERR 'bye'\r\n".to_vec()]);
        }
        let permissions = self.rng.percent(80).then(|| crate::permissions::ModelPermissions::random(&mut self.rng));
        client.permissions.clone_from(&permissions);
        let mut errors = Vec::new();
        if let Some(permissions) = &permissions {
            client.subs.retain(|sub| {
                let allowed = permissions.can_subscribe(&sub.subject, sub.queue.as_deref());
                if !allowed {
                    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
                    let using = sub.queue.as_ref().map(|q| format!(" using queue \"{}\"", text(q))).unwrap_or_default();
                    let (subject, sid) = (text(&sub.subject), text(&sub.sid));
                    let operation = format!("Subscription to \"{subject}\"{using} (sid \"{sid}\")");
                    errors.push(format!("-ERR 'Permissions Violation for {operation}'\r\n").into_bytes());
                }
                allowed
            });
        }
        let removed = self.engine.set_permissions(cid, permissions.map(|permissions| permissions.compile()));
        ensure(removed.len() == errors.len(), || format!("{cid} lost {removed:?} instead of {}", errors.len()))?;
        self.after_command(cid, errors)
    }

    /// Replaces one account's stream imports with a random set.
    pub(super) fn change_imports(&mut self) {
        let importer = self.rng.below(ACCOUNTS as usize) as u32;
        let exporter = (importer + 1) % ACCOUNTS;
        let mut imports: Vec<StreamImport> = Vec::new();
        for _ in 0..self.rng.below(3) {
            let (subject, prefix) = (random_filter(&mut self.rng), [&b"a"[..], b"b.c", b"x"][self.rng.below(3)].into());
            // Avoid overlaps, so that a subscription's last message is unambiguous.
            if !imports.iter().any(|import| subject::overlap(&import.subject, &subject)) {
                imports.push(StreamImport { importer, exporter, subject, prefix });
            }
        }
        let specs = imports.iter().map(|import| StreamImportSpec {
            exporter,
            subject: import.subject.clone(),
            to: number_wildcards(&[&import.prefix[..], b".", &import.subject].concat()),
            allow_trace: false,
        });
        let compiled = Imports::compile(b"\"A\"", b"\"N\"", specs.collect(), Vec::new());
        let compiled = compiled.unwrap_or_else(|error| panic!("{imports:?}: {error}"));
        self.engine.install_imports(vec![(importer, Arc::new(compiled))]);
        self.model.imports.retain(|import| import.importer != importer);
        self.model.imports.extend(imports);
    }

    pub(super) fn subscribe_internal(&mut self) {
        if self.model.internal.len() > 5 || self.rng.percent(30) {
            if let Some((_, sub)) = self.model.internal.pop() {
                let tag = String::from_utf8_lossy(&sub.sid).parse().unwrap_or(0);
                self.engine.unsubscribe_internal(tag);
            }
            return;
        }
        let (tag, account) = (self.next_tag, self.rng.below(ACCOUNTS as usize) as u32);
        self.next_tag += 1;
        let subject = random_filter(&mut self.rng);
        let queue = self.rng.percent(30).then(|| b"q1".to_vec());
        self.engine.subscribe_internal(account, &subject, queue.as_deref(), tag);
        let sid = tag.to_string().into_bytes();
        self.model.internal.push((account, Subscription { subject, queue, sid, delivered: 0, max: 0 }));
    }

    pub(super) fn publish_internal(&mut self) -> CheckResult {
        self.next_number += 1;
        let account = self.rng.below(ACCOUNTS as usize) as u32;
        let body = payload(self.next_number, self.rng.below(2000));
        let message = Message {
            number: Some(self.next_number),
            subject: literal_subject(&mut self.rng),
            reply: if self.rng.percent(30) { b"r.1".to_vec() } else { Vec::new() },
            header_bytes: None,
            sizes: (String::new(), body.len().to_string()),
            body,
        };
        let Message { subject, reply, body, .. } = &message;
        let delivered = self.engine.publish_internal(account, subject, reply, 0, body, self.now_ns);
        let plan = self.model.plan_internal(account, &message);
        let expected = plan.plain.len() + plan.groups.len();
        ensure(delivered == expected as u64, || {
            format!("{delivered} deliveries instead of {expected} of {message:?}")
        })?;
        self.collect_events()?;
        self.capture(&[])?;
        self.compare(INTERNAL, plan)
            .map_err(|text| format!("{text}, after the control plane published {message:?}"))?;
        self.expect_no_output()?;
        self.flush(&[])
    }
}

/// Replaces each `*` token with `$1`, `$2` and so on.
fn number_wildcards(pattern: &[u8]) -> Vec<u8> {
    let mut numbers = 1..;
    let tokens = pattern.split(|&b| b == b'.').map(|token| match token {
        b"*" => format!("${}", numbers.next().unwrap_or(0)).into_bytes(),
        token => token.to_vec(),
    });
    tokens.collect::<Vec<_>>().join(&b'.')
}
