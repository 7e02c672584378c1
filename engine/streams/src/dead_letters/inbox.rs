//! The target's side: stores each letter once.

use std::collections::BTreeMap;

use super::wire::{read_text, Batch};
use crate::api::{ApiError, StreamContext};
use crate::encoding::binary::{Reader, Writer};
use crate::publish::Ingest;
use crate::retention::Contents;
use crate::store::BlockStorage;

/// The ID of the last stored letter, by origin name and epoch. Entries never expire: a retry can come at any time.
#[derive(Debug, Default)]
pub(super) struct Inbox(BTreeMap<(String, u64), u64>);

impl Inbox {
    /// Stores the new letters of a batch, up to the first that the stream rejects. The leader sends the receipt.
    pub(super) fn store(
        &mut self,
        batch: &Batch<'_>,
        ingest: &mut Ingest,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &mut StreamContext<'_>,
    ) {
        let last_id = self.0.entry((batch.origin.into(), batch.epoch)).or_default();
        let result: Result<(), ApiError> = batch.letters().try_for_each(|(id, letter)| {
            if id > *last_id {
                ingest.store_dead_letter(&letter, contents, ctx)?;
                *last_id = id;
            }
            Ok(())
        });
        if ctx.is_leader {
            let error = result.err().map(|error| error.description).unwrap_or_default();
            batch.respond(*last_id, &error, ctx.setup, ctx.out);
        }
    }

    pub(super) fn last_id(&self, batch: &Batch<'_>) -> u64 {
        self.0.get(&(batch.origin.into(), batch.epoch)).copied().unwrap_or(0)
    }

    pub(super) fn save(&self, out: &mut Writer<'_>) {
        out.u32(self.0.len() as u32);
        for ((origin, epoch), last_id) in &self.0 {
            out.string(origin.as_bytes());
            out.u64(*epoch);
            out.u64(*last_id);
        }
    }

    pub(super) fn restore(&mut self, rest: &mut Reader<'_>) -> Option<()> {
        for _ in 0..rest.u32()? {
            self.0.insert((read_text(rest)?.into(), rest.u64()?), rest.u64()?);
        }
        Some(())
    }
}
