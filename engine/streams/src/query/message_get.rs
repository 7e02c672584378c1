//! Message get: selects one message and returns it as JSON.

use serde::Deserialize;
use serde_json::{json, Map, Value};

use crate::api::ApiError;
use crate::encoding::times::{format_time, parse_time};
use crate::error_codes::ErrorCode;
use crate::store::{BlockStorage, Filter, Store};

/// A message get or direct get request.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct GetRequest {
    pub(super) seq: u64,
    pub(super) last_by_subj: String,
    pub(super) next_by_subj: String,
    pub(super) start_time: Option<String>,
    pub(super) no_hdr: bool,
    pub(super) batch: u64,
    pub(super) max_bytes: u64,
    pub(super) multi_last: Vec<String>,
    pub(super) up_to_seq: u64,
    pub(super) up_to_time: Option<String>,
}

/// Returns the sequence that a request selects.
pub(super) fn find_message(store: &mut Store<impl BlockStorage>, request: &GetRequest) -> Option<u64> {
    if !request.last_by_subj.is_empty() {
        return store.last_matching(request.last_by_subj.as_bytes());
    }
    let from = match &request.start_time {
        Some(time) => store.seq_at(parse_time(time)?)?,
        None => request.seq,
    };
    if !request.next_by_subj.is_empty() {
        return store.next(&mut Filter::new([request.next_by_subj.as_bytes()]), from);
    }
    match request.start_time {
        Some(_) => Some(from),
        None => store.subject_of(from).map(|_| from),
    }
}

pub(crate) fn get_message(store: &mut Store<impl BlockStorage>, request: &GetRequest) -> Result<Value, ApiError> {
    let by_seq = request.seq > 0;
    let (by_last, by_next) = (!request.last_by_subj.is_empty(), !request.next_by_subj.is_empty());
    let by_time = request.start_time.is_some();
    let is_invalid = !(by_seq || by_last || by_next || by_time)
        || (by_last && (by_seq || by_next || by_time))
        || (by_seq && by_time)
        || request.batch > 0
        || request.max_bytes > 0;
    if is_invalid {
        return Err(ErrorCode::BadRequest.into());
    }
    let message = find_message(store, request).and_then(|seq| store.message(seq));
    let message = message.ok_or_else(|| ApiError::from(ErrorCode::MessageNotFound))?;
    let mut object = Map::new();
    object.insert("subject".to_string(), String::from_utf8_lossy(message.subject).into());
    object.insert("seq".to_string(), message.seq.into());
    if !message.headers.is_empty() && !request.no_hdr {
        object.insert("hdrs".to_string(), base64(message.headers).into());
    }
    if !message.payload.is_empty() {
        object.insert("data".to_string(), base64(message.payload).into());
    }
    object.insert("time".to_string(), format_time(message.time_ns).into());
    Ok(json!({"message": object}))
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
