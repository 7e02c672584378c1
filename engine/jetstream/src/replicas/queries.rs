//! The jobs that answer the control plane's queries, and complete the responses to its commands.

use natsfleet_core::protocol::error_codes::ErrorCode;
use natsfleet_driver::steps::Activity;
use natsfleet_streams::api::{ApiError, CommandReply, ConsumerView, Query, QueryReply};
use natsfleet_streams::stream::Dependency;

use crate::exchange::events::unavailable;
use crate::interface::Reply;
use crate::replicas::jobs::HasStreams;
use crate::replicas::table::Replicas;
use crate::scheduler::{Event, Job, Wait};
use crate::storage::wal::Raft;

/// After this time a query is answered without the writes that preceded it.
const WRITES_WAIT_NS: u64 = 500_000_000;
/// Nothing tells a query that waits for the tier that its stream was removed.
const RECHECK_NS: u64 = 1_000_000_000;

/// Answers a query. Most do not wait at all.
pub(crate) async fn answer(
    job: &Job<impl HasStreams>,
    group: u32,
    query: Query,
    request_id: u64,
) -> Result<Reply, ApiError> {
    if let Some(index) = job.with_streams(|raft, replicas| find_awaited_index(raft, replicas, group, &query)) {
        await_applied(job, group, index).await;
    }
    if query.waits_for_entries() {
        job.await_free(group).await;
    }
    let mut result = job.with_streams(|_, replicas| replicas.start_query(group, query, request_id));
    loop {
        if let Some(result) = result {
            return count_pending(job, group, Reply::Query(result?)).await;
        }
        job.wait(Event::Free(group).or_until(job.now_ns() + RECHECK_NS)).await;
        result = job.with_streams(|_, replicas| take_answer(replicas, group, request_id));
    }
}

/// Returns the last entry that a query must see, if that is not applied. It is `u64::MAX` until it is proposed.
/// See `docs/design/messages.md#the-jetstream-api`.
fn find_awaited_index(raft: &Raft, replicas: &mut Replicas, group: u32, query: &Query) -> Option<u64> {
    let replica = replicas.get(group).filter(|replica| replica.is_leader() && !replicas.is_paused(group))?;
    let dependency = match query {
        Query::Config {} | Query::ConsumerDefinitions { .. } | Query::Sources { .. } => return None,
        Query::Consumer { name } if replica.stream().is_watcher(name) => Dependency::Unconfirmed,
        Query::Message { seq, last_by_subj, next_by_subj, .. } if next_by_subj.is_empty() => {
            replica.stream().dependency_of_lookup(*seq, last_by_subj.clone())
        }
        Query::Message { .. } => Dependency::Get(None),
        _ => Dependency::Consumers,
    };
    replica.awaited_index(raft, &dependency).inspect(|_| replicas.end_delay(group))
}

async fn await_applied(job: &Job<impl HasStreams>, group: u32, index: u64) {
    let deadline_ns = job.now_ns() + WRITES_WAIT_NS;
    job.wait(Event::Commit).await;
    let index = job.with_streams(|raft, _| raft.unapplied(group).next().map_or(0, |newest| newest.index.min(index)));
    while job.now_ns() < deadline_ns && job.with_streams(|raft, _| raft.unapplied(group).any(|one| one.index <= index))
    {
        job.wait(Event::Advanced(group).or_until(deadline_ns)).await;
    }
}

/// Returns the result of a long query once it has one. The query fails if its stream was removed or replaced.
fn take_answer(replicas: &mut Replicas, group: u32, request_id: u64) -> Option<Result<QueryReply, ApiError>> {
    let Some(stream) = replicas.get_mut(group).map(|replica| replica.stream_mut()) else {
        return Some(Err(unavailable()));
    };
    stream.take_answer(request_id).or_else(|| (!stream.has_query(request_id)).then(|| Err(unavailable())))
}

/// Returns the first consumer in a response whose `num_pending` is not known yet.
pub(super) fn find_uncounted(reply: &mut Reply) -> Option<&mut ConsumerView> {
    let views = match reply {
        Reply::Command(CommandReply::CreateConsumer(view) | CommandReply::Reset(view))
        | Reply::Query(QueryReply::Consumer(view)) => std::slice::from_mut(&mut **view),
        Reply::Query(QueryReply::Consumers(views)) => views,
        _ => return None,
    };
    views.iter_mut().find(|view| view.is_counting)
}

/// Fills in `num_pending` for the consumers in a response, which takes many steps in a large stream.
/// See `docs/design/storage.md#indexes`.
pub(crate) async fn count_pending(job: &Job<impl HasStreams>, group: u32, mut reply: Reply) -> Result<Reply, ApiError> {
    while let Some(view) = find_uncounted(&mut reply) {
        job.wait(Wait::YIELD).await;
        job.with_streams(|_, replicas| {
            let (_step, now_ns) = (Activity::Query.enter_for(group), replicas.now().timer_ns);
            replicas.get_mut(group).ok_or(ErrorCode::StreamNotFound)?.stream_mut().continue_view(view, now_ns);
            replicas.notice_damage(group);
            Ok::<_, ApiError>(())
        })?;
    }
    Ok(reply)
}
