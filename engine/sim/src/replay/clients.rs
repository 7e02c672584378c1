//! The publishers, workers, origins and operators of a run. They draw requests and read the leader's output.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use natsfleet_streams::api::{Command, NotificationKind, Query, QueryReply, SourceView};
use natsfleet_streams::store::MemoryBlocks;
use natsfleet_streams::stream::{decode_messages, Effects, InboundKind, OutgoingMessage, Stream};
use serde_json::{json, Value};

use super::acknowledged::{record_start, Acknowledged};
use super::clock::{format_time, MS, SECOND};
use super::consumer_configs::{self, PRIORITY_GROUP};
use super::feeds::Feed;
use super::outcome::ReplayOutcome;
use super::publishes::{draw_filter, draw_subject, Draft, Moment};
use super::replica::{Input, Request, DEAD_LETTER_PREFIX};
use super::stream_configs::{self, NAME};
use crate::rng::SimRng;

const CONSUMERS_MAX: usize = 4;
/// Clients forget older deliveries.
const UNANSWERED_MAX: usize = 40;

/// The replica that never crashes. Clients read it to draw requests that are likely to have an effect.
pub type Reference = Stream<MemoryBlocks>;

/// An open batch, and the numbers of its messages.
#[derive(Debug)]
struct Batch {
    id: u64,
    numbers: Vec<u64>,
}

/// A delete that awaits its response.
#[derive(Debug)]
struct Delete {
    seq: u64,
    erased: Option<Vec<u8>>,
}

/// All clients of the stream.
#[derive(Debug)]
pub struct Clients {
    rng: SimRng,
    /// The requests that the leader has yet to receive.
    pub inputs: VecDeque<Input>,
    pub acknowledged: Acknowledged,
    pub outcome: ReplayOutcome,
    /// The stream's configuration as it was last requested.
    pub config: Value,
    /// Whether an update may seal the stream, after which little happens to it.
    pub may_seal: bool,
    consumers: BTreeMap<String, Value>,
    /// The consumers that got a position from a backup, which can make an acknowledged message pending again.
    restored: BTreeSet<String>,
    /// Numbers messages, commands, batches and consumers.
    last_number: u64,
    atomic_batch: Option<Batch>,
    fast_batch: Option<Batch>,
    /// The messages that the response to a publish stands for, by the number in its reply subject.
    awaited: BTreeMap<u64, Vec<u64>>,
    deletes: BTreeMap<u64, Delete>,
    /// The ack subjects of deliveries.
    unanswered: VecDeque<String>,
    /// The watch of a recent delivery.
    watch: u64,
    feeds: BTreeMap<u64, Feed>,
    /// The mirror or the sources after the last committed entry.
    sources: Vec<SourceView>,
    /// The mirror had a next copy after the last entry.
    has_next_copy: bool,
    /// The stream's last capture, from which a later restore takes the history and the supplements.
    backup: Value,
}

fn query(stream: &mut Reference, query: Query) -> Value {
    stream.query(query, 0).map_or(Value::Null, |reply| json!(reply))
}

impl Clients {
    pub fn new(config: Value, seed: u64) -> Self {
        let mut outcome = ReplayOutcome::default();
        outcome.drawn.add_fields("command.update.config", &config);
        Self {
            rng: SimRng::new(seed),
            inputs: VecDeque::new(),
            acknowledged: Acknowledged::default(),
            outcome,
            config,
            may_seal: false,
            consumers: BTreeMap::new(),
            restored: BTreeSet::new(),
            last_number: 0,
            atomic_batch: None,
            fast_batch: None,
            awaited: BTreeMap::new(),
            deletes: BTreeMap::new(),
            unanswered: VecDeque::new(),
            watch: 0,
            feeds: BTreeMap::new(),
            sources: Vec::new(),
            has_next_copy: false,
            backup: Value::Null,
        }
    }

    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Draws the next requests.
    pub fn act(&mut self, reference: &mut Reference, moment: &Moment) {
        let is_mirror = !reference.config().mirror.is_null();
        match self.rng.below(100) {
            0..38 if is_mirror => self.feed_source(reference, moment),
            0..28 => (0..self.rng.between(1, 4)).for_each(|_| self.publish(reference, moment)),
            28..34 => self.publish_atomic(reference, moment),
            34..38 => self.publish_fast(reference, moment),
            38..44 => self.feed_source(reference, moment),
            44..56 => self.pull(),
            56..70 => (0..self.rng.between(1, 4)).for_each(|_| self.answer_delivery()),
            70..74 => self.send_router_notice(reference),
            74..82 => self.change_consumer(reference, moment),
            82..90 => self.delete(reference, moment),
            90..92 => self.purge(moment),
            92..95 => {
                self.config = stream_configs::draw_update(&self.config, self.may_seal, moment.format, &mut self.rng);
                self.command(json!({"update": {"config": self.config}}));
            }
            95 => self.restore(reference, moment),
            96 => self.back_up(reference),
            _ => self.read(moment),
        }
    }

