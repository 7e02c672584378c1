//! Fast path for consecutive publishes from one client on the same subject.
//!
//! Most of the per-message cost is checking that nothing has changed. This path checks once per batch and then copies
//! each message to the receivers.
//!
//! Output, counters and limits are the same as on the per-message path. A batch has no reply subjects, headers, queue
//! groups, remote servers, service imports, backlogged receivers, deny filters, auto-unsubscribe or rate limits. Nor has
//! it a connection with several matching subscriptions, whose messages must stay interleaved. `engine::runs` covers
//! some of those for a single receiver.

use crate::accounts::Accounts;
use crate::connections::{Conn, Connections, Subscriptions, YIELD_BYTES};
use crate::mqtt::headers::push_number;
use crate::protocol::client::Limits;
use crate::protocol::publisher_header::write_restamped;
use crate::protocol::ConnKind;
use crate::subjects::sublist::MatchResult;
use crate::transport::outbuf::{OutBuf, BORROW_MIN};

/// Maximum batch size, small enough to stay in the CPU cache until the last receiver is served.
const BATCH_BYTES_MAX: usize = 64 << 10;
/// Maximum number of digits in a payload size.
const DIGITS_MAX: usize = 9;

/// The input range of a message, from its size argument to the end of the frame.
pub(crate) type Tail = std::ops::Range<usize>;

/// The output that a batch may add per receiver, and the longest frame prefix.
struct BatchBudget {
    bytes: usize,
    prefix_bytes: usize,
}

/// Totals for one batch.
struct PublishBatch {
    messages: u64,
    payload_bytes: u64,
    /// Bytes copied to each receiver, excluding frame prefixes.
    copied_bytes: usize,
    /// Input offset of the first frame after the batch.
    end: usize,
}

/// Delivers batches, reusing one list of message ranges.
#[derive(Debug, Default)]
pub(crate) struct BatchPublisher {
    tails: Vec<Tail>,
    /// The header block that the messages get. It is empty unless the account has them stamped.
    headers: Vec<u8>,
    /// A stamped frame up to its payload.
    head: Vec<u8>,
}

impl BatchPublisher {
    /// Delivers the consecutive publishes at offset `at` that repeat the connection's last subject. Returns the offset
    /// after them, or `None` if there is no batch.
    #[inline]
    pub(crate) fn publish(
        &mut self,
        conns: &mut Connections,
        accounts: &mut Accounts,
        subs: &mut Subscriptions,
        slot: u32,
        (buffer, at): (&[u8], usize),
        limits: &Limits,
    ) -> Option<usize> {
        let conn = conns.get(slot)?;
        // Cheap test for a size argument; reply subjects rarely start with a digit.
        let next = buffer.get(at..)?.strip_prefix(&conn.last_match.line[..])?.first()?;
        if conn.last_match.line.is_empty() || conn.last_match.is_shared || !next.is_ascii_digit() {
            return None;
        }
        let plain = conn.kind == ConnKind::Client && conn.gateway_replies.is_none() && !conn.admission.options.verbose;
        if !plain || conn.is_rate_limited() || conns.settings().trace || conns.settings().no_stall {
            return None;
        }
        let account = accounts.get(conn.admission.account)?;
        let matched = account
            .match_cache
            .get(conn.last_match.match_id)
            .filter(|_| conn.last_match.generation == account.match_cache.generation())?;
        let mut budget = batch_budget(conns, subs, slot, conn, matched)?;
        self.headers.clear();
        if let Some(stamp) = conn.stamp(account) {
            write_restamped(&[], Some(stamp), &mut self.headers);
            budget.prefix_bytes += self.headers.len() + 2 * DIGITS_MAX;
        }
        self.tails.clear();
        let batch = collect_batch(buffer, at, &conn.last_match.line, limits, &budget, &mut self.tails);
        if batch.messages == 0 {
            return None;
        }
        self.deliver_batch(conns, accounts, subs, slot, buffer, &batch);
        Some(batch.end)
    }

    fn deliver_batch(
        &mut self,
        conns: &mut Connections,
        accounts: &mut Accounts,
        subs: &mut Subscriptions,
        slot: u32,
        buffer: &[u8],
        batch: &PublishBatch,
    ) {
        let tails = self.tails.as_slice();
        let Some(conn) = conns.get_mut(slot) else { return };
        conn.traffic.in_msgs += batch.messages;
        conn.traffic.in_bytes += batch.payload_bytes;

        let (account_id, matched) = (conn.admission.account, conn.last_match.match_id);
        conns.count_received(batch.messages, batch.payload_bytes);
        let Some(account) = accounts.get_mut(account_id) else { return };
        account.traffic.in_msgs += batch.messages;
        account.traffic.in_bytes += batch.payload_bytes;
        let Some(matched) = account.match_cache.get(matched) else { return };
        let mut bytes = 0;
        for target in &matched.plain {
            let Some((conn, output)) = conns.writable(target.conn) else { continue };
            output.ensure_buffer(&mut conn.out);
            let headers = if conn.admission.options.headers { self.headers.as_slice() } else { &[] };
            let prefix = matched.prefix(target).get(usize::from(headers.is_empty())..).unwrap_or(&[]);
            if headers.is_empty() {
                push_plain(&mut conn.out, prefix, buffer, tails);
            } else {
                push_stamped(&mut conn.out, prefix, headers, (buffer, tails), &mut self.head);
            }
            let body_bytes = batch.payload_bytes + batch.messages * headers.len() as u64;
            output.add_unflushed(batch.copied_bytes + (prefix.len() + headers.len()) * tails.len());
            conn.traffic.out_msgs += batch.messages;
            conn.traffic.out_bytes += body_bytes;
            bytes += body_bytes;
            output.mark_dirty(conn, target.conn);
            if let Some(sub) = subs.get_mut(target.sub) {
                sub.delivered += batch.messages;
            }
        }
        let messages = batch.messages * matched.plain.len() as u64;
        account.traffic.out_msgs += messages;
        account.traffic.out_bytes += bytes;
        conns.count_sent(messages, bytes);
    }
}

