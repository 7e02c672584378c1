//! Admits a dead letter to its target stream.

use super::validation::{check_discard_new, StagedTotals};
use super::Ingest;
use crate::api::{ApiError, Discard, StreamContext};
use crate::encoding::headers::Ttl;
use crate::entry::InboundMessage;
use crate::retention::Contents;
use crate::store::BlockStorage;
use natsfleet_core::protocol::error_codes::ErrorCode;

impl Ingest {
    /// Stores a dead letter. Unlike a publish, it is rejected if the stream would discard it at once. The fixed size
    /// limits do not apply: the added headers may exceed them, and an operator could not raise them.
    pub(crate) fn store_dead_letter(
        &mut self,
        letter: &InboundMessage<'_>,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &mut StreamContext<'_>,
    ) -> Result<(), ApiError> {
        let config = ctx.config;
        let reject = |reason: &str| Err(ApiError::new(ErrorCode::StoreFailed, reason));
        let size = contents.store().message_size(letter.subject.len(), letter.headers.len(), letter.payload.len());
        if config.sealed {
            return Err(ErrorCode::StreamSealed.into());
        }
        if !config.mirror.is_null() || config.allow_msg_counter {
            return reject("a mirror or counter stream cannot store dead letters");
        }
        if config.max_msg_size >= 0 && (letter.headers.len() + letter.payload.len()) as i64 > config.max_msg_size {
            return Err(ErrorCode::MessageTooLarge.into());
        }
        if config.max_bytes > 0 && size as i64 > config.max_bytes {
            return reject("the message is larger than max_bytes");
        }
        if contents.lacks_interest(letter.subject, ctx) {
            return reject("the stream has interest retention and no consumer for the subject");
        }
        if config.discard == Discard::New {
            check_discard_new(contents.store_mut(), config, letter.subject, size, false, &StagedTotals::default())?;
        }
        self.store_message(letter, Ttl::StreamDefault, contents, ctx);
        Ok(())
    }
}
