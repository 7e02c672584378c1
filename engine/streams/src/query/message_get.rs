//! Message get: selects one message.

use super::GetRequest;
use crate::api::{ApiError, StoredMessage};
use crate::encoding::times::format_time;
use crate::store::{BlockStorage, Filter, Store, Unreadable};
use natsfleet_core::protocol::error_codes::ErrorCode;

/// Returns the sequence that a request selects.
pub(super) fn find_message(
    store: &mut Store<impl BlockStorage>,
    request: &GetRequest,
) -> Result<Option<u64>, Unreadable> {
    if !request.last_by_subj.is_empty() {
        return Ok(store.last_matching(request.last_by_subj.as_bytes()));
    }
    let from = match request.start_time_ns {
        Some(time_ns) => store.seq_at(time_ns)?,
        None => Some(request.seq),
    };
    Ok(from.and_then(|from| match request.next_by_subj.as_bytes() {
        [] => store.contains(from).then_some(from),
        filter => store.next(&mut Filter::new([filter]), from),
    }))
}

pub(crate) fn get_message(
    store: &mut Store<impl BlockStorage>,
    request: &GetRequest,
) -> Result<StoredMessage, ApiError> {
    if !request.has_selector() || request.has_conflicting_selectors() || request.batch > 0 || request.max_bytes > 0 {
        return Err(ErrorCode::BadRequest.into());
    }
    let seq = find_message(store, request)?.ok_or(ErrorCode::MessageNotFound)?;
    let message = store.message(seq)?.ok_or(ErrorCode::MessageNotFound)?;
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
