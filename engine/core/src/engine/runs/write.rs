//! Queues the messages of a run for its receiver, and counts them.

use std::ops::Range;

use crate::engine::runs::{Run, RunMessage};
use crate::engine::Engine;
use crate::protocol::target::{EncodedTarget, TargetId};
use crate::protocol::ConnKind;
use crate::subjects::sublist::SplitPrefix;
use crate::transport::outbuf::{OutBuf, BORROW_MIN};

#[inline(always)]
fn part<'a>(input: &'a [u8], range: &Range<usize>) -> &'a [u8] {
    input.get(range.clone()).unwrap_or_default()
}

impl Engine {
    pub(super) fn write_run(&mut self, run: &Run, messages: &[RunMessage], input: &[u8], now_ns: u64) {
        self.queue_run(run, messages, input, now_ns);
        self.count_received_run(run, messages.len() as u64);
        let Some(sender) = self.conns.get_mut(run.sender) else { return };
        sender.last_match.continue_with(part(input, &run.last_subject));
        if sender.kind == ConnKind::JetStream {
            for message in messages {
                self.jetstream.record_delivery(&mut self.conns, part(input, &message.reply), 1);
            }
        }
    }

    fn queue_run(&mut self, run: &Run, messages: &[RunMessage], input: &[u8], now_ns: u64) {
        let Some(account) = self.accounts.get_mut(run.account) else { return };
        let Some(matched) = account.match_cache.get(run.match_id) else { return };
        let Some((slot, prefix)) = matched.split_first_prefix() else { return };
        let Some((conn, output)) = self.conns.writable(slot) else { return };
        output.ensure_buffer(&mut conn.out);
        let only_sub = matched.peers.first().and_then(|peer| self.subs.get(peer.only_sub?));
        let target = only_sub.map_or(TargetId::NONE, |sub| sub.target).encode();
        output.add_unflushed(push_frames(&mut conn.out, &target, &prefix, messages, input));
        output.mark_dirty(conn, slot);
        if conn.admission.permissions.is_some() {
            for message in messages {
                conn.grant_reply(part(input, &message.reply), now_ns);
            }
        }
        let count = messages.len() as u64;
        conn.traffic.out_msgs += count;
        conn.traffic.out_bytes += run.body_bytes;
        if let Some(sub) = matched.plain.first().and_then(|target| self.subs.get_mut(target.sub)) {
            sub.delivered += count;
        }
        let kind = conn.kind;
        if kind.is_role_link() {
            return;
        }
        account.traffic.out_msgs += count;
        account.traffic.out_bytes += run.body_bytes;
        self.conns.count_sent(count, run.body_bytes);
        if kind == ConnKind::Route {
            account.server_traffic.routes.out_msgs += count;
            account.server_traffic.routes.out_bytes += run.body_bytes;
            self.conns.count_forwarded(count, run.body_bytes);
        }
    }

    fn count_received_run(&mut self, run: &Run, count: u64) {
        let Some(sender) = self.conns.get_mut(run.sender) else { return };
        sender.traffic.in_msgs += count;
        sender.traffic.in_bytes += run.body_bytes;
        let kind = sender.kind;
        let Some(account) = self.accounts.get_mut(run.account).filter(|_| !kind.is_role_link()) else { return };
        account.traffic.in_msgs += count;
        account.traffic.in_bytes += run.body_bytes;
        if kind == ConnKind::Route {
            account.server_traffic.routes.in_msgs += count;
            account.server_traffic.routes.in_bytes += run.body_bytes;
            self.conns.count_received_from_server(count, run.body_bytes);
        } else {
            self.conns.count_received(count, run.body_bytes);
        }
    }
}

/// Appends the frames, and returns the number of bytes that were copied and not borrowed.
#[inline(never)]
fn push_frames(
    out: &mut OutBuf,
    target: &EncodedTarget,
    prefix: &SplitPrefix<'_>,
    messages: &[RunMessage],
    input: &[u8],
) -> usize {
    let pending_before = out.pending();
    let mut borrowed_bytes = 0;
    for message in messages {
        target.push_to(out);
        if message.has_headers {
            out.push(b"H");
            out.push(prefix.after_initial);
        } else {
            out.push(prefix.before_subject);
        }
        out.push(part(input, &message.subject));
        out.push(prefix.after_subject);
        if message.tail.start != message.reply.start {
            out.push(part(input, &message.reply));
        }
        if message.tail.len() >= BORROW_MIN {
            out.push_borrowed(message.tail.start, message.tail.len());
            borrowed_bytes += message.tail.len();
        } else {
            out.push(part(input, &message.tail));
        }
    }
    out.pending() - pending_before - borrowed_bytes
}
