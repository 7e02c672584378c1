//! Collects consumers with their pending messages for a backup, in steps.

use std::sync::Arc;

use super::Stream;
use crate::api::{ConsumerBackup, SavedPosition};
use crate::consumer::StateDraft;
use crate::store::{BlockStorage, Step, Unfinished, MESSAGE_WORK};

/// A page of consumers, as far as it is collected.
#[derive(Debug)]
pub(super) struct ConsumerBackups {
    /// The name after which the page starts.
    after: String,
    limit: usize,
    complete: Vec<ConsumerBackup>,
    /// The state of the next consumer.
    draft: StateDraft,
}

impl ConsumerBackups {
    pub(super) fn new(after: String, limit: Option<usize>) -> Self {
        Self { after, limit: limit.unwrap_or(usize::MAX), complete: Vec::new(), draft: StateDraft::default() }
    }

    /// Does one step, and returns the page after the last one.
    pub(super) fn advance(
        &mut self,
        stream: &Stream<impl BlockStorage>,
        step: Step,
    ) -> Result<Vec<ConsumerBackup>, Unfinished> {
        let after = self.complete.last().map_or(&self.after, |last| &last.name).clone();
        for consumer in stream.contents.consumers().iter_after(&after).take(self.limit - self.complete.len()) {
            stream.store().check_step(step)?;
            let mut state = consumer.collect_state(&mut self.draft, stream.store(), step)?;
            stream.store().add_work(MESSAGE_WORK);
            stream.dead_letters.outbox().extend_backup(&consumer.name, &mut state);
            let state = SavedPosition(Arc::new(consumer.with_passed_over(state)));
            self.complete.push(ConsumerBackup { name: consumer.name.clone(), config: consumer.config.clone(), state });
        }
        Ok(std::mem::take(&mut self.complete))
    }
}