    /// Queues a command and returns its request ID.
    pub fn command(&mut self, command: Value) -> u64 {
        self.outcome.drawn.add_fields("command", &command);
        let command: Command = serde_json::from_value(command).expect("the generator draws well-formed commands");
        let request_id = self.next_number();
        self.inputs.push_back(Input::Command { command, request_id });
        request_id
    }

    fn send(&mut self, kind: InboundKind, request: Request) {
        self.outcome.drawn.add(&format!("inbound.{kind:?}"));
        self.inputs.push_back(Input::Message(kind, request));
    }

    fn send_draft(&mut self, kind: InboundKind, draft: &Draft, subject: &str, reply: String) {
        draft.headers.iter().for_each(|[name, _]| self.outcome.drawn.add(name));
        let (headers, payload) = (draft.header_block(), draft.payload.clone().into_bytes());
        self.send(kind, Request { subject: subject.into(), reply, headers, payload });
    }

    fn draw_message(&mut self, reference: &Reference, moment: &Moment) -> Draft {
        Draft::draw(self.next_number(), reference.config(), moment, &mut self.rng)
    }

    fn publish(&mut self, reference: &Reference, moment: &Moment) {
        let (draft, number) = (self.draw_message(reference, moment), self.last_number);
        self.awaited.insert(number, vec![number]);
        self.send_draft(InboundKind::Publish, &draft, &draft.subject, format!("ack.{number}"));
    }

    /// Continues the open batch or starts one, so that batches span entries, checkpoints and crashes.
    fn publish_atomic(&mut self, reference: &Reference, moment: &Moment) {
        let mut batch = self.atomic_batch.take().unwrap_or_else(|| Batch { id: self.next_number(), numbers: vec![] });
        let (mut draft, number) = (self.draw_message(reference, moment), self.last_number);
        draft.add("Nats-Batch-Id", batch.id.to_string());
        draft.add("Nats-Batch-Sequence", (batch.numbers.len() + 1).to_string());
        let commit = self.rng.pick(&["", "", "1", "eob"]);
        batch.numbers.extend((commit != "eob").then_some(number));
        if commit.is_empty() {
            self.atomic_batch = Some(batch);
        } else {
            draft.add("Nats-Batch-Commit", commit);
            self.awaited.insert(number, batch.numbers);
        }
        self.send_draft(InboundKind::Publish, &draft, &draft.subject, format!("ack.{number}"));
    }

    fn publish_fast(&mut self, reference: &Reference, moment: &Moment) {
        let mut batch = self.fast_batch.take().unwrap_or_else(|| Batch { id: self.next_number(), numbers: vec![] });
        let draft = self.draw_message(reference, moment);
        // Start, append, commit, end and ping have the codes 0 to 4.
        let operation = if batch.numbers.is_empty() { "0" } else { self.rng.pick(&["1", "1", "1", "2", "3", "4"]) };
        let gap = usize::from(operation != "0" && self.rng.percent(10));
        batch.numbers.extend(std::iter::repeat_n(self.last_number, 1 + gap));
        let on_gap = if batch.id.is_multiple_of(2) { "ok" } else { "fail" };
        let reply = format!("fast.{}.2.{on_gap}.{}.{operation}.$FI", batch.id, batch.numbers.len());
        self.fast_batch = Some(batch).filter(|_| !matches!(operation, "2" | "3"));
        self.send_draft(InboundKind::Publish, &draft, &draft.subject, reply);
    }

