//! Counters that add up across sources.
//!
//! A sourced message holds its origin's total. `Nats-Counter-Sources` records the last total of each origin, so the sum
//! stays right even if the origin removed messages before they were sourced.

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::encoding::headers::{copy_line, fields, find_header, push_line, push_with};
use crate::entry::InboundMessage;
use crate::publish::BigInt;
use crate::store::{BlockStorage, Store};
use natsfleet_core::protocol::error_codes::ErrorCode;

const INCREMENT: &str = "Nats-Incr";
const SOURCES: &str = "Nats-Counter-Sources";

/// A message with the new total.
pub(super) struct CounterMessage {
    pub(super) headers: Vec<u8>,
    pub(super) payload: Vec<u8>,
}

#[derive(Default)]
struct Counter {
    total: BigInt,
    /// The totals included in `total`, by origin stream and subject.
    sources: BTreeMap<String, BTreeMap<String, String>>,
}

#[derive(Deserialize)]
struct Payload<'a> {
    val: &'a str,
}

/// Replaces the origin's share of the subject's total, and rewrites the increment to the difference.
pub(super) fn add_to_counter(
    message: &InboundMessage<'_>,
    store: &mut Store<impl BlockStorage>,
) -> Result<CounterMessage, ErrorCode> {
    find_header(message.headers, INCREMENT).ok_or(ErrorCode::IncrementMissing)?;
    load(message.subject, store).and_then(|counter| add(counter, message)).ok_or(ErrorCode::CounterBroken)
}

fn add(mut counter: Counter, message: &InboundMessage<'_>) -> Option<CounterMessage> {
    let (stream, subject) = parse_origin(message.headers)?;
    let share = parse_total(message.payload)?;
    let shares = counter.sources.entry(stream.to_string()).or_default();
    let increment = match shares.insert(subject.to_string(), format_number(&share)) {
        Some(previous) => share.plus(&BigInt::parse(previous.as_bytes())?.negated()),
        None => share,
    };
    let sources = serde_json::to_vec(&counter.sources).ok()?;
    let headers = set_header(message.headers, INCREMENT, format_number(&increment).as_bytes());
    let payload = format!(r#"{{"val":"{}"}}"#, format_number(&counter.total.plus(&increment)));
    Some(CounterMessage { headers: set_header(&headers, SOURCES, &sources), payload: payload.into_bytes() })
}

/// Returns `None` if the subject's last message is not a valid counter.
fn load(subject: &[u8], store: &mut Store<impl BlockStorage>) -> Option<Counter> {
    let Some(seq) = store.last_for_entry(subject) else { return Some(Counter::default()) };
    let last = store.pinned(seq)?;
    let sources = serde_json::from_slice(find_header(last.headers, SOURCES).unwrap_or(b"{}")).ok()?;
    let counter = Counter { total: parse_total(last.payload)?, sources };
    // Format 1 stored an origin's total without recording the share. Adding to it would count that origin twice.
    let is_copy = parse_origin(last.headers).is_some_and(|(stream, _)| !counter.sources.contains_key(stream));
    Some(if is_copy { Counter::default() } else { counter })
}

/// Returns the origin stream and subject in `Nats-Stream-Source`.
fn parse_origin(headers: &[u8]) -> Option<(&str, &str)> {
    let mut tokens = std::str::from_utf8(find_header(headers, "Nats-Stream-Source")?).ok()?.split(' ');
    tokens.next().zip(tokens.nth(3))
}

fn parse_total(payload: &[u8]) -> Option<BigInt> {
    BigInt::parse(serde_json::from_slice::<Payload<'_>>(payload).ok()?.val.as_bytes())
}

fn format_number(number: &BigInt) -> String {
    let mut text = Vec::new();
    number.write(&mut text);
    String::from_utf8_lossy(&text).into_owned()
}

/// Replaces a header's value in place, or appends the header.
fn set_header(headers: &[u8], name: &str, value: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(headers.len() + value.len());
    push_with(&mut out, b"", |out| {
        for (other, old) in fields(headers) {
            copy_line(out, &String::from_utf8_lossy(other), if other == name.as_bytes() { value } else { old });
        }
        if find_header(headers, name).is_none() {
            push_line(out, name, value);
        }
    });
    out
}
