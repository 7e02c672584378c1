//! Tells a client what has become of each of its requests and subscriptions, so that many callers can share a connection.
//! See `docs/design/http-api.md#outcomes`.
//!
//! `-ERR` does not say which operation it refuses, and a publisher does not learn whether a stream will answer. A client
//! that has sent [`ASK_FOR_OUTCOMES`] gets the line `OUTCOME <reply subject or sid> <word>` for every subscription, and
//! for every message with a reply subject that no response will follow.

use crate::engine::rate_limits::Verdict;
use crate::engine::Engine;
use crate::protocol::client::{Frame, Publish};
use crate::rights::Storing;

/// The argument of the `INFO` with which a client asks for outcomes. They start with its next input.
pub(super) const ASK_FOR_OUTCOMES: &[u8] = br#"{"natsfleet_outcomes":true}"#;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    /// The subscription exists, or the message has been published without its reply subject.
    Done,
    /// The preceding `-ERR` says why.
    Refused,
    /// A rate limit has dropped the message.
    Limited,
    /// The message is not published, because the router knows no stream for it.
    NoStream,
    /// The message is not published, because its stream would not acknowledge it.
    NoAck,
    /// The message is not published, because the client would not receive the ack.
    NoInbox,
}

impl Outcome {
    fn word(self) -> &'static [u8] {
        match self {
            Self::Done => b"done",
            Self::Refused => b"refused",
            Self::Limited => b"limited",
            Self::NoStream => b"no_stream",
            Self::NoAck => b"no_ack",
            Self::NoInbox => b"no_inbox",
        }
    }
}

/// What to do with a message that has a reply subject.
enum Route {
    WithReply,
    WithoutReply,
    Keep(Outcome),
}

impl Engine {
    /// Handles a frame of a client that has asked for outcomes.
    #[inline(never)]
    pub(super) fn handle_reported_frame(
        &mut self,
        slot: u32,
        frame: Frame<'_>,
        verdict: Verdict,
        buffer: &[u8],
        now_ns: u64,
    ) {
        match frame {
            Frame::Publish(p) if !p.reply.is_empty() && verdict == Verdict::Skip => {
                self.report_outcome(slot, p.reply, Outcome::Limited);
            }
            Frame::Publish(p) if !p.reply.is_empty() => self.publish_reported(slot, p, buffer, now_ns),
            Frame::Subscribe { sid, .. } => {
                let outcome = self.try_frame(slot, frame, buffer, now_ns);
                self.report_outcome(slot, sid, outcome);
            }
            _ if verdict == Verdict::Process => self.handle_client_frame(slot, frame, buffer, now_ns),
            _ => {}
        }
    }

    fn publish_reported(&mut self, slot: u32, p: Publish<'_>, buffer: &[u8], now_ns: u64) {
        let reply = p.reply;
        match self.choose_route(slot, &p) {
            Route::WithReply => {
                if self.try_frame(slot, Frame::Publish(p), buffer, now_ns) == Outcome::Refused {
                    self.report_outcome(slot, reply, Outcome::Refused);
                }
            }
            Route::WithoutReply => {
                let plain = Publish { reply: b"", tail: None, ..p };
                let outcome = self.try_frame(slot, Frame::Publish(plain), buffer, now_ns);
                self.report_outcome(slot, reply, outcome);
            }
            Route::Keep(outcome) => self.report_outcome(slot, reply, outcome),
        }
    }

    /// The end of the reply subject says whom it is for. With `$N` it is for nobody. With `$S` it is for a stream,
    /// and the message is published only if one would acknowledge it.
    fn choose_route(&self, slot: u32, p: &Publish<'_>) -> Route {
        if p.reply.ends_with(b"$N") {
            return Route::WithoutReply;
        }
        if !p.reply.ends_with(b"$S") {
            return Route::WithReply;
        }
        let Some(account_id) = self.conns.get(slot).map(|conn| conn.admission.account) else { return Route::WithReply };
        let Some(account) = self.accounts.get(account_id) else { return Route::WithReply };
        let Some(sender) = self.sender(slot, account_id) else { return Route::WithReply };
        // The permissions apply after a mapping. A client without the permission learns nothing about streams.
        let is_mapped = account.mappings.as_deref().is_some_and(|mappings| mappings.matches(p.subject));
        if !is_mapped && !self.conns.may_publish(slot, p.subject) {
            return Route::WithoutReply;
        }
        match sender.find_storing(p.subject) {
            Storing::Acked if self.subs.any_match(account, p.reply, |sub| sub.conn == slot) => Route::WithReply,
            Storing::Acked => Route::Keep(Outcome::NoInbox),
            Storing::Silent => Route::Keep(Outcome::NoAck),
            Storing::Unknown => Route::Keep(Outcome::NoStream),
        }
    }

    /// Handles a frame, and returns whether that has sent its client an error.
    fn try_frame(&mut self, slot: u32, frame: Frame<'_>, buffer: &[u8], now_ns: u64) -> Outcome {
        if let Some(conn) = self.conns.get_mut(slot) {
            conn.has_new_error = false;
        }
        self.handle_client_frame(slot, frame, buffer, now_ns);
        if self.conns.get(slot).is_some_and(|conn| !conn.has_new_error) {
            Outcome::Done
        } else {
            Outcome::Refused
        }
    }

    fn report_outcome(&mut self, slot: u32, name: &[u8], outcome: Outcome) {
        if let Some(unanswered) = self.conns.get_mut(slot).and_then(|conn| conn.unanswered.as_mut()) {
            unanswered.on_delivery(name);
        }
        self.conns.send(slot, &[b"OUTCOME ", name, b" ", outcome.word(), b"\r\n"].concat());
    }
}
