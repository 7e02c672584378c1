//! The header and the key of an authenticated file, and the encryption of one frame.
//!
//! ```text
//! header, stored twice                      frame
//!  0 [u8; 8]  magic                          0 u16      mark: the same in all frames of the file, and never 0
//!  8 u64      key ID                         2 u16      content length
//! 16 [u8; 16] random salt                    4 u32      content offset
//! 32 [u8; 16] MAC                            8 [u8; 12] nonce
//!                                           20          ciphertext, then a tag of 16 bytes
//! ```
//!
//! The MAC and the file's key are derived from the data key, the header's fields and the file's name in the store. A
//! frame's associated data is its first eight bytes and its position in the file. A frame is therefore valid only in
//! one place of one file.

use std::io;
use std::ops::Range;

use aws_lc_rs::aead::{self, Aad, LessSafeKey, Nonce, UnboundKey, NONCE_LEN};
use natsfleet_driver::host::fill_random;
use natsfleet_streams::formats;

use super::keys::{Cipher, Key};

const MAGIC: &[u8; 8] = formats::ENCRYPTED.bytes;
const FIELDS_BYTES: usize = 32;
const COPY_BYTES: usize = 48;
/// The size of both copies of the header.
pub(super) const HEADER_BYTES: usize = 2 * COPY_BYTES;
const FRAME_FIELDS_BYTES: usize = 8;
const FRAME_HEADER_BYTES: usize = FRAME_FIELDS_BYTES + NONCE_LEN;
const TAG_BYTES: usize = 16;
/// The size of a frame without its content.
pub(super) const FRAME_OVERHEAD: usize = FRAME_HEADER_BYTES + TAG_BYTES;

/// The nonces of one write: a random start, counted up. No state outlives the write, so neither a crash nor a copied
/// disk or process can repeat a nonce.
pub(super) struct Nonces(u128);

impl Nonces {
    pub(super) fn new() -> io::Result<Self> {
        let mut start = [0; 16];
        fill_random(&mut start[..NONCE_LEN])?;
        Ok(Self(u128::from_le_bytes(start)))
    }

    fn next(&mut self) -> [u8; NONCE_LEN] {
        self.0 += 1;
        let mut nonce = [0; NONCE_LEN];
        nonce.copy_from_slice(&self.0.to_le_bytes()[..NONCE_LEN]);
        nonce
    }
}

/// What a frame states about itself. It can be trusted once the frame is decrypted.
#[derive(Debug, Clone, Copy)]
pub(super) struct Frame {
    /// The frame's position in the file.
    pub position: u64,
    /// The offset of its content.
    pub offset: u64,
    pub length: usize,
}

impl Frame {
    pub(super) fn content(self) -> Range<u64> {
        self.offset..self.offset + self.length as u64
    }

    pub(super) fn stored_bytes(self) -> usize {
        self.length + FRAME_OVERHEAD
    }

    /// Returns the position after the frame.
    pub(super) fn end(self) -> u64 {
        self.position + self.stored_bytes() as u64
    }
}

/// The key of one file.
pub(super) struct FileKey {
    pub key_id: u64,
    header: [u8; COPY_BYTES],
    mark: [u8; 2],
    key: LessSafeKey,
}

fn associated_data(fields: &[u8], position: u64) -> Aad<[u8; FRAME_FIELDS_BYTES + 8]> {
    let mut data = [0; FRAME_FIELDS_BYTES + 8];
    data[..FRAME_FIELDS_BYTES].copy_from_slice(&fields[..FRAME_FIELDS_BYTES]);
    data[FRAME_FIELDS_BYTES..].copy_from_slice(&position.to_le_bytes());
    Aad::from(data)
}

/// Returns true if a file starts like an authenticated one, whether or not its header is valid.
pub(super) fn has_magic(start: &[u8]) -> bool {
    start.chunks(COPY_BYTES).take(2).any(|copy| copy.starts_with(MAGIC))
}

