//! Runs the repair of each replica that has unreadable messages, and carries its messages.
//! See `docs/design/storage.md#repair`.

use std::collections::BTreeMap;
use std::sync::Arc;

use natsfleet_core::collections::hash::Rng;
use natsfleet_streams::raft::Role;
use natsfleet_streams::repair::{self, Action, GroupView, Peer, Repair};
use natsfleet_streams::stream::{Effects, Stream};

use crate::clock::Clock;
use crate::exchange::events::EventQueue;
use crate::interface::{Incident, IncidentKind};
use crate::replicas::table::Replicas;
use crate::replication::peers::Peers;
use crate::scheduler::{Event, Signals};
use crate::storage::directories::StreamDirs;
use crate::storage::stream_files::StreamFiles;
use crate::storage::wal::Raft;
use natsfleet_streams::api::SequenceRange;

/// Message types, which continue those of the scrubber. The group follows, and then the request or response.
pub(crate) const REQUEST: u8 = 6;
const RESPONSE: u8 = 7;

/// What a repair needs of the rest of the worker.
pub(crate) enum Remedy {
    /// This node should lead the group instead.
    HandOver(u32),
    Reopen,
}

/// The repairs in progress on this node.
pub(crate) struct Repairs {
    by_group: BTreeMap<u32, Repair>,
    rng: Rng,
    dirs: StreamDirs,
    peers: Peers,
    signals: Signals,
    clock: Clock,
    events: Arc<EventQueue>,
}

fn view_of(raft: &Raft, group: u32, now_ns: u64) -> GroupView {
    let Some(status) = raft.status(group, now_ns) else { return GroupView::default() };
    let role = raft.role(group);
    let leader = if let Some(Role::Follower(Some(leader))) = role { Some(leader.node) } else { None };
    let members = status.voters.iter().chain(status.followers.iter().map(|follower| &follower.peer));
    let mut nodes: Vec<u32> = leader.into_iter().collect();
    for node in members.map(|peer| peer.node).filter(|&node| node != status.me.node) {
        nodes.extend((!nodes.contains(&node)).then_some(node));
    }
    let peer = |node| Peer {
        node,
        is_voter: leader == Some(node) || status.voters.iter().any(|voter| voter.node == node),
        is_reachable: leader == Some(node) || status.followers.iter().any(|one| one.peer.node == node && one.alive),
    };
    let is_leader = status.is_leader && role == Some(Role::Leader);
    GroupView { term: status.term, is_leader, peers: nodes.into_iter().map(peer).collect() }
}

impl Repairs {
    pub(crate) fn new(dirs: StreamDirs, peers: Peers, signals: Signals, clock: Clock, events: Arc<EventQueue>) -> Self {
        Self { by_group: BTreeMap::new(), rng: Rng::new(clock.seed()), dirs, peers, signals, clock, events }
    }

    /// Returns when to call `advance`, unless a response arrives before.
    pub(crate) fn due_ns(&self, group: u32) -> u64 {
        self.by_group.get(&group).map_or(0, Repair::due_ns)
    }

