//! Three replicas that share a log and a bucket, and a fourth that frees nothing and so knows every message.

use std::collections::{BTreeMap, BTreeSet};

use natsfleet_core::collections::hash::Rng;
use serde_json::{json, Value};

use crate::api::{StreamConfig, TierView};
use crate::entry::{EntryBuilder, InboundMessage};
use crate::repair::{GroupView, Repair};
use crate::store::{import, ChunkCipher, FetchError, MemoryBlocks, ObjectKey, STEP_WORK};
use crate::stream::tests::{config, setup, text, SECOND};
use crate::stream::{decode_messages, Effects, InboundKind, Stream};
use crate::tier::{TierContext, TierSettings, Transfer};

pub(super) const ROUND_NS: i64 = SECOND / 20;
const BLOCK_BYTES: u32 = 2000;
pub(super) type Replica = Stream<MemoryBlocks>;
/// A message's time, subject, headers and payload.
pub(super) type Content = (i64, Vec<u8>, Vec<u8>, Vec<u8>);

struct XorCipher;

impl ChunkCipher for XorCipher {
    fn encrypt(&self, key: &ObjectKey, number: usize, chunk: &mut Vec<u8>) -> Result<(), String> {
        for byte in chunk {
            *byte ^= key.0[0] ^ number as u8;
        }
        Ok(())
    }

    fn decrypt(&self, key: &ObjectKey, number: usize, chunk: &mut Vec<u8>) -> Result<(), String> {
        self.encrypt(key, number, chunk)
    }
}

pub(super) fn tiered(tier: &str, keep_local: &str, mut extra: Value) -> StreamConfig {
    extra["metadata"] = json!({"natsfleet.tier": tier, "natsfleet.tier.keep_local": keep_local});
    config(extra)
}

fn open(config: StreamConfig, blocks: MemoryBlocks) -> Replica {
    let (stream, report) = Stream::open(setup(), config, blocks).unwrap();
    assert!(report.warnings.iter().all(|warning| warning.contains("corrupt")), "{:?}", report.warnings);
    stream
}

pub(super) struct World {
    pub replicas: Vec<Replica>,
    pub model: Replica,
    pub leader: usize,
    pub ctx: TierContext,
    /// The objects by tier and name.
    pub bucket: BTreeMap<(String, String), Vec<u8>>,
    /// Requests fail, lose their response or are delayed, entries are lost and followers lag, each at this rate.
    pub fault_percent: u32,
    /// No request ends.
    pub hangs: bool,
    pub in_flight: Vec<(usize, Transfer)>,
    pub gets: usize,
    pub gets_in_flight_max: usize,
    pub out: Effects,
    pub now_ns: i64,
    pub rng: Rng,
    log: Vec<Vec<u8>>,
    due_ns: [Option<i64>; 3],
}

impl World {
    pub fn new(seed: u64, config: StreamConfig) -> Self {
        let new = || open(config.clone(), MemoryBlocks::with_blocks_of(BLOCK_BYTES));
        let settings = TierSettings { owner: 7, object_bytes: 4000, upload_delay_ns: 0, delete_delay_ns: SECOND };
        let mut world = Self {
            replicas: vec![new(), new(), new()],
            model: new(),
            leader: 0,
            ctx: TierContext { settings, may_upload: true, cache_bytes_max: 48 << 20, ..TierContext::default() },
            bucket: BTreeMap::new(),
            fault_percent: 0,
            hangs: false,
            in_flight: Vec::new(),
            gets: 0,
            gets_in_flight_max: 0,
            out: Effects::default(),
            now_ns: SECOND,
            rng: Rng::new(seed),
            log: Vec::new(),
            due_ns: [None; 3],
        };
        world.elect(0);
        world
    }

    pub fn leader(&mut self) -> &mut Replica {
        &mut self.replicas[self.leader]
    }

    pub fn view(&self) -> TierView {
        self.replicas[self.leader].tier_view().unwrap_or_default()
    }

