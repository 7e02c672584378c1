//! The requests to the tiers that wait for the control plane, or for its answer.
//!
//! Each tier has its own limits, so one that hangs delays no other.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use crate::exchange::events::EventQueue;
use crate::interface::{ObjectAction, ObjectRequest, OperationReply};

const GETS_MAX: usize = 64;
const DELETES_MAX: usize = 16;

/// How the control plane has finished a request.
#[derive(Debug)]
pub(crate) struct Answer {
    /// The bytes of a get, or the error.
    pub result: Result<Vec<u8>, String>,
    pub is_missing: bool,
}

/// The requests with one action for one tier.
#[derive(Default)]
struct Lane {
    waiting: VecDeque<ObjectRequest>,
    running: usize,
}

type LaneKey = (String, ObjectAction);

pub(super) struct Requests {
    lanes: BTreeMap<LaneKey, Lane>,
    running: BTreeMap<u64, LaneKey>,
    answers: BTreeMap<u64, Answer>,
    last_id: u64,
    /// The control plane's `AwaitObjectRequests`.
    poll: Option<u64>,
    events: Arc<EventQueue>,
}

/// Puts are limited before their objects are built.
fn running_max(action: ObjectAction) -> usize {
    match action {
        ObjectAction::Get => GETS_MAX,
        ObjectAction::Delete => DELETES_MAX,
        ObjectAction::Put | ObjectAction::Forget | ObjectAction::ForgetStream => usize::MAX,
    }
}

impl Requests {
    pub(super) fn new(events: Arc<EventQueue>) -> Self {
        let (lanes, running, answers) = Default::default();
        Self { lanes, running, answers, last_id: 0, poll: None, events }
    }

    /// Queues a request, and returns its ID.
    pub(super) fn push(&mut self, mut request: ObjectRequest) -> u64 {
        self.last_id += 1;
        request.id = self.last_id;
        self.lanes.entry((request.tier.clone(), request.action)).or_default().waiting.push_back(request);
        self.last_id
    }

    pub(super) fn set_poll(&mut self, request_id: u64) {
        self.poll = Some(request_id);
    }

    /// Answers the control plane's poll if any request may start.
    pub(super) fn hand_out(&mut self) {
        let Some(request_id) = self.poll else { return };
        let mut started = Vec::new();
        for (key, lane) in &mut self.lanes {
            while lane.running < running_max(key.1) {
                let Some(request) = lane.waiting.pop_front() else { break };
                if !matches!(request.action, ObjectAction::Forget | ObjectAction::ForgetStream) {
                    lane.running += 1;
                    self.running.insert(request.id, key.clone());
                }
                started.push(request);
            }
        }
        if !started.is_empty() {
            self.poll = None;
            self.events.reply(request_id, OperationReply::AwaitObjectRequests(started));
        }
    }

    /// Keeps an answer for its job. One to an unknown request is ignored.
    pub(super) fn finish(&mut self, id: u64, answer: Answer) {
        let Some(key) = self.running.remove(&id) else { return };
        if let Some(lane) = self.lanes.get_mut(&key) {
            lane.running -= 1;
        }
        self.answers.insert(id, answer);
    }

    pub(super) fn take_answer(&mut self, id: u64) -> Option<Answer> {
        self.answers.remove(&id)
    }
}
