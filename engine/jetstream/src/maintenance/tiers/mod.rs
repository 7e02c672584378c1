//! Runs the tiering of the node's streams, and shares the node's memory and uploads among them.
//! See `docs/design/tiers.md`.
//!
//! A stream has a job only while it has something to do in its tier, or a timer for that.

mod requests;
mod transfers;

use std::collections::BTreeSet;
use std::sync::Arc;

use natsfleet_driver::host::fill_random;
use natsfleet_driver::steps::Activity;
use natsfleet_streams::tier::{TierContext, TierSettings, TierStep};

pub(crate) use self::requests::Answer;
use self::requests::Requests;
use self::transfers::Client;
use super::checkpoints::Checkpoints;
use crate::clock::Clock;
use crate::exchange::events::EventQueue;
use crate::interface::ObjectRequest;
use crate::replicas::jobs::HasPart;
use crate::replicas::table::Replicas;
use crate::scheduler::{Event, Signals, Wait};
use crate::storage::directories::StreamDirs;
use crate::storage::encryption::Keys;

/// The uploads to one tier that a node has in memory at once.
const UPLOADS_MAX: usize = 4;
/// The memory for the decoded chunks of all streams, and the range of one stream's share.
const CACHE_BYTES: usize = 128 << 20;
const SHARE_BYTES_MIN: usize = 2 << 20;
const SHARE_BYTES_MAX: usize = 48 << 20;
/// A stream that has a share of the node does a step this often, so that it gives that up also if it was removed.
const SHARING_NS: u64 = 1_000_000_000;

/// A stream that uploads to a tier, or waits for its turn.
struct Uploader {
    group: u32,
    tier: Box<str>,
}

/// The node's part in tiered storage.
pub(crate) struct Tiers {
    /// `None` unless the control plane serves requests.
    settings: Option<TierSettings>,
    full_accounts: BTreeSet<u32>,
    /// The streams that have a job.
    active: BTreeSet<u32>,
    /// The streams that have chunks in memory.
    reading: BTreeSet<u32>,
    /// The streams of which the control plane may have cached something.
    cached: BTreeSet<u32>,
    /// In the order in which they have asked. The first ones of each tier may upload.
    uploaders: Vec<Uploader>,
    requests: Requests,
    dirs: StreamDirs,
    keys: Keys,
    signals: Signals,
    clock: Clock,
}

impl Tiers {
    pub(crate) fn new(dirs: StreamDirs, keys: Keys, signals: Signals, clock: Clock, events: Arc<EventQueue>) -> Self {
        Self {
            settings: None,
            full_accounts: BTreeSet::new(),
            active: BTreeSet::new(),
            reading: BTreeSet::new(),
            cached: BTreeSet::new(),
            uploaders: Vec::new(),
            requests: Requests::new(events),
            dirs,
            keys,
            signals,
            clock,
        }
    }

    /// Call `wake_all` afterwards.
    pub(crate) fn configure(&mut self, settings: TierSettings, full_accounts: Vec<u32>) {
        self.settings = Some(settings);
        self.full_accounts = full_accounts.into_iter().collect();
    }

    pub(crate) fn owner(&self) -> u64 {
        self.settings.map_or(0, |settings| settings.owner)
    }

    /// Responds to `request_id` as soon as there are requests for the control plane.
    pub(crate) fn await_requests(&mut self, request_id: u64) {
        self.requests.set_poll(request_id);
    }

    /// Passes the new requests to the control plane. Call once in each iteration.
    #[inline]
    pub(crate) fn hand_out_requests(&mut self) {
        self.requests.hand_out();
    }

    pub(crate) fn finish_request(&mut self, id: u64, answer: Answer) {
        self.requests.finish(id, answer);
        self.signals.raise(Event::Answered(id));
    }

    /// Empties the control plane's cache of a replica that is removed or replaced, and so misses some secure deletes.
    pub(crate) fn forget_stream(&mut self, group: u32) {
        if self.cached.remove(&group) {
            self.request(ObjectRequest::forget_stream(group));
        }
    }

    /// Queues a request and returns its ID, unless nobody would answer it.
    fn request(&mut self, request: ObjectRequest) -> Option<u64> {
        self.settings.map(|_| self.requests.push(request))
    }