    fn is_faulty(&mut self) -> bool {
        self.rng.below(100) < self.fault_percent
    }

    /// The node's settings have changed.
    pub fn wake_all(&mut self) {
        self.due_ns = [Some(0); 3];
    }

    pub fn elect(&mut self, at: usize) {
        self.replicas[self.leader].set_leader(false, self.now_ns, &mut self.out);
        self.out.propose.clear();
        self.catch_up(at);
        self.leader = at;
        self.replicas[at].set_leader(true, self.now_ns, &mut self.out);
    }

    /// No entry may wait for the tier, so this must work whatever the tier does.
    fn catch_up(&mut self, at: usize) {
        let replica = &mut self.replicas[at];
        for index in replica.applied()..self.log.len() as u64 {
            replica.apply(index + 1, &self.log[index as usize], &mut self.out);
            assert_eq!((replica.stall(), replica.applied()), (None, index + 1));
        }
    }

    fn commit(&mut self, entry: EntryBuilder) {
        let data = entry.into_bytes();
        self.model.apply(self.log.len() as u64 + 1, &data, &mut Effects::default());
        self.log.push(data);
        self.catch_up(self.leader);
    }

    pub fn commit_proposals(&mut self) {
        if !self.out.propose.is_empty() {
            let mut entry = EntryBuilder::new(self.now_ns);
            entry.push_records(&std::mem::take(&mut self.out.propose));
            self.commit(entry);
        }
    }

    pub fn publish(&mut self, subject: &str, headers: &str, payload: &[u8]) {
        let headers = if headers.is_empty() { String::new() } else { format!("NATS/1.0\r\n{headers}\r\n\r\n") };
        let mut run = Vec::new();
        InboundMessage { tag: 0, subject: subject.as_bytes(), reply: b"", headers: headers.as_bytes(), payload }
            .write(&mut run);
        let mut entry = EntryBuilder::new(self.now_ns);
        entry.push_publishes(&run);
        self.commit(entry);
    }

    /// Returns bytes that no compression shortens.
    pub fn random_bytes(&mut self, length: usize) -> Vec<u8> {
        (0..length).map(|_| self.rng.below(256) as u8).collect()
    }

    pub fn command(&mut self, command: Value) -> Option<Value> {
        let command = serde_json::from_value(command).unwrap();
        self.replicas[self.leader].submit_command(command, 1, self.now_ns, &mut self.out);
        self.commit_proposals();
        self.out.responses.pop()?.1.ok().map(|reply| json!(reply))
    }

    pub fn update(&mut self, config: StreamConfig) {
        self.command(json!({"update": {"config": config}})).unwrap();
    }

    pub fn inject(&mut self, kind: InboundKind, subject: &str, body: &str) {
        let (subject, payload) = (subject.as_bytes(), body.as_bytes());
        let message = InboundMessage { tag: 0, subject, reply: b"inbox", headers: b"", payload };
        self.replicas[self.leader].handle_inbound(kind, message, self.now_ns, &mut self.out);
    }

    pub fn direct_get(&mut self, request: Value) {
        self.inject(InboundKind::DirectGet, "$JS.API.DIRECT.GET.S", &request.to_string());
    }

    /// Takes the headers and payloads that were sent to the inbox.
    pub fn take_sent(&mut self) -> Vec<(String, Vec<u8>)> {
        let outgoing = std::mem::take(&mut self.out.outgoing);
        let sent = decode_messages(&outgoing).filter(|message| !message.is_probe && message.subject == b"inbox");
        sent.map(|message| (text(message.headers), message.payload.to_vec())).collect()
    }

    /// Reopens a replica after `change` has had its files. It has lost what it had not checkpointed.
    pub fn restart(&mut self, at: usize, change: impl FnOnce(&mut MemoryBlocks)) {
        let old = self.replicas.remove(at);
        let config = old.config().clone();
        let mut blocks = old.into_blocks();
        change(&mut blocks);
        self.replicas.insert(at, open(config, blocks));
        if at == self.leader {
            self.elect(at);
        }
    }