impl FileKey {
    fn derive(key: &Key, algorithm: &'static aead::Algorithm, salt: &[u8], name: &str) -> Option<Self> {
        let fields = [MAGIC, &key.id.to_le_bytes()[..], salt].concat();
        let [mac, secret] = [b"mac", b"key"].map(|purpose| key.derive(&[purpose, &fields, name.as_bytes()]));
        let header = [&fields[..], &mac[..COPY_BYTES - FIELDS_BYTES]].concat().try_into().ok()?;
        let file_key = LessSafeKey::new(UnboundKey::new(algorithm, &secret).ok()?);
        Some(Self { key_id: key.id, header, mark: [salt[0] | 1, salt[1]], key: file_key })
    }

    /// Derives a key from a new random salt.
    pub(super) fn generate(key: &Key, algorithm: &'static aead::Algorithm, name: &str) -> io::Result<Self> {
        let mut salt = [0; 16];
        fill_random(&mut salt)?;
        Self::derive(key, algorithm, &salt, name).ok_or_else(|| io::Error::other("a file key cannot be derived"))
    }

    /// Returns the key if a file starts with a copy of the header that is valid under one of `keys`.
    pub(super) fn open(start: &[u8], keys: &[Key], name: &str) -> Option<Self> {
        start.chunks_exact(COPY_BYTES).take(2).find_map(|copy| {
            let key = keys.iter().find(|key| key.id.to_le_bytes() == copy[8..16])?;
            let Cipher::Authenticated(algorithm) = key.cipher else { return None };
            Self::derive(key, algorithm, &copy[16..FIELDS_BYTES], name).filter(|derived| derived.header == copy)
        })
    }

    /// Returns both copies of the header.
    pub(super) fn header(&self) -> Vec<u8> {
        self.header.repeat(2)
    }

    /// Appends the frame that holds `content` to `out`.
    pub(super) fn encrypt(
        &self,
        frame: Frame,
        content: &[u8],
        nonces: &mut Nonces,
        out: &mut Vec<u8>,
    ) -> io::Result<()> {
        let offset = u32::try_from(frame.offset).map_err(|_| io::Error::from(io::ErrorKind::FileTooLarge))?;
        let (start, nonce) = (out.len(), nonces.next());
        for part in [&self.mark[..], &(frame.length as u16).to_le_bytes(), &offset.to_le_bytes(), &nonce, content] {
            out.extend_from_slice(part);
        }
        let (header, content) = out[start..].split_at_mut(FRAME_HEADER_BYTES);
        let (nonce, associated) = (Nonce::assume_unique_for_key(nonce), associated_data(header, frame.position));
        let tag = self.key.seal_in_place_separate_tag(nonce, associated, content);
        out.extend_from_slice(tag.map_err(|_| io::Error::other("encryption failed"))?.as_ref());
        Ok(())
    }

    /// Parses the frame at the start of `bytes`, if that looks like a complete frame of this file.
    #[inline]
    pub(super) fn parse(&self, bytes: &[u8], position: u64) -> Option<Frame> {
        let (length, rest) = bytes.strip_prefix(&self.mark)?.split_first_chunk()?;
        let (length, offset) = (usize::from(u16::from_le_bytes(*length)), u32::from_le_bytes(*rest.first_chunk()?));
        let frame = Frame { position, offset: u64::from(offset), length };
        (frame.stored_bytes() <= bytes.len() && frame.offset <= position).then_some(frame)
    }

    /// Decrypts the frame at the start of `bytes` in `buffer`. Returns `None` if it fails authentication.
    pub(super) fn decrypt<'a>(&self, frame: Frame, bytes: &[u8], buffer: &'a mut [u8]) -> Option<&'a mut [u8]> {
        let nonce = Nonce::try_assume_unique_for_key(&bytes[FRAME_FIELDS_BYTES..FRAME_HEADER_BYTES]).ok()?;
        let buffer = &mut buffer[..frame.length + TAG_BYTES];
        buffer.copy_from_slice(&bytes[FRAME_HEADER_BYTES..frame.stored_bytes()]);
        self.key.open_in_place(nonce, associated_data(bytes, frame.position), buffer).ok()
    }
}
