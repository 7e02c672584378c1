//! The unauthenticated encryption of stored formats 1 and 2.
//!
//! ```text
//!  0 [u8; 8]  magic
//!  8 u64      key ID
//! 16 [u8; 16] random salt
//! 32 [u8; 32] HMAC-SHA256 of the fields above
//! 64          content
//! ```
//!
//! The content is encrypted with a seekable stream cipher. Reusing a keystream offset reveals the XOR of the two
//! plaintexts, so a rewritten file gets a new salt and erased ranges are stored as plain zeros.

use std::fs::File;
use std::io;

use natsfleet_driver::host::{fill_random, HostFile};

use aes::Aes256;
use chacha20::cipher::{self, KeyIvInit, StreamCipherSeek};
use chacha20::ChaCha20;
use ctr::Ctr64BE;

use super::keys::{Cipher, Key, StreamCipher};
use super::read_full;

pub(super) const HEADER_BYTES: u64 = 64;
const MAGIC: &[u8; 8] = b"nfsecret";
/// Bytes encrypted and written at a time.
const CHUNK_BYTES: usize = 1 << 20;
/// Granularity at which reads skip unwritten regions.
const PAGE_BYTES: usize = 4096;

/// The cipher and derived key of one file.
pub(super) struct Keystream {
    pub key_id: u64,
    cipher: StreamCipher,
    secret: [u8; 32],
}

fn header(key: &Key, salt: &[u8]) -> Vec<u8> {
    let prefix = [MAGIC, &key.id.to_le_bytes()[..], salt].concat();
    [&prefix[..], &key.derive(&[&prefix])].concat()
}

impl Keystream {
    /// Writes a header with a new random salt.
    pub(super) fn create(file: &File, key: &Key, cipher: StreamCipher) -> io::Result<Self> {
        let mut salt = [0; 16];
        fill_random(&mut salt)?;
        file.pwrite_all(&header(key, &salt), 0)?;
        Ok(Self { key_id: key.id, cipher, secret: key.derive(&[&salt]) })
    }

    /// Returns the keystream if a file starts with a header that is valid under one of `keys`.
    pub(super) fn open(start: &[u8], keys: &[Key]) -> Option<Self> {
        let (id, salt) = (start.get(8..16)?, start.get(16..32)?);
        let key = keys.iter().find(|key| key.id.to_le_bytes() == id)?;
        let Cipher::Unauthenticated(cipher) = key.cipher else { return None };
        start.starts_with(&header(key, salt)).then(|| Self { key_id: key.id, cipher, secret: key.derive(&[salt]) })
    }

    /// Encrypts or decrypts `bytes` in place at content offset `offset`.
    fn apply(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        fn xor_at(
            mut stream: impl cipher::StreamCipher + StreamCipherSeek,
            at: u64,
            data: &mut [u8],
        ) -> io::Result<()> {
            stream.try_seek(at).and_then(|()| stream.try_apply_keystream(data)).map_err(io::Error::other)
        }
        let secret = &self.secret.into();
        match self.cipher {
            StreamCipher::ChaCha20 => xor_at(ChaCha20::new(secret, &[0; 12].into()), offset, bytes),
            StreamCipher::Aes256 => xor_at(Ctr64BE::<Aes256>::new(secret, &[0; 16].into()), offset, bytes),
        }
    }

    pub(super) fn write(&self, file: &File, mut offset: u64, bytes: &[u8]) -> io::Result<()> {
        for chunk in bytes.chunks(CHUNK_BYTES) {
            let mut chunk = chunk.to_vec();
            self.apply(offset, &mut chunk)?;
            file.pwrite_all(&chunk, HEADER_BYTES + offset)?;
            offset += chunk.len() as u64;
        }
        Ok(())
    }

    /// Reads at `offset` and returns the number of bytes read.
    pub(super) fn read(&self, file: &File, mut offset: u64, into: &mut [u8]) -> io::Result<usize> {
        let read = read_full(file, into, HEADER_BYTES + offset)?;
        for page in into[..read].chunks_mut(PAGE_BYTES) {
            // Skip all-zero pages: they were never written, and there may be many.
            if page.len() < PAGE_BYTES || page.iter().any(|&byte| byte != 0) {
                self.apply(offset, page)?;
            }
            offset += page.len() as u64;
        }
        Ok(read)
    }
}
