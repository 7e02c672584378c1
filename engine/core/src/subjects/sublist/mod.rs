//! Subject matching for one account.
//!
//! `Sublist` holds the subscriptions. `MatchCache` caches the receivers of each published subject until interest
//! changes.

mod cache;
mod family;
mod index;
mod trie;

pub use cache::{MatchCache, MatchResult, PeerTarget, QueueGroup, RemoteMembers, Target};
pub(crate) use cache::{SplitPrefix, SHARED_RECEIVERS_MAX};
pub(crate) use family::Family;
pub use index::{Position, Sublist};
pub use trie::WildcardTrie;
