//! Checks of a publish against the stream's configuration and stored messages.

use crate::api::{ApiError, StreamConfig};
use crate::encoding::headers::{parse_ttl, PublishHeaders, Ttl};
use crate::entry::InboundMessage;
use crate::error_codes::ErrorCode;
use crate::store::{BlockStorage, Store};

/// Totals of the preceding messages in the same atomic batch.
#[derive(Debug, Default)]
pub(super) struct StagedTotals {
    pub(super) messages: u64,
    pub(super) bytes: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Rollup {
    Subject,
    All,
}

/// Validates the headers that are checked before deduplication, and returns the TTL.
pub(super) fn validate_headers(
    store: &Store<impl BlockStorage>,
    config: &StreamConfig,
    inbound: &InboundMessage<'_>,
    publish_headers: &PublishHeaders<'_>,
) -> Result<Ttl, ApiError> {
    if publish_headers.expected_stream.is_some_and(|name| name != config.name.as_bytes()) {
        return Err(ErrorCode::WrongExpectedStream.into());
    }
    let ttl = match publish_headers.ttl {
        Some(_) if !config.allow_msg_ttl => return Err(ErrorCode::TtlDisabled.into()),
        Some(value) => parse_ttl(value).ok_or_else(|| ApiError::from(ErrorCode::TtlInvalid))?,
        None => Ttl::StreamDefault,
    };
    let wrong = |last: u64| Err(ApiError::new(ErrorCode::WrongLastSequence, format!("wrong last sequence: {last}")));
    if let Some(expected) = publish_headers.expected_last_subject_seq {
        let last = store.last_matching(publish_headers.expected_subject.unwrap_or(inbound.subject)).unwrap_or(0);
        if last != expected {
            return wrong(last);
        }
    } else if publish_headers.expected_subject.is_some() {
        return Err(ErrorCode::ExpectedSubjectSequenceMissing.into());
    }
    let last_seq = store.totals().last_seq;
    if publish_headers.expected_last_seq.is_some_and(|expected| expected != last_seq) {
        return wrong(last_seq);
    }
    if publish_headers.schedules {
        return Err(ErrorCode::SchedulesDisabled.into());
    }
    if publish_headers.sourced {
        return Err(ErrorCode::SourceHeaderDenied.into());
    }
    Ok(ttl)
}

pub(super) fn parse_rollup(
    config: &StreamConfig,
    publish_headers: &PublishHeaders<'_>,
) -> Result<Option<Rollup>, ApiError> {
    let Some(value) = publish_headers.rollup else { return Ok(None) };
    if !config.allow_rollup_hdrs || config.deny_purge {
        return Err(ApiError::new(ErrorCode::RollupFailed, "rollup not permitted"));
    }
    if value.eq_ignore_ascii_case(b"sub") {
        Ok(Some(Rollup::Subject))
    } else if value.eq_ignore_ascii_case(b"all") {
        Ok(Some(Rollup::All))
    } else {
        let value = String::from_utf8_lossy(value);
        Err(ApiError::new(ErrorCode::RollupFailed, format!("rollup value invalid: \"{value}\"")))
    }
}

/// Rejects a publish to a full `discard: new` stream, unless it replaces an older message on its subject.
pub(super) fn check_discard_new(
    store: &mut Store<impl BlockStorage>,
    config: &StreamConfig,
    subject: &[u8],
    size: u64,
    rolls_up: bool,
    staged: &StagedTotals,
) -> Result<(), ApiError> {
    let full = |limit: &str| Err(ApiError::new(ErrorCode::StoreFailed, format!("maximum {limit} exceeded")));
    let totals = store.totals();
    let per_subject = config.max_msgs_per_subject;
    let oldest = store.subject_by_name(subject).filter(|s| per_subject > 0 && s.count as i64 >= per_subject);
    let oldest = oldest.map(|subject| subject.first);
    if oldest.is_some() && config.discard_new_per_subject && !rolls_up {
        return full("messages per subject");
    }
    if config.max_msgs > 0 && (totals.messages + staged.messages) as i64 >= config.max_msgs && oldest.is_none() {
        return full("messages");
    }
    if config.max_bytes > 0 && (totals.bytes + staged.bytes + size) as i64 > config.max_bytes {
        let message = oldest.and_then(|seq| store.message(seq));
        let parts = message.map(|m| (m.subject.len(), m.headers.len(), m.payload.len()));
        if parts.is_none_or(|(subject, headers, payload)| store.message_size(subject, headers, payload) < size) {
            return full("bytes");
        }
    }
    Ok(())
}
