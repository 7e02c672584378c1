//! What the clients were told, and the comparison of a replica with that and with the replica that never crashed.

use std::collections::{BTreeMap, BTreeSet};

use natsfleet_streams::api::{Query, QueryReply};
use natsfleet_streams::store::{BlockStorage, MemoryBlocks, Message};
use natsfleet_streams::stream::Stream;
use serde_json::{json, Value};

use super::publishes::token;
use crate::raft::FaultyBlocks;

/// The response to a publish that was stored.
#[derive(Debug)]
struct PubAck {
    number: u64,
    /// The value of a counter.
    total: Option<String>,
}

/// The responses that no crash may take back.
#[derive(Debug, Default)]
pub struct Acknowledged {
    by_seq: BTreeMap<u64, PubAck>,
    /// The numbers of the messages that were refused, or were duplicates.
    refused: BTreeSet<u64>,
    deleted: BTreeSet<u64>,
    /// The starts of the records that were securely deleted, by sequence.
    erased: BTreeMap<u64, Vec<u8>>,
}

/// Returns the number in a message's token.
fn number_of(message: &Message<'_>) -> Option<u64> {
    let text =
        String::from_utf8_lossy(if message.payload.starts_with(b"<") { message.payload } else { message.headers });
    text.split_once('<')?.1.split_once('>')?.0.parse().ok()
}

/// Returns bytes of a message's record that occur nowhere else: its sequence, time and subject.
pub fn record_start(message: &Message<'_>) -> Vec<u8> {
    let length = (message.subject.len() as u16).to_le_bytes();
    [&message.seq.to_le_bytes()[..], &message.time_ns.to_le_bytes(), &length, message.subject].concat()
}

/// Describes the positions of a stream's consumers.
pub fn consumer_states(stream: &mut Stream<impl BlockStorage>) -> String {
    let Ok(QueryReply::ConsumerStates(backups)) =
        stream.query(Query::ConsumerStates { after: String::new(), limit: None }, 0)
    else {
        return String::new();
    };
    backups.iter().map(|backup| format!("\n    {} {}", backup.name, json!(backup.state))).collect()
}

impl Acknowledged {
    /// Records the response to the publishes with these numbers, which are one message or an atomic batch. Returns
    /// whether they were stored.
    pub fn on_pub_ack(&mut self, numbers: &[u64], response: &Value) -> Result<bool, String> {
        let Some(last) = response["seq"].as_u64().filter(|&seq| seq > 0 && response["duplicate"] != true) else {
            self.refused.extend(numbers);
            return Ok(false);
        };
        if response["count"].as_u64().unwrap_or(1) != numbers.len() as u64 {
            return Err(format!("{response} answers the messages {numbers:?}"));
        }
        for (seq, &number) in (1..=last).rev().zip(numbers.iter().rev()) {
            let total = response["val"].as_str().map(String::from);
            if let Some(earlier) = self.by_seq.insert(seq, PubAck { number, total }) {
                return Err(format!("sequence {seq} was acknowledged for {earlier:?} and for message {number}"));
            }
        }
        Ok(true)
    }

    /// Records a delete. `erased` is the start of the record if the delete is secure.
    pub fn on_deleted(&mut self, seq: u64, erased: Option<Vec<u8>>) {
        self.deleted.insert(seq);
        self.erased.extend(erased.map(|start| (seq, start)));
    }

    /// Records that a mirror has started over, and so gives the deleted sequences to other messages.
    pub fn on_rebuilt(&mut self) {
        self.deleted.clear();
    }

    fn check_message(&self, message: &Message<'_>) -> Result<(), String> {
        let (seq, number) = (message.seq, number_of(message));
        if self.deleted.contains(&seq) {
            return Err(format!("message {seq} is back after its delete"));
        }
        if let Some(number) = number.filter(|number| self.refused.contains(number)) {
            return Err(format!("{} was refused, and is stored as message {seq}", token(number)));
        }
        let has_total = |total: &String| message.payload == format!(r#"{{"val":"{total}"}}"#).as_bytes();
        match self.by_seq.get(&seq) {
            Some(ack) if number != Some(ack.number) || !ack.total.iter().all(has_total) => {
                Err(format!("message {seq} was acknowledged as {ack:?}, and is {}", message.payload.escape_ascii()))
            }
            _ => Ok(()),
        }
    }

    /// Compares a replica that has applied the whole log with the responses and with `reference`.
    pub fn compare(
        &self,
        replica: &mut Stream<impl BlockStorage>,
        reference: &mut Stream<MemoryBlocks>,
    ) -> Result<(), String> {
        for (part, expected) in replica.replicated_state().into_iter().zip(reference.replicated_state()) {
            if part != expected {
                let common = part.bytes.iter().zip(&expected.bytes).take_while(|(one, other)| one == other).count();
                let [found, expected] = [(&part, consumer_states(replica)), (&expected, consumer_states(reference))]
                    .map(|(part, consumers)| {
                        let rest = &part.bytes[common.saturating_sub(24)..];
                        format!("{} with {consumers}", rest[..rest.len().min(48)].escape_ascii())
                    });
                return Err(format!(
                    "its {} differ at byte {common}:\n  found {found}\n  expected {expected}",
                    part.name
                ));
            }
        }
        if let Some(seq) = self.by_seq.keys().next_back().filter(|&&seq| seq > replica.store().totals().last_seq) {
            return Err(format!("its last sequence is before {seq}, which was acknowledged"));
        }
        let mut next = reference.store().next_from(0);
        while let Some(seq) = next {
            let (found, expected) = (replica.message(seq), reference.message(seq));
            if found != expected {
                return Err(format!("message {seq} is {found:?} instead of {expected:?}"));
            }
            found.into_iter().flatten().try_for_each(|message| self.check_message(&message))?;
            next = reference.store().next_from(seq + 1);
        }
        Ok(())
    }

    /// Fails if a file still holds a message that was securely deleted.
    pub fn check_erased(&self, blocks: &FaultyBlocks) -> Result<(), String> {
        let found = self.erased.iter().find(|(_, start)| blocks.contains(start));
        found.map_or(Ok(()), |(seq, _)| Err(format!("a file holds message {seq} after its secure delete")))
    }
}