    /// Delivers messages of an origin, after attaching a consumer there if the leader has none.
    fn feed_source(&mut self, reference: &Reference, moment: &Moment) {
        let Some(source) = self.sources.get(self.rng.below(self.sources.len().max(1))) else { return };
        let key = source.key;
        let mut feed = self.feeds.remove(&key).unwrap_or_else(|| Feed::new(key, &mut self.rng));
        if !feed.is_attached {
            let command = feed.connect(source, !reference.config().mirror.is_null(), &mut self.rng);
            self.command(command);
        }
        let deliveries = if feed.is_attached { self.rng.between(1, 4) } else { 0 };
        for _ in 0..deliveries {
            for notice in feed.draw_notices(moment, &mut self.rng) {
                self.send(InboundKind::Sourced, notice);
            }
            let draft = self.draw_message(reference, moment).with_total(&mut self.rng);
            let reply = feed.draw_reply(&draft.subject, moment, &mut self.rng);
            self.send_draft(InboundKind::Sourced, &draft, &feed.deliver, reply);
        }
        self.feeds.insert(key, feed);
    }

    /// Notes what the entry that `reference` has just applied has done to the mirror or the sources.
    pub fn on_committed(&mut self, reference: &mut Reference) {
        let Ok(QueryReply::Sources(sources)) = reference.query(Query::Sources { like: None }, 0) else { return };
        let has_next_copy = reference.store().has_next_copy();
        let has_swapped = self.has_next_copy && !has_next_copy;
        self.has_next_copy = has_next_copy;
        for (old, new) in self.sources.iter().zip(&sources).filter(|(old, new)| old.key == new.key) {
            self.outcome.adoptions += usize::from(new.has_history && !old.has_history);
            let [old_count, new_count] = [old, new].map(|source| source.removals.parse::<u64>().ok());
            self.outcome.followed_reports += usize::from(old_count.is_some() && new_count > old_count);
            let has_begun_rebuild = new.rebuilds > old.rebuilds;
            self.outcome.rebuilds += usize::from(has_begun_rebuild);
            // Until the swap, a delete removes a message of the old copy.
            if has_begun_rebuild || has_swapped {
                self.acknowledged.on_rebuilt();
                // A delete that is under way may now meet another message than the one that it was drawn for.
                self.deletes.clear();
            }
        }
        self.sources = sources;
    }

    /// Forgets what only the previous leader knew.
    pub fn on_leader_change(&mut self) {
        self.feeds.values_mut().for_each(|feed| feed.is_attached = false);
    }

    fn draw_consumer_name(&mut self) -> String {
        self.consumers.keys().nth(self.rng.below(self.consumers.len().max(1))).cloned().unwrap_or("absent".into())
    }

    fn pull(&mut self) {
        let name = self.draw_consumer_name();
        let has_group = self.consumers.get(&name).is_some_and(|config| config["priority_policy"] != "none");
        let body = json!({
            "batch": self.rng.between(1, 8), "no_wait": self.rng.percent(20), "expires": 2 * SECOND,
            "group": if has_group { PRIORITY_GROUP } else { "" },
        });
        let subject = format!("$JS.API.CONSUMER.MSG.NEXT.{NAME}.{name}");
        self.send(InboundKind::Pull, Request::new(subject, "inbox", body.to_string()));
    }

