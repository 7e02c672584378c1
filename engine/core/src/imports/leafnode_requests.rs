//! The `Nats-Request-Info` header of a leafnode's message.
//!
//! A leafnode writes that header for its own imports, with account names that it chooses itself. Its hub has verified
//! only the account of the connection, so it states that one and keeps the rest as a claim.

use serde_json::Value;

use super::{push_batch_reply, request_info_line, with_request_info};
use crate::protocol::forged_request_info::{without_forged_info, NAME};
use crate::protocol::header_fields;

/// Returns the block in which the header names `account`, or `None` if the block has no such header. If that block would
/// exceed `bytes_max`, the header is left out.
#[inline]
pub(crate) fn restate_requester(block: &[u8], reply: &[u8], account: &[u8], bytes_max: usize) -> Option<Vec<u8>> {
    let cleaned = without_forged_info(block)?;
    let mut line = request_info_line(describe_requester(block, account).as_bytes());
    push_batch_reply(&mut line, reply, block);
    let mut restated = Vec::new();
    with_request_info(cleaned.len(), &cleaned, &line, &mut restated);
    if restated.len() > bytes_max {
        return Some(cleaned);
    }
    Some(restated)
}

/// Returns the header's value. The claim is encoded anew, so that it cannot end the line or add a field.
fn describe_requester(block: &[u8], account: &[u8]) -> String {
    let account = Value::from(String::from_utf8_lossy(account));
    let field = header_fields(block).find(|(name, _)| name.eq_ignore_ascii_case(NAME));
    let claimed: Option<Value> = field.and_then(|(_, json)| serde_json::from_slice(json).ok());
    match claimed {
        Some(claimed) => format!(r#"{{"acc":{account},"claimed":{claimed}}}"#),
        None => format!(r#"{{"acc":{account}}}"#),
    }
}

#[cfg(test)]
mod tests {
    use super::restate_requester;
    use crate::imports::imported_batch_reply;

    #[test]
    fn fast_batch_keeps_its_reply_subject() {
        let block = b"NATS/1.0\r\nNats-Request-Info: {\"acc\":\"B\",\"reply\":\"in.1.$FI\"}\r\n\r\n";
        let restated = restate_requester(block, b"_R_.a.b", b"A", 1000).unwrap();
        assert_eq!(imported_batch_reply(b"_R_.a.b", &restated).as_deref(), Some("in.1.$FI"));
    }

    #[test]
    fn message_without_room_loses_the_header() {
        let block = b"NATS/1.0\r\nA: b\r\nNats-Request-Info: {}\r\n\r\n";
        assert_eq!(restate_requester(block, b"", b"A", block.len()).unwrap(), b"NATS/1.0\r\nA: b\r\n\r\n");
    }
}
