//! Keeps a copy of a bucket from answering that a key is deleted or absent, when it has only failed to copy it.

use natsfleet_core::protocol::error_codes::ErrorCode;
use natsfleet_core::subjects::subject::{has_wildcard, matches};

use crate::api::ApiError;
use crate::consumer::is_deletion;
use crate::history::{is_substitute, Journal, UncopiedKeys};
use crate::store::{BlockStorage, Filter, Message, Store};

/// Why a copy cannot answer a get or a listing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Gap {
    TooLarge,
    NotArrived,
}

impl Gap {
    /// Returns the status of a direct get. Clients would report 503 as "no responders", without the text.
    pub(super) fn status(self) -> &'static str {
        match self {
            Self::TooLarge => "500 Message Too Large To Copy",
            Self::NotArrived => "500 Message Not Copied Yet",
        }
    }
}

impl From<Gap> for ApiError {
    fn from(gap: Gap) -> Self {
        let description = match gap {
            Gap::TooLarge => "this copy lacks a message that exceeds the max_payload of a link to its origin",
            Gap::NotArrived => {
                "the mirror may lack a requested key until it has space and has caught up with its origin"
            }
        };
        Self::new(ErrorCode::Unavailable, description)
    }
}

/// The keys that a mirror lacks, although its origin may have a value for them.
#[derive(Debug, Clone, Copy)]
pub(crate) enum MissingKeys<'a> {
    None,
    Any,
    /// Those in the journal of vanished keys, from this place on.
    Vanished(&'a Journal, u64),
}

/// What a stream may lack of its origins.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Gaps<'a> {
    /// The stream has a mirror or sources.
    pub(crate) is_copy: bool,
    /// The stream mirrors an object store, and has skipped a message. An object that lacks a chunk is stored as a deleted
    /// one, and cannot be told from those.
    pub(crate) lacks_chunks: bool,
    pub(crate) missing_keys: MissingKeys<'a>,
    /// The keys that look deleted because their value was too large.
    pub(crate) too_large: Option<&'a UncopiedKeys>,
}

impl Gaps<'_> {
    /// Checks the answer that no message matches a subject.
    pub(super) fn check_absent(&self, filter: &[u8]) -> Result<(), Gap> {
        let may_exist = match self.missing_keys {
            MissingKeys::None => false,
            MissingKeys::Any => true,
            MissingKeys::Vanished(journal, place) => match journal.iter_from(place) {
                Some(mut removals) => removals.any(|removal| matches(filter, &removal.subject)),
                None => true,
            },
        };
        if may_exist {
            return Err(Gap::NotArrived);
        }
        Ok(())
    }

    /// Checks that the store has a message for each key that matches the filter.
    pub(crate) fn check_subjects(&self, filter: &Filter, store: &Store<impl BlockStorage>) -> Result<(), Gap> {
        let is_absent = |subject: &[u8]| store.subject_by_name(subject).is_none();
        let removals = match self.missing_keys {
            MissingKeys::None => return Ok(()),
            MissingKeys::Any => None,
            MissingKeys::Vanished(journal, place) => journal.iter_from(place),
        };
        let may_lack_key = match removals {
            Some(mut removals) => {
                removals.any(|removal| filter.matches(&removal.subject) && is_absent(&removal.subject))
            }
            None => {
                filter.is_all() || filter.subjects().iter().any(|subject| has_wildcard(subject) || is_absent(subject))
            }
        };
        if may_lack_key {
            return Err(Gap::NotArrived);
        }
        Ok(())
    }

    /// Like `check_subjects`, and also checks that none of those keys wrongly looks deleted.
    pub(crate) fn check_values(&self, filter: &Filter, store: &Store<impl BlockStorage>) -> Result<(), Gap> {
        if self.too_large.is_some_and(|keys| keys.has_any(store, |subject| filter.matches(subject))) {
            return Err(Gap::TooLarge);
        }
        self.check_subjects(filter, store)
    }

    /// Checks the answer that this is the last message of its subject.
    pub(super) fn check_last(&self, message: &Message<'_>) -> Result<(), Gap> {
        if is_substitute(message.headers, message.payload) || (self.lacks_chunks && is_deletion(message)) {
            return Err(Gap::TooLarge);
        }
        Ok(())
    }
}
