//! Message get: selects one message.

use super::{Gaps, GetRequest};
use crate::api::{ApiError, StoredMessage};
use crate::encoding::times::format_time;
use crate::store::{BlockStorage, Filter, Halt, LastMatch, Step, Store, TimeSearch, Unfinished};
use natsfleet_core::protocol::error_codes::ErrorCode;

/// The search for the message that a request selects.
#[derive(Debug, Default)]
pub(crate) struct MessageSearch {
    pub(super) last: LastMatch,
    pub(super) time: TimeSearch,
    next: Option<Filter>,
}

impl MessageSearch {
    /// Returns the message's sequence.
    pub(super) fn advance(
        &mut self,
        store: &mut Store<impl BlockStorage>,
        request: &GetRequest,
        step: Step,
    ) -> Result<Option<u64>, Halt> {
        if !request.last_by_subj.is_empty() {
            return Ok(self.last.advance(store, request.last_by_subj.as_bytes(), step)?);
        }
        let from =
            request.start_time_ns.map_or(Ok(Some(request.seq)), |time_ns| self.time.advance(store, time_ns, step))?;
        let Some(from) = from else { return Ok(None) };
        Ok(match request.next_by_subj.as_bytes() {
            [] => store.contains(from).then_some(from),
            filter => store.next_in_steps(self.next.get_or_insert_with(|| Filter::new([filter])), from, step)?,
        })
    }

    /// Returns the answer to a message get.
    pub(crate) fn answer(
        &mut self,
        (store, gaps): (&mut Store<impl BlockStorage>, Gaps<'_>),
        request: &GetRequest,
        step: Step,
    ) -> Result<Result<StoredMessage, ApiError>, Unfinished> {
        if !request.has_selector() || request.has_conflicting_selectors() || request.batch > 0 || request.max_bytes > 0
        {
            return Ok(Err(ErrorCode::BadRequest.into()));
        }
        match self.advance(store, request, step) {
            Ok(seq) => {
                seq.map_or(Ok(()), |seq| store.await_payload(seq, step))?;
                Ok(read_message(store, gaps, seq, request))
            }
            Err(Halt::Unreadable(cause)) => Ok(Err(cause.into())),
            Err(Halt::Unfinished) => Err(Unfinished),
        }
    }
}

fn read_message(
    store: &mut Store<impl BlockStorage>,
    gaps: Gaps<'_>,
    seq: Option<u64>,
    request: &GetRequest,
) -> Result<StoredMessage, ApiError> {
    let is_for_copied_key = gaps.is_copy && !request.last_by_subj.is_empty();
    if is_for_copied_key && seq.is_none() {
        gaps.check_absent(request.last_by_subj.as_bytes())?;
    }
    let seq = seq.ok_or(ErrorCode::MessageNotFound)?;
    let message = store.message(seq)?.ok_or(ErrorCode::MessageNotFound)?;
    if is_for_copied_key {
        gaps.check_last(&message)?;
    }
    Ok(StoredMessage {
        subject: String::from_utf8_lossy(message.subject).into(),
        seq: message.seq,
        hdrs: if request.no_hdr { String::new() } else { base64(message.headers) },
        data: base64(message.payload),
        time: format_time(message.time_ns),
    })
}

/// Standard base64 with padding.
fn base64(bytes: &[u8]) -> String {
    const DIGITS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let mut text = String::with_capacity(bytes.len().div_ceil(3) * 4);
    for chunk in bytes.chunks(3) {
        let bits = (0..3).fold(0, |bits, at| bits << 8 | u32::from(chunk.get(at).copied().unwrap_or(0)));
        for place in 0..4 {
            let digit = DIGITS.get((bits >> (18 - 6 * place) & 63) as usize).copied().unwrap_or(b'=');
            text.push(if place > chunk.len() { '=' } else { char::from(digit) });
        }
    }
    text
}

#[cfg(test)]
mod tests {
    #[test]
    fn base64_is_padded() {
        for (bytes, text) in [("", ""), ("f", "Zg=="), ("fo", "Zm8="), ("foo", "Zm9v"), ("foob", "Zm9vYg==")] {
            assert_eq!(super::base64(bytes.as_bytes()), text);
        }
    }
}
