//! The write-ahead log (WAL) shared by all Raft groups of a node.
//!
//! The WAL is independent of Raft. Each record belongs to a group, which numbers it. Every segment starts with the
//! state of all groups, so older segments can be deleted as soon as none of their entries is needed.

mod aligned;
mod files;
mod payloads;
mod pending;
mod reader;
mod record;
mod recovery;
mod scrub;
mod segment;
#[cfg(test)]
pub(crate) mod tests;
mod writer;

pub use aligned::{AlignedBytes, DIRECT_ALIGNMENT};
pub use files::{FileError, Part, PayloadFile, ReadJob, SegmentChange, WalExtent, WalFiles};
pub use payloads::{ExternalParts, PayloadRef, EXTERNAL_BYTES_MIN};
pub use reader::RecordReads;
pub use record::{encode_record, encoded_size, read_u32, read_u64, Record};
pub use recovery::{RecoveryEvent, WHOLE_SEGMENT};
pub use scrub::ReadMode;
pub use segment::PREAMBLE_BYTES;
pub use writer::{LogPosition, Wal};
