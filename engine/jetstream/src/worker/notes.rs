//! Carries the notes about open pull requests between the replicas of a stream (`docs/design/raft.md#open-pulls`).

use std::collections::BTreeMap;

use natsfleet_streams::api::Note;
use natsfleet_streams::raft::Role;

use crate::worker::StreamWorker;

/// The first byte of a message with notes. Repairs and scrubbing use lower ones, and earlier releases ignore it.
pub(super) const NOTES: u8 = 32;
/// A message ends with the note that takes it beyond this size.
const MESSAGE_BYTES: usize = 64 << 10;

impl StreamWorker {
    /// Tells a stream the term of its leader, if that is known.
    pub(super) fn report_term(&mut self, group: u32, role: Role) {
        let (Role::Leader | Role::Follower(Some(_))) = role else { return };
        let term = self.raft.term(group);
        self.replicas.update(group, |stream, effects| stream.enter_term(term, role == Role::Leader, effects));
    }

    pub(super) fn receive_notes(&mut self, notes: &[u8]) {
        let notes: Vec<Note<'_>> = Note::read_all(notes).collect();
        let now_ns = self.replicas.now().timer_ns;
        for of_group in notes.chunk_by(|one, next| one.group == next.group) {
            let Some(group) = of_group.first().map(|note| note.group) else { continue };
            self.replicas.update(group, |stream, effects| stream.handle_notes(of_group, now_ns, effects));
        }
    }

    /// Sends the streams' notes, with one message for each node.
    pub(super) fn send_notes(&mut self) {
        let notes = self.replicas.take_notes();
        let mut by_node: BTreeMap<u32, Vec<u8>> = BTreeMap::new();
        for note in Note::read_all(&notes) {
            let leader = match self.raft.role(note.group) {
                Some(Role::Follower(Some(leader))) => Some(leader.node),
                _ => None,
            };
            let receivers = self.raft.other_nodes(note.group);
            for node in receivers.filter(|&node| !note.is_for_leader() || Some(node) == leader) {
                let message = by_node.entry(node).or_insert_with(|| vec![NOTES]);
                note.write(message);
                if message.len() > MESSAGE_BYTES {
                    self.peers.send_message(&mut self.replicas, node, message);
                    by_node.remove(&node);
                }
            }
        }
        by_node.into_iter().for_each(|(node, message)| self.peers.send_message(&mut self.replicas, node, &message));
    }
}
