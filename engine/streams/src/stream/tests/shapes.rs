//! A small form of `bench.shapes` that counts work: each operation against each shape, at two sizes.
//!
//! No step may exceed its budget, and the work may grow no faster than what the operation removes, sends or lists.

use super::*;
use crate::query::Freshness;

const SIZES: [u64; 2] = [500, 5000];
const STEP: u64 = 2000;
/// A step ends after the message or the attempt that has used it up.
const STEP_MAX: u64 = STEP + 1000;
/// Work up to this counts as constant.
const SMALL_WORK: u64 = 1000;
/// Subjects are `a.{tenth}.{group}.{key}`, and a group has so many.
const GROUP: u64 = 100;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Shape {
    Messages,
    Subjects,
    Consumers,
    Ids,
    Unacked,
}

#[derive(Debug)]
enum Operation {
    Publish {
        header: &'static str,
    },
    Command(Value),
    Update(Value),
    /// Creates a consumer with these settings, and pulls ten messages.
    Consume(Value),
    Query(Value),
    Get(Value),
    ChangeLeader,
}

#[derive(Debug)]
struct Cost {
    work: u64,
    result: u64,
}

fn settings(shape: Shape) -> Value {
    json!({"allow_rollup_hdrs": true, "allow_msg_ttl": true, "max_msgs_per_subject": if shape == Shape::Subjects { 1 } else { -1 }})
}

fn merged(mut base: Value, extra: &Value) -> Value {
    base.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
    base
}

fn create_consumer(name: &str, extra: &Value) -> Value {
    let base = json!({"ack_policy": "explicit", "ack_wait": 3600 * SECOND, "max_waiting": 4, "max_ack_pending": -1});
    json!({"create_consumer": {"name": name, "config": merged(base, extra)}})
}

fn push_publish(run: &mut Vec<u8>, subject: &str, header: &str) {
    let headers = if header.is_empty() { String::new() } else { format!("NATS/1.0\r\n{header}\r\n\r\n") };
    InboundMessage { subject: subject.as_bytes(), headers: headers.as_bytes(), ..InboundMessage::default() }.write(run);
}

/// Returns the log that builds a shape.
fn build(shape: Shape, size: u64) -> Vec<Vec<u8>> {
    let (mut harness, mut run) = (Harness::new(settings(shape)), Vec::new());
    let subjects = if matches!(shape, Shape::Subjects | Shape::Consumers) { size } else { 2 * GROUP };
    harness.command(create_consumer("c", &json!({}))).unwrap();
    for number in 0..if shape == Shape::Consumers { size / GROUP } else { 0 } {
        let filter = json!({"filter_subject": format!("a.{}.{number}.*", number % 10)});
        harness.command(create_consumer(&format!("c{number}"), &filter)).unwrap();
    }
    for number in 0..size {
        let subject = format!("a.{}.{}.{}", number % 10, number % subjects / GROUP, number % GROUP / 10);
        push_publish(
            &mut run,
            &subject,
            &if shape == Shape::Ids { format!("Nats-Msg-Id: {number}") } else { String::new() },
        );
    }
    let mut entry = EntryBuilder::new(harness.now_ns);
    entry.push_publishes(&run);
    harness.commit(entry);
    if shape == Shape::Unacked {
        assert_eq!(harness.fetch(&json!({"batch": size}).to_string()).len() as u64, size);
    }
    harness.log
}

/// A leader whose calls are checked against the budget of a step.
struct Stepper {
    harness: Harness,
    context: String,
}

impl Stepper {
    fn new(shape: Shape, log: &[Vec<u8>], context: String) -> Self {
        let (mut stream, _) = Stream::open(setup(), config(settings(shape)), MemoryBlocks::default()).unwrap();
        (1..).zip(log).for_each(|(index, data)| stream.apply(index, data, &mut Effects::default()));
        stream.set_step_work(STEP);
        let harness = Harness { stream, now_ns: 3 * SECOND, out: Effects::default(), log: Vec::new(), request_id: 0 };
        let mut stepper = Self { harness, context };
        stepper.step(|harness| harness.stream.set_leader(true, harness.now_ns, &mut harness.out));
        stepper.settle();
        stepper
    }