    /// Returns the followers that cannot be repaired by record.
    pub(crate) fn wanting_rebuild(&self) -> impl Iterator<Item = u32> + '_ {
        self.by_group.iter().filter(|(_, repair)| repair.wants_rebuild()).map(|(group, _)| *group)
    }

    /// Forgets what was learned about a replica's earlier files.
    pub(crate) fn restart(&mut self, group: u32) {
        self.by_group.remove(&group);
        self.signals.raise(Event::Io(group));
    }

    /// Returns whether a snapshot may replace the files on `node`, which may hold what the leader cannot read.
    pub(crate) fn permits_snapshot(&self, raft: &Raft, replicas: &Replicas, group: u32, node: u32) -> bool {
        let Some(stream) = replicas.get(group).map(|replica| replica.stream()) else { return false };
        if !stream.is_corrupt() {
            return true;
        }
        let now_ns = self.clock.elapsed_ns();
        let peer = view_of(raft, group, now_ns).peers.into_iter().find(|peer| peer.node == node);
        self.by_group.get(&group).zip(peer).is_some_and(|(repair, peer)| repair.permits_snapshot(stream, &peer, now_ns))
    }

    /// Handles a message from another node, unless it belongs to the scrubber. Without `can_send`, a request is
    /// answered without messages.
    pub(crate) fn handle_message(
        &mut self,
        raft: &Raft,
        replicas: &mut Replicas,
        sender: &[u8],
        message: &[u8],
        can_send: bool,
    ) -> bool {
        let Some((&kind @ (REQUEST | RESPONSE), rest)) = message.split_first() else { return false };
        let (Some(node), Some((group, body))) = (self.peers.node_of(sender), rest.split_first_chunk()) else {
            return true;
        };
        let group = u32::from_le_bytes(*group);
        let stream = replicas.get_mut(group).map(|replica| replica.stream_mut());
        if kind == RESPONSE {
            if let Some((repair, stream)) = self.by_group.get_mut(&group).zip(stream) {
                repair.on_response(stream, node, body);
                self.signals.raise(Event::Io(group));
            }
        } else if let Some(response) = repair::answer(stream.filter(|_| can_send), raft.term(group), body) {
            self.send(replicas, node, RESPONSE, group, &response);
        }
        // Answering may have found damage here too, and consumers wait for the copies.
        replicas.process_effects(group);
        true
    }

    fn send(&self, replicas: &mut Replicas, node: u32, kind: u8, group: u32, body: &[u8]) {
        self.peers.send_message(replicas, node, &[&[kind], &group.to_le_bytes()[..], body].concat());
    }

    /// Stores the messages since the last checkpoint once more, in memory, and takes the damaged ones from there.
    fn copy_from_log(&self, raft: &mut Raft, replicas: &mut Replicas, group: u32) -> Option<()> {
        let stream = replicas.get_mut(group)?.stream_mut();
        let files = StreamFiles::overlay(self.dirs.open_existing(group).ok()?.into_iter().next()?);
        let (mut replayed, report) = Stream::open(stream.setup().clone(), stream.config().clone(), files).ok()?;
        replayed.begin_replay(stream.applied());
        // The messages before a damaged entry are still good.
        let _complete = raft.replay(group, report.applied, |index, data| {
            if index <= stream.applied() {
                replayed.apply(index, data, &mut Effects::default());
            }
        });
        (!replayed.must_reopen()).then(|| repair::copy_from(stream, &mut replayed))
    }

    /// Does one step of a stream's repair, after which the stream may have applied entries.
    pub(crate) fn advance(&mut self, raft: &mut Raft, replicas: &mut Replicas, group: u32) -> Vec<Remedy> {
        let (now_ns, mut remedies) = (self.clock.elapsed_ns(), Vec::new());
        let view = view_of(raft, group, now_ns);
        let repair = self.by_group.entry(group).or_insert_with(|| Repair::new(self.rng.next_u64(), now_ns));
        let actions = replicas.update(group, |stream, effects| repair.poll(stream, &view, now_ns, effects));
        if repair.take_replay_request() {
            self.copy_from_log(raft, replicas, group);
        }
        for action in actions.into_iter().flatten() {
            let incident = match action {
                Action::Send { node, request } => {
                    self.send(replicas, node, REQUEST, group, &request);
                    continue;
                }
                Action::HandOver(node) => {
                    remedies.push(Remedy::HandOver(node));
                    continue;
                }
                Action::Reopen => {
                    remedies.push(Remedy::Reopen);
                    continue;
                }
                Action::Found(reason) => Incident { reason, ..IncidentKind::DamageFound.bare() },
                Action::Repaired(block) => {
                    Incident { path: block.file.to_string(), messages: block.messages, ..IncidentKind::Repaired.bare() }
                }
                Action::Lost(seqs) => Incident {
                    messages: seqs.len(),
                    is_leader: view.is_leader,
                    ranges: seqs
                        .ranges()
                        .map(|range| SequenceRange { first: *range.start(), last: *range.end() })
                        .collect(),
                    ..IncidentKind::Lost.bare()
                },
            };
            self.events.report_incident(group, incident);
        }
        remedies
    }
}