    /// Replaces a follower with a snapshot of the leader, and returns the size of that.
    pub fn install_snapshot(&mut self, at: usize) -> usize {
        let leader = self.leader();
        let mut export = leader.export().unwrap();
        let mut blocks = MemoryBlocks::with_blocks_of(BLOCK_BYTES);
        let mut bytes = 0;
        while let Some(chunk) = leader.next_chunk(&mut export, 700).unwrap() {
            assert!(import(&mut blocks, &chunk).unwrap());
            bytes += chunk.len();
        }
        leader.end_export(export);
        self.replicas[at] = open(self.model.config().clone(), blocks);
        self.replicas[at].checkpoint().unwrap();
        bytes
    }

    /// Lets some time pass, in which each replica does what is due and the requests of the previous round end.
    pub fn round(&mut self) {
        self.now_ns += ROUND_NS;
        for (at, transfer) in std::mem::take(&mut self.in_flight) {
            if self.hangs || self.is_faulty() {
                self.in_flight.push((at, transfer));
            } else {
                self.perform(at, transfer);
            }
        }
        for at in 0..self.replicas.len() {
            if at == self.leader || !self.is_faulty() {
                self.run_replica(at);
            }
        }
        let gets = self.in_flight.iter().filter(|(_, transfer)| matches!(transfer, Transfer::Get(_))).count();
        self.gets_in_flight_max = self.gets_in_flight_max.max(gets);
        self.replicas[self.leader].tick(self.now_ns, &mut self.out);
        self.replicas[self.leader].deliver(self.now_ns, &mut self.out);
        if self.is_faulty() {
            self.out.propose.clear();
        }
        self.commit_proposals();
        self.detach_if_recalled();
    }

    fn run_replica(&mut self, at: usize) {
        self.catch_up(at);
        self.ctx.nonce = self.rng.next_u64();
        let replica = &mut self.replicas[at];
        if replica.has_tier_news() || self.due_ns[at].is_some_and(|due_ns| due_ns <= self.now_ns) {
            let step = replica.step_tier(&self.ctx, self.now_ns, &mut self.out);
            assert!(!replica.has_tier_news(), "the caller would never rest");
            self.due_ns[at] = step.due_ns;
            self.in_flight.extend(step.transfers.into_iter().map(|transfer| (at, transfer)));
            if step.wants_checkpoints {
                replica.checkpoint().unwrap();
            }
        }
        replica.continue_applying(replica.store().begin_step(STEP_WORK), &mut self.out);
        if replica.store().is_erasing() {
            replica.checkpoint().unwrap();
        }
        // A rewrite stays in progress until the next round.
        replica.finish_rewrite(true);
        replica.start_rewrite(false);
    }

    fn perform(&mut self, at: usize, transfer: Transfer) {
        let is_performed = !self.is_faulty();
        let response = if is_performed && !self.is_faulty() { Ok(()) } else { Err("the tier is down".to_string()) };
        let is_garbled = self.is_faulty();
        let replica = &mut self.replicas[at];
        match transfer {
            Transfer::Put(draft) => {
                let id = draft.id.clone();
                let key = self.ctx.encrypts.then_some(ObjectKey([0x80 | id.nonce as u8; 32]));
                let (bytes, layout) = draft.encode(key, &XorCipher).unwrap();
                if is_performed {
                    assert!(self.bucket.insert((id.tier.to_string(), id.name()), bytes).is_none());
                }
                replica.on_put(&id, response.map(|()| layout), self.now_ns);
            }
            Transfer::Get(fetch) => {
                self.gets += 1;
                let (id, range) = (&fetch.place.object, &fetch.place.bytes);
                let result = response.map_err(FetchError::Unavailable).and_then(|()| {
                    let object = self.bucket.get(&(id.tier.to_string(), id.name())).ok_or(FetchError::Missing)?;
                    let mut bytes = object[range.start as usize..range.end as usize].to_vec();
                    bytes[0] ^= u8::from(is_garbled);
                    fetch.place.decode(bytes, &XorCipher).ok_or(FetchError::Damaged)
                });
                replica.on_fetched(&fetch, result, self.now_ns);
                replica.on_loaded();
            }
            Transfer::Delete(id) => {
                if is_performed {
                    self.bucket.remove(&(id.tier.to_string(), id.name()));
                }
                replica.on_deleted(&id, response, self.now_ns);
            }
            Transfer::Forget(_) => {}
        }
    }

