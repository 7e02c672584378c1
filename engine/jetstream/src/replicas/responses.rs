//! Sends the responses to commands and queries. One that describes a consumer waits until its `num_pending` is counted,
//! which takes many iterations in a large stream (ADR-0052).

use std::collections::VecDeque;
use std::sync::Arc;

use natsfleet_streams::api::{ApiError, CommandReply, ConsumerView, QueryReply};
use natsfleet_streams::stream::Stream;

use crate::exchange::events::EventQueue;
use crate::interface::Reply;
use crate::storage::stream_files::StreamFiles;

struct Incomplete {
    group: u32,
    request_id: u64,
    reply: Reply,
}

/// The incomplete responses, which take turns.
pub(super) struct Responses {
    incomplete: VecDeque<Incomplete>,
    events: Arc<EventQueue>,
}

fn first_incomplete(reply: &mut Reply) -> Option<&mut ConsumerView> {
    let views = match reply {
        Reply::Command(CommandReply::CreateConsumer(view) | CommandReply::Reset(view))
        | Reply::Query(QueryReply::Consumer(view)) => std::slice::from_mut(&mut **view),
        Reply::Query(QueryReply::Consumers(views)) => views,
        _ => return None,
    };
    views.iter_mut().find(|view| view.is_counting)
}

impl Responses {
    pub(super) fn new(events: Arc<EventQueue>) -> Self {
        Self { incomplete: VecDeque::new(), events }
    }

    /// Sends a response now if it is complete.
    pub(super) fn send(&mut self, group: u32, request_id: u64, mut result: Result<Reply, ApiError>) {
        match (result.as_mut().ok().and_then(first_incomplete).is_some(), result) {
            (true, Ok(reply)) => self.incomplete.push_back(Incomplete { group, request_id, reply }),
            (_, result) => self.events.respond(request_id, result),
        }
    }

    /// Returns the group whose stream `continue_next` needs.
    pub(super) fn next_group(&self) -> Option<u32> {
        self.incomplete.front().map(|response| response.group)
    }

    /// Does one step for the next incomplete response. `stream` is `None` if it has been closed.
    pub(super) fn continue_next(&mut self, stream: Option<&mut Stream<StreamFiles>>, now_ns: i64) {
        let Some(Incomplete { group, request_id, mut reply }) = self.incomplete.pop_front() else { return };
        let Some(stream) = stream else { return self.events.respond_not_found(request_id) };
        if let Some(view) = first_incomplete(&mut reply) {
            stream.continue_view(view, now_ns);
        }
        self.send(group, request_id, Ok(reply));
    }
}
