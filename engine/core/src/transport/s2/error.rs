//! S2 decoding errors.

use std::fmt;

/// Invalid input from the peer. The connection must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum S2Error {
    /// The stream identifier is missing, or is neither S2 nor Snappy.
    NotS2,
    /// An unknown, unskippable chunk type.
    ChunkUnknown(u8),
    /// A chunk too short for its checksum.
    ChunkTooShort,
    /// A chunk's encoded or decoded size exceeds the limit.
    ChunkTooLong,
    /// A block cannot be decoded.
    BlockCorrupt,
    /// The checksum does not match the decoded data.
    ChecksumMismatch,
}

impl fmt::Display for S2Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotS2 => "s2: missing or invalid stream identifier",
            Self::ChunkUnknown(kind) => return write!(f, "s2: unsupported chunk type {kind:#04x}"),
            Self::ChunkTooShort => "s2: chunk too short for its checksum",
            Self::ChunkTooLong => "s2: chunk exceeds 4 MiB",
            Self::BlockCorrupt => "s2: corrupt block",
            Self::ChecksumMismatch => "s2: checksum mismatch",
        })
    }
}

impl std::error::Error for S2Error {}
