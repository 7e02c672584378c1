//! Finds the messages of a run. Each condition here stands for a branch on the path for single messages.

use crate::accounts::Account;
use crate::connections::{is_reserved_reply, Conn};
use crate::engine::rights::{needs_rights_check, to_parts};
use crate::engine::runs::receiver::Receiver;
use crate::engine::runs::{Run, RunMessage};
use crate::engine::Engine;
use crate::mqtt::headers::requested_qos;
use crate::protocol::client::Limits;
use crate::protocol::forged_request_info::without_forged_info;
use crate::protocol::publisher_header::may_have_stamp;
use crate::protocol::run_frame::RunFrame;
use crate::protocol::scan::is_same;
use crate::protocol::trace_headers::TraceHeaders;
use crate::protocol::{ConnKind, Message};
use crate::routing::split_delivery_reply;
use crate::subjects::reserved::is_delivery;
use crate::subjects::sublist::MatchResult;

/// What is the same for all messages of a run.
struct Context<'a> {
    engine: &'a Engine,
    slot: u32,
    sender: &'a Conn,
    account_id: u32,
    account: &'a Account,
    matched: &'a MatchResult,
    receiver: Receiver,
}

/// The response to an imported request or to one from a gateway is addressed by its subject.
#[inline]
fn is_routed_reply(subject: &[u8]) -> bool {
    matches!(subject, [b'_', b'R', b'_', b'.', ..] | [b'_', b'G', b'R', b'_', b'.', ..])
}

impl Engine {
    /// Adds the messages of the run at `at` to `messages`. Returns `None` if there is none.
    pub(super) fn collect_run(
        &self,
        slot: u32,
        input: &[u8],
        at: usize,
        limits: &Limits,
        messages: &mut Vec<RunMessage>,
    ) -> Option<Run> {
        let context = self.check_run(slot)?;
        let last = &context.sender.last_match;
        let lines = self.describe_lines(context.sender)?;
        let mut run = Run {
            sender: slot,
            account: context.account_id,
            match_id: last.match_id,
            body_bytes: 0,
            last_subject: 0..0,
            end: at,
        };
        let mut checked_subject = if last.is_shared { &[] } else { last.subject() };
        let mut output_bytes = 0;
        while let Some(frame) = lines.parse(input, run.end, limits) {
            let subject = input.get(frame.subject.clone()).unwrap_or_default();
            if !is_same(subject, checked_subject) {
                // A subject that repeats is about to get a match of its own, which is cheaper still.
                let repeats = messages.is_empty() && subject == last.subject();
                if repeats || !context.admits_subject(subject) {
                    break;
                }
                checked_subject = subject;
            }
            output_bytes += context.receiver.prefix_bytes + subject.len() + frame.tail.len();
            if output_bytes > context.receiver.budget_bytes || !context.admits_message(&frame, input) {
                break;
            }
            messages.push(context.address(&frame, input));
            run.body_bytes += frame.body.len() as u64;
            run.last_subject = frame.subject;
            run.end = frame.tail.end;
        }
        (!messages.is_empty()).then_some(run)
    }

    /// Returns `None` if the connection's last match is outdated, or something must see each of its messages.
    fn check_run(&self, slot: u32) -> Option<Context<'_>> {
        let sender = self.conns.get(slot)?;
        let last = &sender.last_match;
        let account_id = if sender.is_client() { sender.admission.account } else { last.account };
        let account = self.accounts.get(account_id)?;
        if last.generation != account.match_cache.generation() || is_routed_reply(last.subject()) {
            return None;
        }
        let matched = account.match_cache.get(last.match_id)?;
        let message = Message {
            from_cid: sender.admission.cid,
            echo: sender.is_client() && sender.admission.options.echo,
            ..Message::empty(slot, account_id, last.subject(), sender.kind)
        };
        let is_observed = self.conns.settings().trace || !self.publishers.is_empty() || account.restricts_reads;
        if is_observed || self.claims.may_be_out_of_turn(&message) || !is_plain_sender(sender, account) {
            return None;
        }
        let receiver = self.check_receiver(sender, &message, matched)?;
        Some(Context { engine: self, slot, sender, account_id, account, matched, receiver })
    }
}

