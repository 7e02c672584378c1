//! Records what the nodes have told the clients, and checks each further answer against it.

use std::collections::{BTreeMap, BTreeSet};

use natsfleet_streams::store::Totals;
use natsfleet_streams::stream::Stream;

use super::scenario::{number_of, Scenario};
use crate::raft::blocks::FaultyBlocks;

/// What one consumer has delivered, by stream sequence.
#[derive(Debug, Default)]
struct Deliveries {
    /// Sent by a leader, whether or not they arrived.
    delivered: BTreeSet<u64>,
    /// Messages with a PubAck that no leader has sent yet.
    owed: BTreeSet<u64>,
    /// The worker has sent an ack.
    acked: BTreeSet<u64>,
    /// A leader has confirmed the ack. The value is the lowest term of such a leader.
    confirmed: BTreeMap<u64, u64>,
}

/// Everything that was observed in a run.
#[derive(Debug)]
pub struct History {
    scenario: Scenario,
    /// The number of the message at each sequence, from PubAcks, deliveries and gets.
    numbers: BTreeMap<u64, u64>,
    /// The sequences that have a PubAck.
    published: BTreeSet<u64>,
    /// The sequences that were in no replica's blocks intact at some time, and those that were declared lost.
    destroyed: BTreeSet<u64>,
    lost: BTreeSet<u64>,
    consumers: Vec<Deliveries>,
    /// The stream's running hash after each entry, and its totals.
    hashes: BTreeMap<u64, (u64, Totals)>,
    /// The content hash at each entry that requested one.
    digests: BTreeMap<u64, u64>,
    /// The number of times that a replica's digest was compared with another one.
    pub digests_compared: usize,
}

impl History {
    pub fn new(scenario: Scenario) -> Self {
        Self {
            consumers: scenario.consumers.iter().map(|_| Deliveries::default()).collect(),
            scenario,
            numbers: BTreeMap::new(),
            published: BTreeSet::new(),
            destroyed: BTreeSet::new(),
            lost: BTreeSet::new(),
            hashes: BTreeMap::new(),
            digests: BTreeMap::new(),
            digests_compared: 0,
        }
    }

    /// Returns the highest sequence that has a PubAck.
    pub fn last_published(&self) -> u64 {
        self.published.last().copied().unwrap_or(0)
    }

    pub fn is_published(&self, seq: u64) -> bool {
        self.published.contains(&seq)
    }

    /// Returns the number of the message at a sequence that has a PubAck.
    pub fn published_number(&self, seq: u64) -> Option<u64> {
        self.numbers.get(&seq).copied().filter(|_| self.is_published(seq))
    }

    /// Records that no replica has an intact copy of a message.
    pub fn allow_loss(&mut self, seq: u64) {
        self.destroyed.insert(seq);
    }

    /// Checks the declaration that a message is lost. Consumers and gets may then do without it.
    pub fn on_lost(&mut self, seq: u64) -> Result<(), String> {
        if !self.destroyed.contains(&seq) {
            return Err(format!("sequence {seq} is declared lost, although a replica had it intact"));
        }
        if self.lost.insert(seq) {
            self.consumers.iter_mut().for_each(|deliveries| _ = deliveries.owed.remove(&seq));
        }
        Ok(())
    }

    pub fn lost_count(&self) -> usize {
        self.lost.len()
    }

    /// Checks that a sequence always names the same message.
    fn identify(&mut self, seq: u64, number: u64) -> Result<(), String> {
        match *self.numbers.entry(seq).or_insert(number) {
            known if known == number => Ok(()),
            known => Err(format!("sequence {seq} is message {number}, but was message {known}")),
        }
    }

    /// Checks the content of a delivery or of the answer to a get, and returns the message's number.
    pub fn check_message(&mut self, seq: u64, payload: &[u8]) -> Result<u64, String> {
        let number = number_of(payload).ok_or_else(|| format!("sequence {seq} has a payload that nobody published"))?;
        self.identify(seq, number).map(|()| number)
    }

    pub fn on_pub_ack(&mut self, seq: u64, number: u64) -> Result<(), String> {
        self.published.insert(seq);
        for (spec, consumer) in self.scenario.consumers.iter().zip(&mut self.consumers) {
            if spec.selects(number) && !consumer.delivered.contains(&seq) {
                consumer.owed.insert(seq);
            }
        }
        self.identify(seq, number)
    }

