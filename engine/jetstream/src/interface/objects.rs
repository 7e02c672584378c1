//! The requests with which the stream worker has the control plane move objects. See `docs/design/tiers.md`.

use natsfleet_streams::store::{Fetch, ObjectId};

/// What to do with an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ObjectAction {
    /// Store `data` durably. No name is stored twice.
    Put,
    /// Read `length` bytes from `offset`.
    Get,
    /// Delete it. That succeeds also if it does not exist.
    Delete,
    /// Drop its ranges from the cache, also those of gets in progress. This request is not finished.
    Forget,
    /// Like `Forget`, for all objects of the group in all tiers.
    ForgetStream,
}

/// A request to a tier, which `FinishObjectRequest` answers. The engine repeats what fails.
#[derive(Debug)]
pub struct ObjectRequest {
    pub id: u64,
    pub action: ObjectAction,
    pub group: u32,
    pub account: u32,
    pub tier: String,
    /// The object's path in the tier.
    pub name: String,
    pub offset: u64,
    pub length: u64,
    pub data: Vec<u8>,
    /// The cache must drop this range, and neither answer the get nor keep its result.
    pub skips_cache: bool,
}

impl ObjectRequest {
    /// Returns a request that has no ID yet.
    pub(crate) fn new(action: ObjectAction, group: u32, account: u32, object: &ObjectId) -> Self {
        Self {
            id: 0,
            action,
            group,
            account,
            tier: object.tier.to_string(),
            name: object.name(),
            offset: 0,
            length: 0,
            data: Vec::new(),
            skips_cache: false,
        }
    }

    pub(crate) fn forget_stream(group: u32) -> Self {
        Self {
            id: 0,
            action: ObjectAction::ForgetStream,
            group,
            account: 0,
            tier: String::new(),
            name: String::new(),
            offset: 0,
            length: 0,
            data: Vec::new(),
            skips_cache: false,
        }
    }

    /// Returns the get for a chunk.
    pub fn for_fetch(group: u32, account: u32, fetch: &Fetch) -> Self {
        Self {
            offset: fetch.place.bytes.start,
            length: fetch.place.bytes.end - fetch.place.bytes.start,
            skips_cache: fetch.skips_cache,
            ..Self::new(ObjectAction::Get, group, account, &fetch.place.object)
        }
    }
}