    /// Returns the streams that may upload now.
    fn admitted(&self) -> impl Iterator<Item = u32> + '_ {
        let mut tiers: Vec<&str> = Vec::new();
        self.uploaders.iter().filter_map(move |uploader| {
            if tiers.iter().filter(|tier| **tier == &*uploader.tier).count() >= UPLOADS_MAX {
                return None;
            }
            tiers.push(&uploader.tier);
            Some(uploader.group)
        })
    }

    fn context(&self, group: u32, account: u32) -> TierContext {
        let may_upload = self.admitted().any(|admitted| admitted == group);
        let mut nonce = [0; 8];
        TierContext {
            settings: self.settings.unwrap_or_default(),
            is_account_full: self.full_accounts.contains(&account),
            encrypts: self.keys.is_enabled(),
            // Without a random name the upload waits.
            may_upload: may_upload && fill_random(&mut nonce).is_ok(),
            cache_bytes_max: (CACHE_BYTES / self.reading.len().max(1)).clamp(SHARE_BYTES_MIN, SHARE_BYTES_MAX),
            nonce: u64::from_le_bytes(nonce),
        }
    }

    /// Updates a stream's place among the uploaders, and wakes those that get their turn.
    fn note_upload(&mut self, group: u32, tier: Option<&str>) {
        let present = self.uploaders.iter().find(|uploader| uploader.group == group);
        if present.map(|uploader| &*uploader.tier) == tier {
            return;
        }
        let before: Vec<u32> = self.admitted().collect();
        self.uploaders.retain(|uploader| uploader.group != group);
        self.uploaders.extend(tier.map(|tier| Uploader { group, tier: tier.into() }));
        for admitted in self.admitted().filter(|admitted| !before.contains(admitted)) {
            self.signals.raise(Event::Io(admitted));
        }
    }

    /// Does a step of a stream. Returns what that has left to do, and what the next one waits for if there is any.
    fn step(&mut self, replicas: &mut Replicas, client: Client) -> (TierStep, Option<Wait>) {
        let Client { group, account } = client;
        let ctx = self.context(group, account);
        let now_ns = replicas.now().timer_ns;
        let step =
            replicas.update(group, |stream, effects| stream.step_tier(&ctx, now_ns, effects)).unwrap_or_default();
        if step.is_first {
            self.forget_stream(group);
        }
        self.note_upload(group, step.uploads_to.as_deref());
        if step.has_chunks {
            self.reading.insert(group);
        } else {
            self.reading.remove(&group);
        }
        let mut delay_ns = step.due_ns.map(|due_ns| due_ns.saturating_sub(now_ns).max(0) as u64);
        if step.has_chunks || step.uploads_to.is_some() {
            delay_ns = Some(delay_ns.unwrap_or(u64::MAX).min(SHARING_NS));
        }
        let wait = delay_ns.map(|delay_ns| match delay_ns {
            0 => Wait::YIELD,
            _ => Event::Io(group).or_until(self.clock.elapsed_ns().saturating_add(delay_ns)),
        });
        if wait.is_none() {
            self.active.remove(&group);
        }
        (step, wait)
    }
}

/// Has a stream do a step soon.
pub(crate) fn wake<W: HasPart<Tiers> + HasPart<Checkpoints>>(worker: &mut W, group: u32) {
    let (tiers, _, replicas) = HasPart::<Tiers>::part(worker);
    if !tiers.active.insert(group) {
        return worker.scheduler().wake(Event::Io(group));
    }
    let owner = replicas.owner(group);
    let client = Client { group, account: owner.account };
    worker.scheduler().spawn_after(owner, Wait::YIELD, move |worker| step(worker, client));
}

/// Wakes the streams that use a tier, because the node's settings or keys have changed.
pub(crate) fn wake_all<W: HasPart<Tiers> + HasPart<Checkpoints>>(worker: &mut W) {
    let (_, replicas) = worker.streams();
    let tiered = replicas.iter().filter(|(_, replica)| replica.stream().uses_tier());
    let groups: BTreeSet<u32> = tiered.map(|(group, _)| group).collect();
    for group in groups {
        wake(worker, group);
    }
}

fn step<W: HasPart<Tiers> + HasPart<Checkpoints>>(worker: &mut W, client: Client) -> Option<Wait> {
    let group = client.group;
    let _step = Activity::Maintenance.enter_for(group);
    let (tiers, _, replicas) = HasPart::<Tiers>::part(worker);
    let (step, wait) = tiers.step(replicas, client);
    let owner = replicas.owner(group);
    if replicas.get(group).is_some_and(|replica| replica.stream().has_answers()) {
        worker.scheduler().wake(Event::Free(group));
    }
    let (checkpoints, _, _) = HasPart::<Checkpoints>::part(worker);
    if step.wants_rewrite {
        checkpoints.rewrites.enqueue(group);
    }
    if step.wants_checkpoints {
        checkpoints.enqueue([group]);
    }
    for transfer in step.transfers {
        worker.spawn(owner, |job| transfers::run(job, client, transfer));
    }
    wait
}