fn is_plain_sender(conn: &Conn, account: &Account) -> bool {
    if conn.is_client() {
        let options = conn.admission.options;
        return !options.verbose
            && !options.pedantic
            && conn.gateway_replies.is_none()
            && conn.stamp(account).is_none();
    }
    let is_traced = conn.link_trace.as_ref().is_some_and(|trace| trace.is_announced);
    !is_traced && conn.admission.permissions.is_none()
}

impl Context<'_> {
    /// Whether a subject with the run's stem has the run's receiver, and the sender may publish to it.
    #[inline]
    fn admits_subject(&self, subject: &[u8]) -> bool {
        self.matched.family.is_some_and(|family| family.includes(subject))
            && !self.account.has_literal(subject)
            && self.account.mappings.as_ref().is_none_or(|mappings| !mappings.matches(subject))
            && self.sender.admission.permissions.as_ref().is_none_or(|permissions| permissions.can_publish(subject))
    }

    #[inline]
    fn admits_message(&self, frame: &RunFrame, input: &[u8]) -> bool {
        let reply = input.get(frame.reply.clone()).unwrap_or_default();
        let is_plain_reply = if self.sender.is_client() {
            !is_reserved_reply(reply)
        } else {
            !is_routed_reply(reply) && (self.receiver.takes_deliveries || !is_delivery(reply))
        };
        let has_headers = frame.header_bytes > 0;
        if !is_plain_reply || !self.engine.conns.fits_route_line_of(self.account.name.len() + frame.line_bytes) {
            return false;
        }
        if has_headers && !self.admits_headers(frame, input) {
            return false;
        }
        let is_checked = needs_rights_check(self.sender, self.account, has_headers || !reply.is_empty());
        !is_checked || self.sender.kind.is_role_link() || self.has_rights(frame, input)
    }

    #[inline(never)]
    fn admits_headers(&self, frame: &RunFrame, input: &[u8]) -> bool {
        if !self.receiver.takes_headers || self.matched.may_read {
            return false;
        }
        let block = input.get(frame.body.start..frame.body.start + frame.header_bytes).unwrap_or_default();
        match self.sender.kind {
            ConnKind::Client => {
                without_forged_info(block).is_none()
                    && requested_qos(block).is_none()
                    && !may_have_stamp(block)
                    && TraceHeaders::scan(block).is_none()
            }
            ConnKind::Route => {
                (self.sender.verifies_stamps() || !may_have_stamp(block)) && !TraceHeaders::may_request_trace(block)
            }
            _ => self.engine.conns.settings().trace_export == 0 || TraceHeaders::scan(block).is_none(),
        }
    }

    #[inline(never)]
    fn has_rights(&self, frame: &RunFrame, input: &[u8]) -> bool {
        let subject = input.get(frame.subject.clone()).unwrap_or_default();
        let reply = input.get(frame.reply.clone()).unwrap_or_default();
        let body = input.get(frame.body.clone()).unwrap_or_default();
        let message = to_parts(subject, Some(frame.header_bytes), body);
        let sender = self.engine.sender(self.slot, self.account_id);
        sender.is_some_and(|sender| sender.check_message(message, reply).is_ok())
    }

    /// Returns the parts of a message as the receiver gets them.
    #[inline]
    fn address(&self, frame: &RunFrame, input: &[u8]) -> RunMessage {
        let mut message = RunMessage {
            subject: frame.subject.clone(),
            reply: frame.reply.clone(),
            tail: frame.tail.clone(),
            has_headers: frame.header_bytes > 0,
        };
        let reply = input.get(frame.reply.clone()).unwrap_or_default();
        if self.receiver.is_client && reply.first() == Some(&b'$') {
            if let Some((ack, stored)) = split_delivery_reply(reply) {
                message.subject = frame.reply.end - stored.len()..frame.reply.end;
                message.reply.end = frame.reply.start + ack.len();
                message.tail.start = frame.reply.end;
            }
        }
        message
    }
}
