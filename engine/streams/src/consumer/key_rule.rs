//! What a consumer that is ordered by key takes as the key of a message.

use super::{AckPolicy, ConsumerConfig};
use crate::encoding::headers::fields;
use crate::store::{BlockStorage, Store};

const METADATA_KEY: &str = "natsfleet.order.key";

/// The source of a message's key. A missing token or header counts as an empty one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum KeyRule {
    Subject,
    /// Positions of subject tokens, counted from 1.
    Tokens(Box<[u8]>),
    /// The first header with this name, in any case.
    Header(Box<str>),
}

impl KeyRule {
    /// Returns `None` for a consumer that is not ordered. Replicas must agree on that, so the syntax is part of format 5.
    pub(super) fn of(config: &ConsumerConfig) -> Option<Self> {
        let text = config.metadata.get(METADATA_KEY)?.as_str().filter(|_| config.ack_policy == AckPolicy::Explicit)?;
        let position = |digits: &str| digits.parse().ok().filter(|&position: &u8| position > 0);
        match text.split_once(':') {
            None => (text == "subject").then_some(Self::Subject),
            Some(("tokens", list)) => list.split(',').map(position).collect::<Option<_>>().map(Self::Tokens),
            Some(("header", name)) if !name.is_empty() => Some(Self::Header(name.into())),
            Some(_) => None,
        }
    }

    /// Returns whether the key is in the message's record. The index has the others.
    pub(super) fn reads_record(&self) -> bool {
        matches!(self, Self::Header(_))
    }

    /// Replaces `key` with that of a stored message. Returns the bytes read from its block, or `None` if it is unreadable.
    #[inline]
    pub(super) fn read(&self, seq: u64, store: &mut Store<impl BlockStorage>, key: &mut Vec<u8>) -> Option<usize> {
        key.clear();
        match self {
            Self::Subject => key.extend_from_slice(store.subject_name_of(seq)?),
            Self::Tokens(positions) => {
                let tokens = store.subject_name_of(seq)?.split(|&byte| byte == b'.');
                for &position in positions {
                    key.extend_from_slice(tokens.clone().nth(usize::from(position) - 1).unwrap_or_default());
                    key.push(b'.');
                }
                key.pop();
            }
            Self::Header(name) => {
                let message = store.message(seq).ok()??;
                let found = fields(message.headers).find(|(other, _)| other.eq_ignore_ascii_case(name.as_bytes()));
                key.extend_from_slice(found.map_or(&[], |(_, value)| value));
                return Some(message.headers.len() + message.payload.len());
            }
        }
        Some(0)
    }
}
