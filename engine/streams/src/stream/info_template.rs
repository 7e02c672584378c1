//! The parts of stream and consumer info that the control plane has rendered for the engine.
//! See `docs/design/messages.md#the-jetstream-api`.

use crate::encoding::json::Fields;
use crate::raft::RaftStatus;

/// A response without its changing parts, which are the state after `head`, the replicas after `middle`, and the time.
#[derive(Debug)]
pub struct InfoTemplate {
    pub head: Box<str>,
    pub middle: Box<str>,
    pub has_replicas: bool,
    pub tail: Box<str>,
}

/// A follower as `cluster.replicas` names it.
#[derive(Debug)]
pub struct NamedPeer {
    pub node: u32,
    pub name: String,
    pub peer: String,
}

/// The followers of a group, in the order of the response, and their progress.
#[derive(Debug, Clone, Copy)]
pub struct ReplicaList<'a> {
    /// The followers that the control plane knows.
    pub peers: &'a [NamedPeer],
    /// `None` for a stream without a Raft group.
    pub status: Option<&'a RaftStatus>,
}

impl InfoTemplate {
    /// Writes the fields after the state. Returns `None` if the group's members are not exactly the known peers, or if
    /// one of them reports a catch-up.
    pub(crate) fn push_cluster(&self, fields: &mut Fields<'_>, replicas: ReplicaList<'_>) -> Option<()> {
        fields.raw(&self.middle);
        if self.has_replicas {
            push_replicas(fields, replicas.peers, replicas.status?)?;
        }
        fields.raw(&self.tail);
        Some(())
    }
}

fn push_replicas(fields: &mut Fields<'_>, peers: &[NamedPeer], status: &RaftStatus) -> Option<()> {
    if status.is_changing || status.followers.len() != peers.len() || status.voters.len() != peers.len() + 1 {
        return None;
    }
    fields.raw("[");
    for (at, peer) in peers.iter().enumerate() {
        let progress = status.followers.iter().find(|follower| follower.peer.node == peer.node)?;
        if progress.catch_up.is_some() {
            return None;
        }
        status.voters.iter().find(|voter| voter.node == peer.node)?;
        fields.string(if at == 0 { r#"{"name":"# } else { r#",{"name":"# }, peer.name.as_bytes());
        fields.raw(if progress.current { r#","current":true"# } else { r#","current":false"# });
        fields
            .raw(if progress.alive { "" } else { r#","offline":true"# })
            .number(r#","active":"#, progress.inactive_ns);
        if progress.lag > 0 && !progress.current {
            fields.number(r#","lag":"#, progress.lag);
        }
        fields.string(r#","peer":"#, peer.peer.as_bytes()).raw("}");
    }
    fields.raw("]");
    Some(())
}
