//! Holds the control plane's queries until the writes that preceded them are applied (ADR-0065).

use natsfleet_streams::api::Query;
use natsfleet_streams::stream::Dependency;

use crate::replicas::table::Replicas;
use crate::storage::wal::Raft;

/// After this time a query is answered without them.
const WAIT_NS: u64 = 500_000_000;

struct HeldQuery {
    group: u32,
    query: Query,
    request_id: u64,
    /// The entry that it waits for, or `u64::MAX` until that is proposed.
    index: u64,
    deadline_ns: u64,
}

/// The queries that wait, the oldest first.
#[derive(Default)]
pub(crate) struct ReadBarriers(Vec<HeldQuery>);

impl ReadBarriers {
    /// Runs or holds a query.
    pub(crate) fn query(
        &mut self,
        raft: &Raft,
        replicas: &mut Replicas,
        (group, request_id): (u32, u64),
        query: Query,
        now_ns: u64,
    ) {
        let leader = replicas.get(group).filter(|replica| replica.is_leader() && !replicas.is_paused(group));
        let awaited = leader.and_then(|replica| {
            let dependency = match &query {
                Query::Config {} | Query::ConsumerDefinitions { .. } | Query::Sources { .. } => return None,
                Query::Consumer { name } if replica.stream().is_watcher(name) => Dependency::Unconfirmed,
                Query::Message { seq, last_by_subj, next_by_subj, .. } if next_by_subj.is_empty() => {
                    replica.stream().dependency_of_lookup(*seq, last_by_subj.clone())
                }
                Query::Message { .. } => Dependency::Get(None),
                _ => Dependency::Consumers,
            };
            replica.awaited_index(raft, &dependency)
        });
        let Some(index) = awaited else { return replicas.query(group, query, request_id) };
        replicas.end_delay(group);
        self.0.push(HeldQuery { group, query, request_id, index, deadline_ns: now_ns + WAIT_NS });
    }

    /// Runs the queries whose entries are applied. Call after the entries of this iteration were proposed.
    pub(crate) fn advance(&mut self, raft: &Raft, replicas: &mut Replicas, now_ns: u64) {
        let is_due = |held: &mut HeldQuery| {
            let mut unapplied = raft.unapplied(held.group).map(|entry| entry.index).peekable();
            held.index = held.index.min(unapplied.peek().copied().unwrap_or(0));
            now_ns >= held.deadline_ns || unapplied.all(|index| index > held.index)
        };
        for HeldQuery { group, query, request_id, .. } in self.0.extract_if(.., is_due) {
            replicas.query(group, query, request_id);
        }
    }

    pub(crate) fn due_ns(&self) -> Option<u64> {
        self.0.first().map(|held| held.deadline_ns)
    }
}
