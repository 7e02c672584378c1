//! Fast batches through service imports. The reply subject holds the batch state and an import replaces it, so the
//! original travels in the `reply` field of `Nats-Request-Info`.

use serde_json::Value;

use super::{with_request_info, without_request_info};

const LINE_START: &[u8] = b"Nats-Request-Info:";
const REPLY_SUFFIX: &str = ".$FI";

/// Returns the original reply subject of a fast batch message that came through an import.
#[inline]
pub fn imported_batch_reply(reply: &[u8], headers: &[u8]) -> Option<String> {
    if !reply.starts_with(b"_R_.") && !reply.starts_with(b"_GR_.") {
        return None;
    }
    memchr::memmem::find(headers, REPLY_SUFFIX.as_bytes())?;
    let json = headers.split(|&byte| byte == b'\n').find_map(|line| line.strip_prefix(LINE_START))?;
    let info: Value = serde_json::from_slice(json).ok()?;
    info.get("reply")?.as_str().filter(|original| original.ends_with(REPLY_SUFFIX)).map(str::to_owned)
}

/// Adds the `reply` field to a `Nats-Request-Info` line, if the request belongs to a fast batch.
pub(crate) fn push_batch_reply(line: &mut Vec<u8>, reply: &[u8], headers: &[u8]) {
    let own = reply.ends_with(REPLY_SUFFIX.as_bytes()).then(|| String::from_utf8_lossy(reply).into_owned());
    if let Some(original) = own.or_else(|| imported_batch_reply(reply, headers)) {
        line.truncate(line.len().saturating_sub(b"}\r\n".len()));
        line.extend_from_slice(format!(",\"reply\":{}}}\r\n", Value::from(original)).as_bytes());
    }
}

/// Like [`without_request_info`], but keeps a fast batch's reply subject for the stream, which removes it.
#[inline]
pub(crate) fn headers_for_stream(reply: &[u8], headers: &[u8]) -> Option<Vec<u8>> {
    let mut block = without_request_info(headers)?;
    if let Some(original) = imported_batch_reply(reply, headers) {
        let line = format!("Nats-Request-Info: {{\"reply\":{}}}\r\n", Value::from(original));
        with_request_info(headers.len(), headers, line.as_bytes(), &mut block);
    }
    Some(block)
}