    fn step(&mut self, call: impl FnOnce(&mut Harness)) {
        let before = self.harness.stream.store().work();
        call(&mut self.harness);
        let work = self.harness.stream.store().work() - before;
        assert!(work <= STEP_MAX, "{}: a step took {work}", self.context);
    }

    fn commit(&mut self, entry: EntryBuilder) {
        let data = entry.into_bytes().into();
        self.step(|Harness { stream, out, .. }| {
            stream.apply_within(stream.store().begin_step(STEP), stream.applied() + 1, &data, out)
        });
    }

    fn command(&mut self, command: Value) {
        let Harness { stream, now_ns, out, .. } = &mut self.harness;
        stream.submit_command(serde_json::from_value(command).unwrap(), 1, *now_ns, out);
        self.settle();
        assert!(matches!(self.harness.out.responses.pop(), Some((1, Ok(_)))), "{}", self.context);
    }

    /// Does what the worker would, until the stream is idle.
    fn settle(&mut self) {
        loop {
            while self.harness.stream.is_busy() || self.harness.stream.is_reading() {
                self.step(|Harness { stream, out, .. }| stream.continue_applying(stream.store().begin_step(STEP), out));
            }
            self.step(|Harness { stream, now_ns, out, .. }| stream.tick(*now_ns, out));
            self.step(|Harness { stream, now_ns, out, .. }| stream.deliver(*now_ns, out));
            let Harness { stream, now_ns, out, .. } = &mut self.harness;
            if !out.propose.is_empty() {
                let mut entry = EntryBuilder::new(*now_ns);
                entry.push_records(&std::mem::take(&mut out.propose));
                self.commit(entry);
            } else if stream.next_due_ns() != Some(i64::MIN) {
                return;
            }
        }
    }

    fn run(mut self, shape: Shape, operation: &Operation) -> Cost {
        let (work, messages) = (self.harness.stream.store().work(), self.harness.stream.messages());
        let mut listed = 0;
        match operation {
            Operation::Publish { header } => {
                let (mut entry, mut run) = (EntryBuilder::new(self.harness.now_ns), Vec::new());
                push_publish(&mut run, "a.3.1.7", header);
                entry.push_publishes(&run);
                self.commit(entry);
            }
            Operation::Command(command) => self.command(command.clone()),
            Operation::Update(change) => {
                self.command(json!({"update": {"config": config(merged(settings(shape), change))}}))
            }
            Operation::Consume(extra) => {
                self.command(create_consumer("new", extra));
                self.step(|harness| harness.inject(InboundKind::Pull, "$JS.API.CONSUMER.MSG.NEXT.S.new", "r", b"10"));
            }
            Operation::Query(query) => {
                let query = serde_json::from_value(query.clone()).unwrap();
                let mut result = None;
                self.step(|harness| result = harness.stream.start_query(query, 2, harness.now_ns));
                self.settle();
                let result = result.or_else(|| self.harness.stream.take_answer(2));
                listed = json!(result.unwrap().unwrap())["total"].as_u64().unwrap_or(1);
            }
            Operation::Get(body) => self.step(|harness| {
                let (subject, body) = (b"$JS.API.DIRECT.GET.S", body.to_string());
                let request = InboundMessage { subject, reply: b"r", payload: body.as_bytes(), ..Default::default() };
                harness.stream.direct_get(&request, Freshness::Current, &mut harness.out).unwrap();
            }),
            Operation::ChangeLeader => [false, true].into_iter().for_each(|leads| {
                self.step(|harness| harness.stream.set_leader(leads, harness.now_ns, &mut harness.out))
            }),
        }
        self.settle();
        let Harness { stream, out, .. } = &self.harness;
        let result = listed + decode_messages(&out.outgoing).count() as u64 + messages.abs_diff(stream.messages());
        Cost { work: stream.store().work() - work, result }
    }
}

