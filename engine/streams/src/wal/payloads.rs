//! Records whose large payloads are in a payload file instead of the segment (`docs/design/storage.md#payload-files`).
//!
//! Such a record has [`EXTERNAL`] added to its kind, and this body in little endian:
//!
//! ```text
//! [u32 length of the whole body][u32 its checksum][u32 number of the file][u32 count]
//! count times [u32 offset in the whole body][u32 offset in the file][u32 length]
//! the rest of the whole body
//! ```

use super::files::WalFiles;
use super::record::Record;
use crate::encoding::binary::{Reader, Writer};
use crate::formats::PayloadFileName;

const EXTERNAL: u32 = 64;
/// A smaller payload stays in its record. This also makes a record shorter than the body that it stands for.
pub const EXTERNAL_BYTES_MIN: usize = 256;

/// A part of a record's body that a payload file also holds. The parts of a record ascend in both offsets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PayloadRef {
    /// Offset in the body.
    pub at: u32,
    /// Offset in the file.
    pub file_offset: u32,
    /// The length, at least [`EXTERNAL_BYTES_MIN`].
    pub bytes: u32,
}

/// The parts of a record's body that are in one payload file.
#[derive(Debug)]
pub struct ExternalParts {
    /// That of the whole body. It is computed while the parts are copied, when the CPU's cache still has them.
    checksum: u32,
    refs: Vec<PayloadRef>,
}

impl ExternalParts {
    /// Takes at least one part of `body`.
    pub fn new(body: &[u8], refs: Vec<PayloadRef>) -> Self {
        Self { checksum: natsfleet_checksum::crc32c(body), refs }
    }
}

impl Record<'_> {
    /// Returns the kind and the length of the body with which the record was appended.
    pub fn as_appended(&self) -> (u32, u32) {
        match self.kind & EXTERNAL {
            0 => (self.kind, self.body.len() as u32),
            _ => (self.kind - EXTERNAL, Reader(self.body).u32().unwrap_or(0)),
        }
    }
}

/// Returns the kind and the body to store for a record whose `parts` are in the file with this `number`.
pub(super) fn externalize(record: &Record<'_>, number: u32, parts: &ExternalParts) -> (u32, Vec<u8>) {
    let ExternalParts { checksum, refs: parts } = parts;
    debug_assert_eq!(*checksum, natsfleet_checksum::crc32c(record.body));
    let (body, mut stored) = (record.body, Vec::new());
    let header = [body.len() as u32, *checksum, number, parts.len() as u32];
    let fields = header.into_iter().chain(parts.iter().flat_map(|part| [part.at, part.file_offset, part.bytes]));
    fields.for_each(|field| Writer(&mut stored).u32(field));
    let mut from = 0;
    for part in parts {
        stored.extend_from_slice(&body[from..part.at as usize]);
        from = (part.at + part.bytes) as usize;
    }
    stored.extend_from_slice(&body[from..]);
    (record.kind + EXTERNAL, stored)
}

pub(super) fn is_external(record: &Record<'_>) -> bool {
    record.kind & EXTERNAL != 0
}

/// Returns the whole body of an external record in `segment`, or `None` if its payload file is missing or damaged.
pub(super) fn resolve(files: &mut dyn WalFiles, segment: u64, stored: &[u8]) -> Option<Vec<u8>> {
    let mut rest = Reader(stored);
    let (length, checksum, number, count) = (rest.u32()?, rest.u32()?, rest.u32()?, rest.u32()?);
    let part = |_| Some(PayloadRef { at: rest.u32()?, file_offset: rest.u32()?, bytes: rest.u32()? });
    let parts: Vec<PayloadRef> = (0..count).map(part).collect::<Option<_>>()?;
    let (start, last) = (parts.first()?.file_offset, parts.last()?);
    let mut span = vec![0; last.file_offset.checked_add(last.bytes)?.checked_sub(start)? as usize];
    files.read_payloads(PayloadFileName { segment, number }, start.into(), &mut span).ok()?;
    let mut body = Vec::with_capacity(length as usize);
    for part in parts {
        body.extend_from_slice(rest.bytes((part.at as usize).checked_sub(body.len())?)?);
        body.extend_from_slice(span.get(part.file_offset.checked_sub(start)? as usize..)?.get(..part.bytes as usize)?);
    }
    body.extend_from_slice(rest.0);
    (body.len() == length as usize && natsfleet_checksum::crc32c(&body) == checksum).then_some(body)
}