    /// Checks a delivery by the leader of `term`. Returns whether the message was delivered before.
    pub fn on_delivery(&mut self, consumer: usize, seq: u64, payload: &[u8], term: u64) -> Result<bool, String> {
        let number = self.check_message(seq, payload)?;
        let (spec, deliveries) = (&self.scenario.consumers[consumer], &mut self.consumers[consumer]);
        if !spec.selects(number) {
            return Err(format!("{} delivers sequence {seq}, which its filter excludes", spec.name));
        }
        let precedes = |other: &&u64| self.numbers.get(other).is_some_and(|&other| spec.orders(other, number));
        if let Some(skipped) = deliveries.owed.range(..seq).find(precedes) {
            return Err(format!("{} delivers sequence {seq}, but has skipped {skipped}", spec.name));
        }
        let is_open = |other: &&u64| !deliveries.acked.contains(other) && !self.destroyed.contains(other);
        let previous = spec.is_ordered().then(|| deliveries.delivered.range(..seq).rfind(precedes)).flatten();
        if let Some(open) = previous.filter(is_open) {
            return Err(format!("{} delivers sequence {seq} before the ack of {open}, with the same key", spec.name));
        }
        // A leader that has been replaced cannot know of the acks that its successor confirms.
        if let Some(confirmed) = deliveries.confirmed.get(&seq).filter(|confirmed| **confirmed <= term) {
            let name = &spec.name;
            return Err(format!("{name} delivers sequence {seq} in term {term}; term {confirmed} confirmed its ack"));
        }
        deliveries.owed.remove(&seq);
        Ok(!deliveries.delivered.insert(seq))
    }

    pub fn on_ack_sent(&mut self, consumer: usize, seq: u64) {
        self.consumers[consumer].acked.insert(seq);
    }

    pub fn on_ack_confirmed(&mut self, consumer: usize, seq: u64, term: u64) {
        let lowest = self.consumers[consumer].confirmed.entry(seq).or_insert(term);
        *lowest = term.min(*lowest);
    }

    /// Returns a consumer that must get the message and has not acked it.
    fn waiting_consumer(&self, seq: u64) -> Option<&str> {
        let number = *self.numbers.get(&seq).filter(|_| !self.lost.contains(&seq))?;
        let mut consumers = self.scenario.consumers.iter().zip(&self.consumers);
        let waiting = consumers.find(|(spec, deliveries)| spec.selects(number) && !deliveries.acked.contains(&seq));
        waiting.map(|(spec, _)| spec.name.as_str())
    }

    /// Checks the answer "not found" to a get that began after the message's PubAck.
    pub fn check_not_found(&self, seq: u64) -> Result<(), String> {
        match self.lost.contains(&seq) || self.scenario.removes_acked() && self.waiting_consumer(seq).is_none() {
            true => Ok(()),
            false => Err(format!("a get does not find sequence {seq}, which is stored")),
        }
    }

    /// Checks that each consumer's worker has received and acked every message that has a PubAck.
    pub fn check_all_consumed(&self) -> Result<(), String> {
        self.published.iter().try_for_each(|&seq| match self.waiting_consumer(seq) {
            Some(name) => Err(format!("the worker of {name} has not processed sequence {seq}")),
            None => Ok(()),
        })
    }

    /// Checks that replicas agree after each entry.
    pub fn on_applied(&mut self, stream: &Stream<FaultyBlocks>) -> Result<(), String> {
        let (index, hash, totals, digest) =
            (stream.applied(), stream.running_hash(), stream.store().totals(), stream.digest());
        let (known_hash, known_totals) = *self.hashes.entry(index).or_insert((hash, totals));
        if known_hash != hash {
            return Err(format!("the hash after entry {index} differs: {totals:?}, elsewhere {known_totals:?}"));
        }
        let Some(digest) =
            digest.filter(|digest| digest.entry == index && digest.is_complete).map(|digest| digest.hash)
        else {
            return Ok(());
        };
        match self.digests.insert(index, digest) {
            Some(other) if other != digest => Err(format!("the digest at entry {index} differs")),
            other => {
                self.digests_compared += usize::from(other.is_some());
                Ok(())
            }
        }
    }
}