/// Returns the operations that take a filter.
fn filtered_operations(filter: &str) -> Vec<Operation> {
    let consume = |policy| Operation::Consume(json!({"filter_subject": filter, "deliver_policy": policy}));
    vec![
        Operation::Query(json!({"info": {"subjects_filter": filter}})),
        Operation::Query(json!({"message": {"last_by_subj": filter}})),
        Operation::Query(json!({"message": {"seq": 50, "next_by_subj": filter}})),
        Operation::Get(json!({"last_by_subj": filter})),
        Operation::Get(json!({"seq": 1, "batch": 10, "next_by_subj": filter})),
        Operation::Get(json!({"multi_last": [filter]})),
        Operation::Command(json!({"purge": {"filter": filter}})),
        consume("all"),
        consume("last"),
        consume("new"),
        consume("last_per_subject"),
    ]
}

fn unfiltered_operations() -> Vec<Operation> {
    let expectation = "Nats-Expected-Last-Subject-Sequence: 1\r\nNats-Expected-Last-Subject-Sequence-Subject: a.3.1.*";
    let headers = ["", "Nats-Msg-Id: 7", "Nats-TTL: 1h", "Nats-Rollup: sub", "Nats-Rollup: all", expectation];
    let commands = [
        json!({"purge": {}}),
        json!({"purge": {"keep": 10}}),
        json!({"purge": {"seq": 100}}),
        json!({"delete_message": {"seq": 100, "no_erase": true}}),
        json!({"reset": {"name": "c"}}),
        json!({"delete_consumer": {"name": "c"}}),
    ];
    let changes = [
        json!({"description": "new"}),
        json!({"max_msgs": 10}),
        json!({"max_bytes": 1000}),
        json!({"max_age": SECOND}),
    ];
    let queries = [json!({"info": {}}), json!({"consumer": {"name": "c"}})];
    let publishes = headers.into_iter().map(|header| Operation::Publish { header });
    let others = changes.map(Operation::Update).into_iter().chain(queries.map(Operation::Query));
    publishes.chain(commands.map(Operation::Command)).chain(others).chain([Operation::ChangeLeader]).collect()
}

fn check(shape: Shape) {
    let logs = SIZES.map(|size| build(shape, size));
    let measure = |log: &[Vec<u8>], operation: &Operation| {
        Stepper::new(shape, log, format!("{shape:?}, {operation:?}")).run(shape, operation)
    };
    for operation in ["a.3.1.7", "a.3.1.*"].into_iter().flat_map(filtered_operations).chain(unfiltered_operations()) {
        let [small, large] = [&logs[0], &logs[1]].map(|log| measure(log, &operation));
        let growth = large.result.div_ceil(small.result.max(1)).max(1);
        assert!(
            large.work <= (small.work * growth * 2).max(SMALL_WORK),
            "{shape:?}, {operation:?}: {small:?} {large:?}"
        );
    }
    measure(&logs[1], &Operation::Query(json!({"consumer_states": {}})));
    // These filters may have to visit every subject, so only their steps are checked.
    for operation in ["a.*.*.7", "a.*.>"].into_iter().flat_map(filtered_operations) {
        measure(&logs[1], &operation);
    }
}

#[test]
fn many_messages() {
    check(Shape::Messages);
}

#[test]
fn many_subjects() {
    check(Shape::Subjects);
}

#[test]
fn many_consumers() {
    check(Shape::Consumers);
}

#[test]
fn many_message_ids() {
    check(Shape::Ids);
}

#[test]
fn many_unacknowledged_messages() {
    check(Shape::Unacked);
}
