//! Streams that come and go: which files they have, and how they come into the log.

use std::collections::{BTreeSet, VecDeque};

use natsfleet_streams::error_codes::ErrorCode;
use natsfleet_streams::entry::Entry;
use natsfleet_streams::groups::{PeerId, Role};
use natsfleet_streams::store::{MemoryBlocks, StorageFault};
use natsfleet_streams::stream::{Damage, Effects, Refusal, Setup, Storage, Stream, StreamConfig};
use serde_json::json;

use super::block_files::StreamFiles;
use super::keeper::Keeper;
use super::Event;

/// Where a stream lives.
#[derive(Debug, Clone, Default)]
pub struct Home {
    /// Who belonged to its group when it was made, as `Streams::me` calls them.
    pub birth: Vec<PeerId>,
    /// The numbers of the nodes that have it now.
    pub nodes: Vec<u32>,
}

/// A stream, and what its next entry will have.
pub(super) struct Hosted {
    pub(super) stream: Stream<StreamFiles>,
    pub(super) entry: Option<Entry>,
    /// Complete entries that wait until the group has committed earlier ones.
    pub(super) queued: VecDeque<Vec<u8>>,
    /// Of a stream in memory, which ends with the process: its last entry. It has none in the log.
    pub(super) unlogged: Option<u64>,
    pub(super) leads: bool,
    /// Messages of it cannot be read: that has been noticed.
    pub(super) is_damaged: bool,
    /// Orders that are to be answered when they are committed.
    pub(super) orders: BTreeSet<u64>,
    /// What the log has of it since it was written down.
    pub(super) logged_bytes: u64,
    /// It could not be written down the last time, and people know.
    pub(super) unwritten: bool,
    /// Reserved space was released for its checkpoint, which has not succeeded since.
    pub(super) has_used_reserve: bool,
    /// The WAL was told that it may forget the entries up to this one.
    pub(super) released_to: u64,
    /// When it has something to do by itself, as it stands in `Keeper::due`.
    pub(super) due: Option<i64>,
}

impl Hosted {
    fn new(stream: Stream<StreamFiles>) -> Self {
        Self {
            released_to: stream.applied(),
            stream,
            entry: None,
            queued: VecDeque::new(),
            unlogged: None,
            leads: false,
            is_damaged: false,
            orders: BTreeSet::new(),
            logged_bytes: 0,
            unwritten: false,
            has_used_reserve: false,
            due: None,
        }
    }
}

fn unavailable(error: std::io::Error) -> Damage {
    StorageFault::Unavailable(error.to_string()).into()
}

