//! The periodic survey of a stream, in steps (`docs/design/operations.md#problems`).

use super::Stream;
use crate::api::{ConsumerLosses, ConsumerView, Discard, Effects, LimitUse, StreamSurvey, WaitingConsumer};
use crate::store::{BlockStorage, MESSAGE_WORK};

/// A smaller limit on consumers is usually meant to be reached.
const CONSUMERS_NEAR_LIMIT_MIN: u64 = 9;

/// What is left of one step of the survey, which may cover many streams.
#[derive(Debug)]
pub struct SurveyBudget {
    /// Streams and consumers to visit.
    pub visits: usize,
    /// Troubled consumers to describe.
    pub views: usize,
}

impl<B: BlockStorage> Stream<B> {
    /// Surveys the stream if `after` is empty, and its consumers whose name sorts after that. If the budget ends first,
    /// `after` becomes the name to continue with, and otherwise empty.
    pub fn survey(&mut self, after: &mut String, budget: &mut SurveyBudget, now_ns: i64) -> StreamSurvey {
        let (mut found, is_leader) = (StreamSurvey::default(), self.env.is_leader());
        budget.visits = budget.visits.saturating_sub(1);
        if after.is_empty() {
            found.refused = self.env.take_refused();
            let overtaken = std::mem::take(&mut self.contents.unclaimed_losses);
            found.losses.extend((overtaken > 0).then(|| ConsumerLosses { overtaken, ..ConsumerLosses::default() }));
            if is_leader {
                (found.dead_letters, found.near_limits) =
                    (self.dead_letters.outbox().stuck(self.env.clock()), self.near_limits());
            }
            // The consumers of MQTT sessions wait while their device is offline.
            if !(self.env.take_role_change() || is_leader) || self.setup().name.starts_with("$MQTT_") {
                return found;
            }
        }
        let mut unused = Effects::default();
        let ctx = &mut self.env.context(&mut unused);
        let config = ctx.config;
        let (consumers, ctx) = &mut self.contents.consumer_context(now_ns, ctx);
        *after = consumers.visit_unsaved_after(after, |consumer| {
            found.losses.extend(consumer.take_losses(now_ns));
            if is_leader && !config.is_staged() {
                consumer.take_sample(config, ctx);
            }
            if let trend @ Some(summary) = &consumer.trend(now_ns, ctx.clock) {
                ctx.store.add_work(MESSAGE_WORK);
                budget.visits = budget.visits.saturating_sub(8);
                let age_ns = (summary.oldest_age_s * 1e9) as i64;
                found.waiting.extend((age_ns > 0).then(|| WaitingConsumer { name: consumer.name.clone(), age_ns }));
                if summary.concern.is_some() && budget.views > 0 {
                    budget.views -= 1;
                    let (blocking_keys, trend) = (consumer.blocking_keys(ctx.store), trend.clone());
                    found.troubled.push(ConsumerView { blocking_keys, trend, ..consumer.view(ctx) });
                }
            }
            budget.visits = if ctx.store.has_done(ctx.step) { 0 } else { budget.visits.saturating_sub(1) };
            budget.visits > 0
        });
        found
    }

    fn near_limits(&self) -> Vec<LimitUse> {
        let (config, totals, consumers) = (self.config(), self.store().totals(), self.visible_consumers() as u64);
        let sizes = [("max_msgs", totals.messages, config.max_msgs), ("max_bytes", totals.bytes, config.max_bytes)];
        let refusing = sizes.into_iter().filter(|_| config.discard == Discard::New && !config.sealed);
        let near = refusing.filter_map(|(limit, used, max)| LimitUse::if_near(limit, used, max.max(0) as u64));
        let many = LimitUse { limit: "max_consumers", used: consumers, max: 0 };
        let near = near.chain(self.contents.limits_near_unsent(config, self.env.format()));
        near.chain((consumers >= CONSUMERS_NEAR_LIMIT_MIN).then_some(many)).collect()
    }
}
