//! Keeps a mirror of an object store from offering an object of which it lacks a chunk.

use serde::Deserialize;
use serde_json::{Map, Value};

use crate::entry::InboundMessage;
use crate::store::{BlockStorage, Store};

/// The fields of an object's info that name its chunks.
#[derive(Debug, Deserialize)]
struct Chunks {
    nuid: String,
    chunks: u64,
}

/// Returns the name of the object store if the subject is that of an object's info.
fn parse_info_subject(subject: &[u8]) -> Option<&str> {
    let (bucket, rest) = std::str::from_utf8(subject.strip_prefix(b"$O.")?).ok()?.split_once('.')?;
    rest.starts_with("M.").then_some(bucket)
}

/// If the message is the info of an object that the store has only in part, returns the info of a deleted object.
///
/// An info follows its chunks, so one that is missing now was skipped or removed, and will not arrive.
pub(super) fn hide_incomplete(message: &InboundMessage<'_>, store: &Store<impl BlockStorage>) -> Option<Vec<u8>> {
    let bucket = parse_info_subject(message.subject)?;
    let Chunks { nuid, chunks } = serde_json::from_slice(message.payload).ok()?;
    let stored = store.subject_by_name(format!("$O.{bucket}.C.{nuid}").as_bytes());
    if stored.map_or(0, |subject| subject.count) >= chunks {
        return None;
    }
    let mut info: Map<String, Value> = serde_json::from_slice(message.payload).ok()?;
    info.remove("digest");
    info.insert("size".into(), 0.into());
    info.insert("chunks".into(), 0.into());
    info.insert("deleted".into(), true.into());
    serde_json::to_vec(&info).ok()
}
