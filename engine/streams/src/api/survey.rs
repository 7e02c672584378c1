//! What the periodic survey finds in a stream: harm since the last survey, and what may lead to more.
//! See `docs/design/operations.md#problems`.

use super::{ApiError, ConsumerView, DeadLetterBacklog};

/// The findings in one stream, or in some of its consumers.
#[derive(Debug, Default)]
pub struct StreamSurvey {
    pub refused: Vec<RefusedPublishes>,
    pub losses: Vec<ConsumerLosses>,
    pub waiting: Vec<WaitingConsumer>,
    /// The consumers whose trend has a concern.
    pub troubled: Vec<ConsumerView>,
    pub dead_letters: Vec<StuckLetters>,
    /// Only the limits at which the stream refuses messages, and its consumers if it has enough to be near a limit.
    pub near_limits: Vec<LimitUse>,
}

impl StreamSurvey {
    /// Returns whether nothing was found.
    pub fn is_empty(&self) -> bool {
        let Self { refused, losses, waiting, troubled, dead_letters, near_limits } = self;
        refused.len() + losses.len() + waiting.len() + troubled.len() + dead_letters.len() + near_limits.len() == 0
    }
}

/// The publishes that were rejected with one kind of error. `subject` and the description are those of the first.
#[derive(Debug)]
pub struct RefusedPublishes {
    pub error: ApiError,
    pub count: u64,
    pub subject: String,
}

/// The messages that a consumer has not got done. `name` is empty for a work queue without consumers.
#[derive(Debug, Default)]
pub struct ConsumerLosses {
    pub name: String,
    /// Removed by a TTL, `max_age`, `max_msgs` or `max_bytes` before their ack.
    pub overtaken: u64,
    /// At `max_deliver`, without a dead letter.
    pub given_up: u64,
    pub dead_lettered: u64,
}

/// A consumer and the age of its oldest waiting message.
#[derive(Debug)]
pub struct WaitingConsumer {
    pub name: String,
    pub age_ns: i64,
}

/// Dead letters that their stream has not stored since `since_ns`.
#[derive(Debug)]
pub struct StuckLetters {
    pub backlog: DeadLetterBacklog,
    pub since_ns: i64,
}

/// How much of a limit is used. `limit` is the name of its option. `max` is 0 if the control plane knows it.
#[derive(Debug)]
pub struct LimitUse {
    pub limit: &'static str,
    pub used: u64,
    pub max: u64,
}

impl LimitUse {
    /// Returns the use of a limit, if that is at least nine tenths.
    pub fn if_near(limit: &'static str, used: u64, max: u64) -> Option<Self> {
        (max > 0 && used >= max - max / 10).then_some(Self { limit, used, max })
    }
}