    fn answer_delivery(&mut self) {
        let Some(subject) = self.unanswered.remove(self.rng.below(self.unanswered.len().max(1))) else { return };
        let answers = ["-NAK", r#"-NAK {"delay":900000000}"#, "+WPI", "+TERM", "+TERM why", "+NXT", "-REQUEUE"];
        let answer = if self.rng.percent(55) { "+ACK" } else { self.rng.pick(&answers) };
        let reply = if answer == "+ACK" { format!("confirm.{subject}") } else { "inbox".into() };
        self.send(InboundKind::Ack, Request::new(subject, &reply, answer));
    }

    /// Sends what a router tells a stream about the receivers of its deliveries.
    fn send_router_notice(&mut self, reference: &mut Reference) {
        let name = self.draw_consumer_name();
        let watch = query(reference, Query::Consumer { name })["watch"].as_u64().unwrap_or(0).to_le_bytes();
        let (kind, payload) = match self.rng.below(10) {
            0 => (InboundKind::InboxGone, watch.to_vec()),
            1 | 2 => (InboundKind::Undelivered, self.watch.to_le_bytes().to_vec()),
            3 => (InboundKind::Pause, vec![self.rng.percent(20).into()]),
            _ => (InboundKind::Interest, [&watch[..], &[self.rng.percent(85).into()]].concat()),
        };
        self.send(kind, Request::new("inbox".into(), "", payload));
    }

    fn change_consumer(&mut self, reference: &mut Reference, moment: &Moment) {
        let (name, rng) = (self.draw_consumer_name(), &mut self.rng);
        let command = match rng.below(20) {
            _ if self.consumers.len() < rng.between(1, CONSUMERS_MAX) => {
                let name = format!("c{}", self.last_number);
                let config = consumer_configs::draw_new(&name, moment, rng);
                self.consumers.insert(name.clone(), config.clone());
                let created = if rng.percent(50) { format_time(moment.now_ns) } else { String::new() };
                json!({"create_consumer": {"name": name, "config": config, "created": created}})
            }
            0..6 => {
                let Some(config) = self.consumers.get_mut(&name) else { return };
                *config = consumer_configs::draw_update(config, moment, rng);
                json!({"create_consumer": {"name": name, "config": config}})
            }
            6..11 => {
                self.consumers.remove(&name);
                json!({"delete_consumer": {"name": name}})
            }
            11..13 => {
                let until_ns = moment.now_ns + rng.below(3000) as i64 * MS - SECOND;
                json!({"pause": {"name": name, "pause_until": format_time(until_ns)}})
            }
            13..16 => json!({"reset": {"name": name, "seq": if rng.percent(50) { moment.draw_seq(rng) } else { 0 }}}),
            16..18 => {
                let backups = query(reference, Query::ConsumerStates { after: String::new(), limit: None });
                let mut states = backups.as_array().into_iter().flatten().map(|backup| &backup["state"]);
                let Some(state) = states.nth(rng.below(2)) else { return };
                self.restored.insert(name.clone());
                json!({"set_state": {"name": name, "state": state}})
            }
            18 => json!({"unpin": {"name": name, "group": PRIORITY_GROUP}}),
            _ if rng.below(2) == 0 => json!({"end_inherited_pulls": {}}),
            _ => json!({"end_pulls": {}}),
        };
        self.command(command);
    }

    fn delete(&mut self, reference: &mut Reference, moment: &Moment) {
        let (drawn, no_erase) = (moment.draw_seq(&mut self.rng), self.rng.percent(30));
        let seq = reference.store().next_from(drawn).unwrap_or(drawn);
        let erased = reference.message(seq).ok().flatten().filter(|_| !no_erase).map(|message| record_start(&message));
        let request_id = self.command(json!({"delete_message": {"seq": seq, "no_erase": no_erase}}));
        self.deletes.insert(request_id, Delete { seq, erased });
    }

    fn purge(&mut self, moment: &Moment) {
        let rng = &mut self.rng;
        let filter = if rng.percent(70) { draw_filter(rng) } else { String::new() };
        let [seq, keep] = [[0, 0], [moment.draw_seq(rng), 0], [0, rng.between(1, 20) as u64]][rng.below(3)];
        self.command(json!({"purge": {"filter": filter, "seq": seq, "keep": keep}}));
    }

    fn back_up(&mut self, reference: &mut Reference) {
        let capture = Query::Capture { id: 1, with_consumers: false, subjects_filter: String::new() };
        self.backup = query(reference, capture);
        reference.release_capture(1);
    }

    /// Loads a batch as a restore or a migration does, and mostly ends the restore.
    fn restore(&mut self, reference: &Reference, moment: &Moment) {
        let (mut archive, mut seq) = (Vec::new(), moment.last_seq);
        for _ in 0..self.rng.between(1, 10) {
            seq += self.rng.between(1, 2) as u64;
            let draft = self.draw_message(reference, moment).with_total(&mut self.rng);
            draft.push_archived(seq, moment.now_ns - self.rng.below(2) as i64 * 7 * SECOND, &mut archive);
        }
        self.inputs.push_back(Input::Restore(archive));
        let first = moment.draw_seq(&mut self.rng);
        let (remove, sources) = (json!([{"first": first, "last": first + 2}]), json!([{"source": 0, "seq": first}]));
        self.command(json!({"end_batch": {"remove": remove, "sources": sources}}));
        if first.is_multiple_of(4) {
            let letter = json!({
                "id": seq, "target": "ABSENT", "seq": first, "consumer": "RESTORED", "deliveries": 2,
                "reason": "terminated", "detail": "", "subject": b"a", "time_ns": moment.now_ns,
                "has_copy": first.is_multiple_of(8), "headers": b"", "payload": b"letter",
            });
            self.command(json!({"end_batch": {"dead_letters": [letter]}}));
        }
        if !self.backup.is_null() && self.rng.percent(60) {
            let (history, supplements) = (&self.backup["history"], &self.backup["supplements"]);
            self.command(json!({"end_batch": {"history": history, "supplements": supplements}}));
        }
        if self.rng.percent(80) {
            self.command(json!({"end_batch": {}}));
        }
    }

    /// Loads plain messages of about `bytes` in all.
    pub fn load(&mut self, bytes: usize, moment: &Moment) {
        let (mut archive, mut seq) = (Vec::new(), moment.last_seq);
        while archive.len() < bytes {
            seq += 1;
            Draft::plain(self.next_number(), &mut self.rng).push_archived(seq, moment.now_ns, &mut archive);
        }
        self.inputs.push_back(Input::Restore(archive));
    }

    /// Reads fill caches and load indexes on one replica only, which must not change what it computes.
    fn read(&mut self, moment: &Moment) {
        let (name, rng) = (self.draw_consumer_name(), &mut self.rng);
        let (seq, time) = (moment.draw_seq(rng), format_time(moment.now_ns - rng.below(9000) as i64 * MS));
        let query = match rng.below(12) {
            0 => json!({"info": {"deleted_details": true, "subjects_filter": draw_filter(rng)}}),
            1 => json!({"config": {}}),
            2 => json!({"message": {"seq": seq, "next_by_subj": draw_filter(rng)}}),
            3 => json!({"message": {"last_by_subj": draw_subject(rng)}}),
            4 => json!({"consumer": {"name": name}}),
            5 => json!({"consumers": {}}),
            6 if seq.is_multiple_of(2) => json!({"last_consumer_deletion": {}}),
            6 => json!({"consumer_definitions": {"after": "", "limit": 2}}),
            7 if seq.is_multiple_of(2) => json!({"consumer_states": {}}),
            7 => {
                self.query(json!({"capture": {"id": 1, "with_consumers": true}}));
                json!({"captured_consumers": {"capture": 1, "limit": 2}})
            }
            8 => json!({"sequences": {"first": 0, "last": seq, "limit": 50}}),
            9 => json!({"sources": {}}),
            kind => {
                let by_subject = json!({"multi_last": [draw_filter(rng)], "up_to_seq": seq});
                let body = if kind == 10 { by_subject } else { json!({"start_time": time, "batch": 3}) };
                let request = Request::new(format!("$JS.API.DIRECT.GET.{NAME}"), "inbox", body.to_string());
                return self.send(InboundKind::DirectGet, request);
            }
        };
        self.query(query);
    }

    fn query(&mut self, query: Value) {
        self.outcome.drawn.add_fields("query", &query);
        self.inputs.push_back(Input::Query(serde_json::from_value(query).expect("the query is well-formed")));
    }

    /// Takes the leader's output. `reference` is given if it has applied the same entries as the leader.
    pub fn receive(&mut self, out: &mut Effects, mut reference: Option<&mut Reference>) -> Result<(), String> {
        for message in decode_messages(&std::mem::take(&mut out.outgoing)).filter(|message| !message.is_probe) {
            self.receive_message(&message, reference.as_deref_mut())?;
        }
        for (request_id, response) in out.responses.drain(..) {
            if let Some(Delete { seq, erased }) = self.deletes.remove(&request_id).filter(|_| response.is_ok()) {
                self.outcome.erased += usize::from(erased.is_some());
                self.acknowledged.on_deleted(seq, erased);
            }
        }
        for event in out.events.drain(..) {
            match event.kind {
                NotificationKind::Inactive if self.consumers.remove(&event.consumer).is_some() => {
                    self.command(json!({"delete_consumer": {"name": event.consumer}}));
                }
                _ => {
                    if let Some(feed) = self.feeds.get_mut(&event.source) {
                        feed.on_event(&event);
                    }
                }
            }
        }
        Ok(())
    }

    fn receive_message(
        &mut self,
        message: &OutgoingMessage<'_>,
        reference: Option<&mut Reference>,
    ) -> Result<(), String> {
        let [subject, reply] = [message.subject, message.reply].map(String::from_utf8_lossy);
        if let Some(number) = subject.strip_prefix("ack.").and_then(|number| number.parse().ok()) {
            let (Some(numbers), Ok(response)) = (self.awaited.remove(&number), serde_json::from_slice(message.payload))
            else {
                return Ok(());
            };
            match self.acknowledged.on_pub_ack(&numbers, &response)? {
                true => self.outcome.acknowledged += 1,
                false => self.outcome.refused += 1,
            }
        } else if let Some((ack_subject, reference)) = subject.strip_prefix("confirm.$JS.ACK.").zip(reference) {
            self.outcome.confirmed_acks += 1;
            if ack_subject.split('.').nth(1).is_some_and(|name| !self.restored.contains(name)) {
                return check_confirmed(ack_subject, reference);
            }
        } else if subject.strip_prefix(DEAD_LETTER_PREFIX) == Some(NAME) && self.rng.percent(80) {
            self.send(InboundKind::DeadLetter, Request::new(subject.into(), "", message.payload));
        } else if reply.starts_with("$JS.ACK.") {
            self.watch = message.watch;
            self.unanswered.extend(reply.split('@').next().map(String::from));
            self.unanswered.drain(..self.unanswered.len().saturating_sub(UNANSWERED_MAX));
        } else if let Some(request) = flow_control_request(&reply, message.headers) {
            // The response acknowledges some delivery, if the consumer has the `flow_control` ack policy.
            let tokens: Vec<&str> = self.unanswered.back().map_or("", String::as_str).split('.').collect();
            let [seq, consumer_seq] = [5, 6].map(|at| tokens.get(at).copied().unwrap_or("0"));
            let headers = format!("NATS/1.0\r\nNats-Last-Consumer: {consumer_seq}\r\nNats-Last-Stream: {seq}\r\n\r\n");
            self.send(InboundKind::FlowControl, Request { headers, ..Request::new(request, "", "") });
        }
        Ok(())
    }
}

/// Returns the subject on which a flow control request, or a heartbeat that repeats one, is answered.
fn flow_control_request(reply: &str, headers: &[u8]) -> Option<String> {
    let headers = String::from_utf8_lossy(headers);
    let stalled = headers.lines().find_map(|line| line.strip_prefix("Nats-Consumer-Stalled: "));
    Some(stalled.unwrap_or(reply)).filter(|subject| subject.starts_with("$JS.FC.")).map(String::from)
}

/// Fails if the log still has a delivery pending whose ack was confirmed. `subject` starts with the stream's name.
fn check_confirmed(subject: &str, reference: &mut Reference) -> Result<(), String> {
    let [_, name, _, seq, consumer_seq, ..] = subject.split('.').collect::<Vec<_>>()[..] else { return Ok(()) };
    let backups = query(reference, Query::ConsumerStates { after: String::new(), limit: None });
    let backup = backups.as_array().into_iter().flatten().find(|backup| backup["name"] == name);
    let is_pending = |backup: &&Value| {
        // A backup lists a dead letter as pending, without a time.
        let delivery = &backup["state"]["pending"][seq];
        delivery["Sequence"].as_u64().is_some_and(|own| consumer_seq.parse() == Ok(own)) && delivery["Timestamp"] != 0
    };
    match backup.filter(|backup| backup["config"]["ack_policy"] == "explicit").filter(is_pending) {
        Some(backup) => Err(format!("the ack {subject} was confirmed, but the log has {}", backup["state"])),
        None => Ok(()),
    }
}