    /// Fails the puts and deletes in flight.
    pub fn fail_requests(&mut self) {
        for (at, transfer) in std::mem::take(&mut self.in_flight) {
            match transfer {
                Transfer::Put(draft) => self.replicas[at].on_put(&draft.id, Err("refused".into()), self.now_ns),
                Transfer::Delete(id) => self.replicas[at].on_deleted(&id, Err("refused".into()), self.now_ns),
                Transfer::Get(_) | Transfer::Forget(_) => {}
            }
        }
    }

    /// Does what the control plane does while tiering is being turned off.
    fn detach_if_recalled(&mut self) {
        let view = self.view();
        let recalled = |replica: &Replica| replica.tier_view().map_or(0, |view| view.recalled);
        let is_agreed = self.replicas.iter().all(|replica| recalled(replica) == view.recalled);
        if view.objects > view.undeleted_objects && view.recalled > 0 && is_agreed {
            self.replicas[self.leader].detach_tier(view.recalled, &mut self.out);
        }
    }

    /// Deletes what a replica calls orphans, as the control plane does.
    pub fn collect(&mut self, at: usize) {
        let names = self.bucket.keys().map(|(_, name)| name.clone()).collect();
        let orphans = BTreeSet::from_iter(self.replicas[at].find_orphans(self.ctx.settings.owner, names));
        self.bucket.retain(|(_, name), _| !orphans.contains(name));
    }

    pub fn run_for(&mut self, duration_ns: i64) {
        for _ in 0..duration_ns / ROUND_NS {
            self.round();
        }
    }

    pub fn run_until(&mut self, description: &str, mut condition: impl FnMut(&mut Self) -> bool) {
        for _ in 0..4000 {
            if condition(self) {
                return;
            }
            self.round();
        }
        panic!(
            "timed out waiting for {description}: {:?}",
            Vec::from_iter(self.replicas.iter().map(Stream::tier_view))
        );
    }

    /// Waits until no replica has a block, and the files are gone.
    pub fn free_all(&mut self) {
        self.run_until("freed blocks", |world| {
            world.replicas.iter().all(|replica| replica.applied() == world.model.applied() && replica.bytes() == 0)
        });
        for replica in &mut self.replicas {
            replica.checkpoint().unwrap();
            replica.checkpoint().unwrap();
        }
    }

    pub fn repair(&mut self, at: usize) {
        let mut repair = Repair::new(1, 0);
        let alone = GroupView { term: 1, is_leader: at == self.leader, peers: Vec::new() };
        self.run_until("the repair", |world| {
            repair.poll(&mut world.replicas[at], &alone, world.now_ns as u64, &mut world.out);
            !world.replicas[at].needs_repair()
        });
    }

    /// Checks that a replica yields exactly the messages of the model.
    pub fn check_messages(&mut self, at: usize) {
        self.catch_up(at);
        assert_eq!(self.replicas[at].store().check_invariants(), Ok(()));
        for seq in 1..=self.model.store().totals().last_seq {
            self.run_until("a message", |world| read(&mut world.replicas[at], seq).is_some());
            self.catch_up(at);
            assert_eq!(read(&mut self.replicas[at], seq), read(&mut self.model, seq), "{seq}");
        }
    }
}

/// Returns `None` while the message is unreadable.
pub(super) fn read(replica: &mut Replica, seq: u64) -> Option<Option<Content>> {
    let message = replica.message(seq).ok()?;
    Some(message.map(|m| (m.time_ns, m.subject.to_vec(), m.headers.to_vec(), m.payload.to_vec())))
}