#[inline(always)]
fn push_input(out: &mut OutBuf, buffer: &[u8], range: Tail) {
    if range.len() >= BORROW_MIN {
        out.push_borrowed(range.start, range.len());
    } else {
        out.push(buffer.get(range).unwrap_or(&[]));
    }
}

/// Appends the messages as they arrived. Inlined into its caller, this loop has too few registers, and takes a quarter longer.
#[inline(never)]
fn push_plain(out: &mut OutBuf, prefix: &[u8], buffer: &[u8], tails: &[Tail]) {
    for tail in tails {
        out.push(prefix);
        push_input(out, buffer, tail.clone());
    }
}

/// Appends the messages with a header block. Consecutive messages of one size share the `head` of their frames.
fn push_stamped(
    out: &mut OutBuf,
    prefix: &[u8],
    headers: &[u8],
    (buffer, tails): (&[u8], &[Tail]),
    head: &mut Vec<u8>,
) {
    let mut head_is_for = None;
    for tail in tails {
        let digits = buffer.get(tail.clone()).unwrap_or(&[]).iter().take_while(|byte| byte.is_ascii_digit()).count();
        let rest = tail.start + digits + 2..tail.end;
        if head_is_for.replace(rest.len()) != Some(rest.len()) {
            head.clear();
            head.extend_from_slice(prefix);
            push_number(head, headers.len() as u64);
            head.push(b' ');
            push_number(head, (headers.len() + rest.len() - 2) as u64);
            head.extend_from_slice(b"\r\n");
            head.extend_from_slice(headers);
        }
        out.push(head);
        push_input(out, buffer, rest);
    }
}

/// Collects the canonical frames that start with `line`, up to the budget.
fn collect_batch(
    buffer: &[u8],
    at: usize,
    line: &[u8],
    limits: &Limits,
    budget: &BatchBudget,
    tails: &mut Vec<Tail>,
) -> PublishBatch {
    let mut batch = PublishBatch { messages: 0, payload_bytes: 0, copied_bytes: 0, end: at };
    let mut used = 0;
    while let Some((tail, payload_bytes)) = next_tail(buffer, batch.end, line, limits) {
        used += budget.prefix_bytes + tail.len();
        if used > budget.bytes {
            break;
        }
        batch.messages += 1;
        batch.payload_bytes += payload_bytes as u64;
        batch.copied_bytes += if tail.len() < BORROW_MIN { tail.len() } else { 0 };
        batch.end = tail.end;
        tails.push(tail);
    }
    batch
}

/// Returns the tail and payload size of a frame that starts with `line`. Returns `None` to leave the frame to
/// `protocol::client`.
#[inline]
fn next_tail(buffer: &[u8], at: usize, line: &[u8], limits: &Limits) -> Option<(Tail, usize)> {
    let rest = buffer.get(at..)?.strip_prefix(line)?;
    let mut payload_bytes = 0;
    let mut digits = 0;
    while let Some(digit) = rest.get(digits).map(|byte| byte.wrapping_sub(b'0')).filter(|digit| *digit <= 9) {
        payload_bytes = payload_bytes * 10 + usize::from(digit);
        digits += 1;
        if digits > DIGITS_MAX {
            return None;
        }
    }
    let payload_at = digits + 2;
    let end = payload_at + payload_bytes;
    let is_canonical = digits > 0 && rest.get(digits..payload_at)? == b"\r\n" && rest.get(end..end + 2)? == b"\r\n";
    let is_allowed = payload_bytes as u64 <= limits.payload_max && line.len() + digits <= limits.control_line_max;
    let start = at + line.len();
    (is_canonical && is_allowed).then_some((start..start + end + 2, payload_bytes))
}

/// Returns how much every receiver can accept without per-message checks, or `None` if batching does not apply.
fn batch_budget(
    conns: &Connections,
    subs: &Subscriptions,
    slot: u32,
    publisher: &Conn,
    matched: &MatchResult,
) -> Option<BatchBudget> {
    if !matched.distinct_conns || matched.has_indirect_receivers() {
        return None;
    }
    let flush_threshold = YIELD_BYTES.min(conns.settings().pending_max / 2);
    let total_budget = conns.flush_budget();
    let mut budget =
        BatchBudget { bytes: BATCH_BYTES_MAX.min(total_budget / matched.plain.len().max(1)), prefix_bytes: 0 };
    for target in &matched.plain {
        let (conn, sub) = (conns.get(target.conn)?, subs.get(target.sub)?);
        let receives = target.conn != slot || publisher.admission.options.echo;
        let is_nats_client = conn.kind == ConnKind::Client && conn.mqtt.is_none();
        if !is_nats_client || conn.closing.is_some() || !receives || sub.filtered || sub.max != 0 {
            return None;
        }
        budget.bytes = budget.bytes.min(flush_threshold.checked_sub(conn.pending())?);
        budget.prefix_bytes = budget.prefix_bytes.max(target.prefix_len as usize);
    }
    Some(budget)
}
