//! The model of one client connection.

use natsfleet_core::connections::Admission;
use natsfleet_core::monitoring::Traffic;
use natsfleet_core::protocol::ConnectOptions;

use crate::permissions::ModelPermissions;
use crate::rng::SimRng;

/// A subscription.
#[derive(Debug, Clone)]
pub struct Subscription {
    pub subject: Vec<u8>,
    pub queue: Option<Vec<u8>>,
    pub sid: Vec<u8>,
    pub delivered: u64,
    pub max: u64,
}

/// Temporary permission to publish to a reply subject.
#[derive(Debug, Clone)]
struct ReplyGrant {
    subject: Vec<u8>,
    left: Option<u64>,
    until_ns: Option<u64>,
}

/// A client's admission settings and current state.
#[derive(Debug, Clone)]
pub struct Client {
    pub cid: u64,
    pub account: u32,
    pub options: ConnectOptions,
    pub permissions: Option<ModelPermissions>,
    pub subs_max: usize,
    pub subs: Vec<Subscription>,
    replies: Vec<ReplyGrant>,
    pub traffic: Traffic,
    /// Queue group messages that cannot be attributed to a subscription.
    pub unattributed: usize,
}

impl Client {
    /// Creates a random client in one of `accounts` accounts.
    pub fn random(rng: &mut SimRng, cid: u64, accounts: u32) -> Self {
        let options = ConnectOptions {
            verbose: rng.percent(20),
            pedantic: rng.percent(20),
            echo: rng.percent(80),
            headers: rng.percent(80),
            no_responders: rng.percent(50),
        };
        Self {
            cid,
            account: rng.below(accounts as usize) as u32,
            options,
            permissions: rng.percent(30).then(|| ModelPermissions::random(rng)),
            subs_max: if rng.percent(10) { 3 } else { 1000 },
            subs: Vec::new(),
            replies: Vec::new(),
            traffic: Traffic::default(),
            unattributed: 0,
        }
    }

    /// The same connection after another CONNECT.
    pub fn readmitted(&self, rng: &mut SimRng, accounts: u32) -> Self {
        Self { traffic: self.traffic, ..Self::random(rng, self.cid, accounts) }
    }

    /// Builds the engine's admission record for this client.
    pub fn admission(&self, payload_max: usize, ping_interval_ns: u64) -> Admission {
        Admission {
            cid: self.cid,
            account: self.account,
            permissions: self.permissions.as_ref().map(ModelPermissions::compile),
            options: self.options,
            payload_max: payload_max as u64,
            subs_max: self.subs_max as u32,
            ping_interval_ns,
            ..Admission::default()
        }
    }

    pub fn sub(&mut self, sid: &[u8]) -> Option<&mut Subscription> {
        self.subs.iter_mut().find(|sub| sub.sid == sid)
    }

    pub fn can_publish(&self, subject: &[u8]) -> bool {
        self.permissions.as_ref().is_none_or(|permissions| permissions.can_publish(subject))
    }

    /// Grants response permission for the reply subject of a delivered request.
    pub fn grant_reply(&mut self, reply: &[u8], now_ns: u64) {
        let Some((msgs, ns)) = self.permissions.as_ref().and_then(|permissions| permissions.responses) else { return };
        if reply.is_empty() || self.can_publish(reply) {
            return;
        }
        let granted = if msgs == 0 { Some(1) } else { u64::try_from(msgs).ok() };
        let within_ns = if ns == 0 { Some(120_000_000_000) } else { u64::try_from(ns).ok() };
        let before = self.replies.iter().position(|grant| grant.subject == reply).map(|at| self.replies.remove(at));
        let alive = before.filter(|grant| grant.is_alive(now_ns));
        let left = match (alive.and_then(|grant| grant.left), granted) {
            (Some(left), Some(granted)) => Some(left + granted),
            (_, granted) => granted,
        };
        self.replies.push(ReplyGrant { subject: reply.to_vec(), left, until_ns: within_ns.map(|ns| now_ns + ns) });
    }

    /// Consumes one permitted response. Returns false if there is none.
    pub fn take_reply(&mut self, subject: &[u8], now_ns: u64) -> bool {
        let Some(grant) = self.replies.iter_mut().find(|grant| grant.subject == subject) else { return false };
        let alive = grant.is_alive(now_ns);
        if let (true, Some(left)) = (alive, &mut grant.left) {
            *left -= 1;
        }
        alive
    }
}

impl ReplyGrant {
    fn is_alive(&self, now_ns: u64) -> bool {
        self.left != Some(0) && self.until_ns.is_none_or(|until| now_ns < until)
    }
}
