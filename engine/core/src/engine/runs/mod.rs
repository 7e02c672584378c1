//! Forwards a run: consecutive messages from one connection that have one receiver, and whose subjects are the same or of
//! one family. See `docs/design/messages.md#families-and-runs`.
//!
//! A run continues the connection's last match. It checks the sender and the receiver once, collects the messages that
//! need nothing but a copy, writes them, and counts them together. It ends before any other message, which takes the
//! path for single ones. Output, counters and limits are the same on both paths.

mod collect;
mod receiver;
mod write;

use std::ops::Range;

use crate::connections::Conn;
use crate::engine::Engine;
use crate::protocol::client::Limits;
use crate::protocol::run_frame::LineStart;
use crate::protocol::ConnKind;

/// Where the parts of a message that its receiver gets are in the input.
#[derive(Debug)]
pub(super) struct RunMessage {
    subject: Range<usize>,
    reply: Range<usize>,
    /// The rest of the frame. It begins with the reply subject, unless that has been shortened for a client.
    tail: Range<usize>,
    has_headers: bool,
}

/// What has been collected, apart from the messages.
struct Run {
    sender: u32,
    account: u32,
    match_id: u32,
    /// The sum of the messages' headers and payloads.
    body_bytes: u64,
    /// The subject that the last message was sent to.
    last_subject: Range<usize>,
    /// The input offset after the last message.
    end: usize,
}

impl Engine {
    /// Forwards the run that begins at `at`, if there is one. Returns the offset of the first frame that is left.
    ///
    /// The caller must not need to see each message, as it does for a rate limit.
    #[inline(always)]
    pub(super) fn forward_run(&mut self, slot: u32, input: &[u8], at: usize, limits: &Limits, now_ns: u64) -> usize {
        let start = self.conns.get(slot).and_then(|conn| self.describe_lines(conn));
        if start.is_none_or(|start| start.find_arguments(input, at).is_none()) {
            return at;
        }
        self.forward_found_run(slot, input, at, limits, now_ns)
    }

    #[inline(never)]
    fn forward_found_run(&mut self, slot: u32, input: &[u8], at: usize, limits: &Limits, now_ns: u64) -> usize {
        let mut messages = std::mem::take(&mut self.run_messages);
        messages.clear();
        let run = self.collect_run(slot, input, at, limits, &mut messages);
        if let Some(run) = &run {
            self.write_run(run, &messages, input, now_ns);
        }
        self.run_messages = messages;
        run.map_or(at, |run| run.end)
    }

    /// Returns how the lines begin that can continue the connection's last match.
    #[inline(always)]
    fn describe_lines<'a>(&'a self, conn: &'a Conn) -> Option<LineStart<'a>> {
        let stem = conn.last_match.run_stem()?;
        match conn.kind {
            ConnKind::Client => Some(LineStart { is_from_client: true, account: b"", stem }),
            ConnKind::JetStream | ConnKind::Route | ConnKind::Sibling => {
                let name: &[u8] = &self.accounts.get(conn.last_match.account)?.name;
                let account = if conn.sends_account_name() { name } else { &[] };
                Some(LineStart { is_from_client: false, account, stem })
            }
            _ => None,
        }
    }
}
