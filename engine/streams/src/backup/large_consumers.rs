//! Splits a consumer of a backup, so that neither one log entry nor one step has all of its pending messages (ADR-0062).

use serde::Deserialize;
use serde_json::value::RawValue;

use crate::api::ConsumerState;

/// A part of so many pending messages takes about 120 KiB.
const PART_MESSAGES: usize = 2048;

#[derive(Deserialize)]
struct SavedConsumer<'a> {
    #[serde(borrow)]
    config: &'a RawValue,
    state: ConsumerState,
}

/// Takes the JSON of a consumer in a backup. Returns that of its configuration, and then of each part of its position.
pub fn split_consumer(json: &[u8]) -> serde_json::Result<Vec<Vec<u8>>> {
    let SavedConsumer { config, state } = serde_json::from_slice(json)?;
    let parts = state.split(PART_MESSAGES).into_iter().map(|part| serde_json::to_vec(&part));
    std::iter::once(Ok(config.get().into())).chain(parts).collect()
}