impl Keeper {
    /// Opens a stream, or makes it. The answer has its consumers as they were written down; its role follows.
    pub(super) fn open_stream(&mut self, setup: Setup, config: &str, home: &Home, ticket: u64) {
        let group = setup.group;
        if !self.streams.contains_key(&group) {
            if let Err(damage) = self.load_stream(setup, config, home) {
                let code = if matches!(damage, Damage::Storage(_)) { 503 } else { 500 };
                return self.answer(ticket, Err(Refusal { code, ..Refusal::new(ErrorCode::StreamCreateFailed, damage.to_string()) }));
            }
        }
        self.view(group, r#"{"consumers":{}}"#, ticket);
        match self.streams.get(&group).is_some_and(|hosted| hosted.unlogged.is_some()) {
            true => self.take_role(group, Role::Leader),
            false => self.groups.role(group).into_iter().for_each(|role| self.take_role(group, role)),
        }
    }

    fn load_stream(&mut self, mut setup: Setup, config: &str, home: &Home) -> Result<(), Damage> {
        let (group, me) = (setup.group, self.groups.me());
        let config = StreamConfig::parse(config).map_err(Damage::File)?;
        let is_known = self.found.contains(&group);
        let has_others = home.nodes.iter().any(|node| *node != me.node);
        setup.in_memory = config.storage == Storage::Memory && !has_others && !is_known;
        if setup.in_memory {
            let files = StreamFiles::Memory(MemoryBlocks::default());
            let (stream, _) = Stream::open(setup, config, files)?;
            self.streams.insert(group, Hosted { unlogged: Some(0), ..Hosted::new(stream) });
            return Ok(());
        }
        let (stream, applied) = match self.open_files(setup.clone(), config.clone()) {
            Err(Damage::File(damage)) if has_others => {
                self.set_aside(group, &damage)?;
                self.open_files(setup, config)?
            }
            opened => opened?,
        };
        self.streams.insert(group, Hosted::new(stream));
        self.found.remove(&group);
        let now_ns = self.elapsed_ns();
        if !has_others {
            if !is_known && !home.birth.contains(&me) {
                // The only replica has lost its WAL, or its whole disk.
                self.report(group, &json!({"what": "recovered", "last": applied}));
            }
            self.groups.create(group, &[me], now_ns);
        } else if home.birth.contains(&me) && !is_known && applied == 0 {
            self.groups.create(group, &home.birth, now_ns);
        } else {
            // Who has files, but nothing in the log, has lost it: the others take it in again.
            self.groups.join(group, &home.nodes, now_ns);
        }
        if is_known || applied > 0 {
            self.groups.start(group, applied, now_ns);
        }
        self.groups.assign(group, &home.nodes);
        self.checkpoints.opened(group, applied);
        self.settle(group);
        Ok(())
    }

    /// Opens the files of a stream. Says up to which entry everything is in them.
    pub(super) fn open_files(
        &mut self,
        setup: Setup,
        config: StreamConfig,
    ) -> Result<(Stream<StreamFiles>, u64), Damage> {
        let files = self.folders.open(setup.group).map_err(unavailable)?;
        let name = setup.name.clone();
        let (stream, report) = Stream::open(setup, config, StreamFiles::Disk(files))?;
        self.outbox.put(report.findings.into_iter().map(|text| Event::Found(format!("stream {name:?}: {text}"))));
        Ok((stream, report.applied))
    }

    /// Moves a stream's files to quarantine.
    fn set_aside(&mut self, group: u32, reason: &str) -> Result<(), Damage> {
        let aside = self.folders.set_aside(group, reason).map_err(unavailable)?;
        self.report(group, &json!({"what": "quarantined", "reason": reason, "path": aside.to_string_lossy()}));
        Ok(())
    }

    /// Writes all of a replica's WAL entries into its files, committed or not, so that the files alone hold all it had.
    fn consolidate(&mut self, stream: &mut Stream<StreamFiles>) -> Result<(), StorageFault> {
        let (group, applied) = (stream.setup().group, stream.applied());
        // What comes before a damaged entry is still worth keeping.
        let _damaged =
            self.groups.replay(group, applied, |index, data| stream.apply(index, data, &mut Effects::default()));
        stream.checkpoint().map(drop)
    }

    /// Quarantines a replica and has the other members send everything again. Returns false if that has to be tried later.
    pub(super) fn rebuild(&mut self, group: u32, reason: &str) -> bool {
        let Some(hosted) = self.streams.get(&group) else { return true };
        let (setup, config) = (hosted.stream.setup().clone(), hosted.stream.config().clone());
        self.drop_states(group);
        // The empty replacement is made first: on a full disk the old files stay in place.
        let prepared = self.folders.begin(group).map_err(unavailable);
        let prepared = prepared.and_then(|files| Stream::open(setup.clone(), config.clone(), StreamFiles::Disk(files)));
        let replaced = prepared
            .and_then(|_| self.set_aside(group, reason))
            .and_then(|()| self.folders.replace(group).map_err(unavailable));
        match replaced.and_then(|_| self.open_files(setup, config)) {
            Ok((stream, _)) => {
                self.streams.insert(group, Hosted::new(stream));
                self.groups.start_over(group, self.elapsed_ns());
                true
            }
            Err(why) => {
                self.outbox.put([Event::Found(format!("group {group} cannot be rebuilt: {why}"))]);
                false
            }
        }
    }

    /// Rebuilds the replicas whose history the group has left behind.
    pub(super) fn rebuild_diverged(&mut self) {
        for group in std::mem::take(&mut self.diverged) {
            let Some(mut hosted) = self.streams.remove(&group) else { continue };
            let is_full = self.consolidate(&mut hosted.stream) == Err(StorageFault::Full);
            self.streams.insert(group, hosted);
            if is_full || !self.rebuild(group, "the group resumed without entries that this replica may hold") {
                self.diverged.insert(group);
            }
        }
    }

    /// Quarantines what this node has of a stream that it is not to have. `remove_stream` has to follow.
    pub(super) fn retire(&mut self, group: u32, reason: &str) -> Result<(), String> {
        self.drop_states(group);
        let stream = match self.streams.remove(&group) {
            Some(hosted) => Ok(hosted.stream),
            None => {
                self.open_files(Setup { group, ..Setup::default() }, StreamConfig::default()).map(|(stream, _)| stream)
            }
        };
        match stream {
            Ok(mut stream) => {
                self.consolidate(&mut stream).map_err(|fault| fault.to_string())?;
                if stream.bytes() == 0 {
                    return Ok(());
                }
            }
            Err(Damage::Storage(fault)) => return Err(fault.to_string()),
            Err(Damage::File(_)) => {}
        }
        self.set_aside(group, reason).map_err(|damage| damage.to_string())
    }

    /// Removes a stream with everything that it has here.
    pub(super) fn remove_stream(&mut self, group: u32, ticket: u64) {
        self.groups.remove(group);
        self.found.remove(&group);
        self.touched.remove(&group);
        self.allowances.count(group, None);
        self.checkpoints.reclaim_soon();
        self.drop_states(group);
        if let Some(hosted) = self.streams.remove(&group) {
            self.refuse_orders(hosted.orders);
        }
        self.compare_from_start(group);
        self.removed.push((group, ticket));
    }

    /// Where the log knows that streams are gone, their files may go.
    pub(super) fn discard(&mut self) {
        if self.removed.is_empty() || self.groups.fault().is_some() {
            return;
        }
        for (group, ticket) in std::mem::take(&mut self.removed) {
            if let Err(error) = self.folders.discard(group) {
                self.outbox.put([Event::Found(format!("files of a deleted stream could not be removed: {error}"))]);
            }
            self.answer(ticket, Ok("{}".into()));
        }
    }

    /// A stream in memory is to have other members: it goes into files, and with them into the log.
    pub(super) fn put_into_log(&mut self, group: u32) -> Result<(), String> {
        self.propose(group);
        self.apply_unlogged();
        let Some(hosted) = self.streams.get_mut(&group).filter(|hosted| hosted.unlogged.is_some()) else {
            return Ok(());
        };
        let mut files = self.folders.begin(group).map_err(|error| error.to_string())?;
        super::states::copy(&mut hosted.stream, &mut files).map_err(|fault| fault.to_string())?;
        drop(files);
        let setup = Setup { in_memory: false, ..hosted.stream.setup().clone() };
        let config = hosted.stream.config().clone();
        self.folders.replace(group).map_err(|error| error.to_string())?;
        let (stream, applied) = self.open_files(setup, config).map_err(|damage| damage.to_string())?;
        self.take_role(group, Role::Follower(None));
        self.streams.insert(group, Hosted::new(stream));
        let (me, now_ns) = (self.groups.me(), self.elapsed_ns());
        self.groups.create(group, &[me], now_ns);
        self.groups.start(group, applied, now_ns);
        Ok(())
    }
}
