//! Encryption of files at rest.
//!
//! ```text
//!  0 [u8; 8]  magic
//!  8 u64      key ID
//! 16 [u8; 16] random salt
//! 32 [u8; 32] HMAC-SHA256 of the fields above
//! 64          content
//! ```
//!
//! The content is encrypted with a seekable stream cipher, so any range can be read on its own. It is not
//! authenticated. Reusing a keystream offset reveals the XOR of the two plaintexts, so a rewritten file gets a new salt
//! and erased ranges are stored as plain zeros.

use std::fmt;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use aes::Aes256;
use chacha20::cipher::{KeyIvInit, StreamCipher, StreamCipherSeek};
use chacha20::ChaCha20;
use ctr::Ctr64BE;
use ring::hmac;
use ring::rand::{SecureRandom, SystemRandom};

const HEADER_BYTES: usize = 64;
const MAGIC: &[u8; 8] = b"nfsecret";
/// Bytes encrypted and written at a time.
const CHUNK_BYTES: usize = 1 << 20;
/// Granularity at which reads skip unwritten regions.
const PAGE_BYTES: usize = 4096;

/// A stream cipher.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Cipher {
    ChaCha20,
    /// AES-256 in counter mode.
    Aes256,
}

/// An encryption key and its cipher.
#[derive(Clone)]
struct Key {
    /// Identifies the key in file headers.
    id: u64,
    cipher: Cipher,
    /// Random key material.
    secret: [u8; 32],
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({:016x}, {:?})", self.id, self.cipher)
    }
}

/// A node's keys. New files use the last key, or are not encrypted if there is none.
#[derive(Debug, Clone, Default)]
pub struct Keys(Arc<[Key]>);

impl Keys {
    /// Builds the key set from `(id, cipher, secret)` tuples. The cipher is `chachapoly` or `aes`.
    pub fn from_parts(keys: Vec<(u64, String, [u8; 32])>) -> io::Result<Self> {
        let key = |(id, cipher, secret): (u64, String, _)| match cipher.as_str() {
            "chachapoly" => Ok(Key { id, cipher: Cipher::ChaCha20, secret }),
            "aes" => Ok(Key { id, cipher: Cipher::Aes256, secret }),
            _ => Err(io::Error::other(format!("unknown cipher {cipher:?}"))),
        };
        keys.into_iter().map(key).collect::<io::Result<_>>().map(Self)
    }

    pub(crate) fn is_enabled(&self) -> bool {
        !self.0.is_empty()
    }

    /// Returns the header size of new files.
    pub(crate) fn header_bytes(&self) -> u64 {
        if self.is_enabled() {
            HEADER_BYTES as u64
        } else {
            0
        }
    }
}

/// The cipher and derived key of one file.
struct Keystream {
    cipher: Cipher,
    secret: [u8; 32],
}

impl Key {
    /// Returns the HMAC-SHA256 of `message`.
    fn derive(&self, message: &[u8]) -> hmac::Tag {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.secret), message)
    }

    /// Builds the file header for `salt`.
    fn header(&self, salt: &[u8; 16]) -> [u8; HEADER_BYTES] {
        let mut header = [0; HEADER_BYTES];
        let (prefix, mac) = header.split_at_mut(32);
        prefix[..8].copy_from_slice(MAGIC);
        prefix[8..16].copy_from_slice(&self.id.to_le_bytes());
        prefix[16..].copy_from_slice(salt);
        mac.copy_from_slice(self.derive(prefix).as_ref());
        header
    }

    /// Derives the per-file keystream from `salt`.
    fn keystream(&self, salt: &[u8; 16]) -> Keystream {
        let mut secret = [0; 32];
        secret.copy_from_slice(self.derive(salt).as_ref());
        Keystream { cipher: self.cipher, secret }
    }
}

impl Keystream {
    /// Encrypts or decrypts `bytes` in place at content offset `offset`.
    fn apply(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        fn xor_at(mut stream: impl StreamCipher + StreamCipherSeek, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
            let result = stream.try_seek(offset).and_then(|()| stream.try_apply_keystream(bytes));
            result.map_err(io::Error::other)
        }
        let secret = &self.secret.into();
        match self.cipher {
            Cipher::ChaCha20 => xor_at(ChaCha20::new(secret, &[0; 12].into()), offset, bytes),
            Cipher::Aes256 => xor_at(Ctr64BE::<Aes256>::new(secret, &[0; 16].into()), offset, bytes),
        }
    }
}

/// A file that is encrypted if the node has keys. Offsets exclude the header.
pub(crate) struct EncryptedFile {
    file: File,
    keys: Keys,
    keystream: Option<Keystream>,
}

impl fmt::Debug for EncryptedFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EncryptedFile").field("file", &self.file).field("encrypted", &self.keystream.is_some()).finish()
    }
}

impl EncryptedFile {
    /// Wraps a file. A file with an unknown key or a corrupt header is read as is, and so appears corrupt to the
    /// caller.
    pub(crate) fn new(file: File, keys: &Keys) -> io::Result<Self> {
        let mut header = [0; HEADER_BYTES];
        let read = read_full(&file, &mut header, 0)?;
        let keystream = if read == HEADER_BYTES { parse_header(&header, keys) } else { None };
        Ok(Self { file, keys: keys.clone(), keystream })
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        self.keystream.is_some()
    }

    /// Sets the content length.
    pub(crate) fn set_length(&self, bytes: u64) -> io::Result<()> {
        self.file.set_len(self.data_offset() + bytes)
    }

    /// Returns the underlying file, whose offsets include the header.
    pub(crate) fn file(&self) -> &File {
        &self.file
    }

    /// Returns the file offset of the content.
    pub(crate) fn data_offset(&self) -> u64 {
        if self.is_encrypted() {
            HEADER_BYTES as u64
        } else {
            0
        }
    }

    /// Returns the content length.
    pub(crate) fn length(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len().saturating_sub(self.data_offset()))
    }

    /// Writes at `offset`. A write at offset 0 picks a new salt, which makes earlier encrypted content unreadable.
    pub(crate) fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        if offset == 0 {
            self.rekey()?;
        }
        let Some(keystream) = &self.keystream else { return self.file.write_all_at(bytes, offset) };
        let mut at = offset;
        for chunk in bytes.chunks(CHUNK_BYTES) {
            let mut chunk = chunk.to_vec();
            keystream.apply(at, &mut chunk)?;
            self.file.write_all_at(&chunk, HEADER_BYTES as u64 + at)?;
            at += chunk.len() as u64;
        }
        Ok(())
    }

    /// Writes a header with a new random salt.
    fn rekey(&mut self) -> io::Result<()> {
        let Some(key) = self.keys.0.last() else { return Ok(()) };
        let mut salt = [0; 16];
        SystemRandom::new().fill(&mut salt).map_err(|_| io::Error::other("system random number generator failed"))?;
        self.file.write_all_at(&key.header(&salt), 0)?;
        self.keystream = Some(key.keystream(&salt));
        Ok(())
    }

    /// Overwrites a range with unencrypted zeros. Later reads of the range return unspecified bytes.
    pub(crate) fn zero_range(&self, offset: u64, bytes: usize) -> io::Result<()> {
        self.file.write_all_at(&vec![0; bytes], self.data_offset() + offset)
    }

    /// Reads at `offset` and returns the number of bytes read.
    pub(crate) fn read(&self, offset: u64, into: &mut [u8]) -> io::Result<usize> {
        let read = read_full(&self.file, into, self.data_offset() + offset)?;
        let (Some(keystream), Some(data)) = (&self.keystream, into.get_mut(..read)) else { return Ok(read) };
        let mut at = offset;
        for page in data.chunks_mut(PAGE_BYTES) {
            // Skip all-zero pages: they were never written, and there may be many.
            if page.len() < PAGE_BYTES || page.iter().any(|&byte| byte != 0) {
                keystream.apply(at, page)?;
            }
            at += page.len() as u64;
        }
        Ok(read)
    }
}

/// Returns the keystream for a header that is valid under one of `keys`.
fn parse_header(header: &[u8; HEADER_BYTES], keys: &Keys) -> Option<Keystream> {
    let (id, salt) = (header.get(8..16)?, header.get(16..32)?.try_into().ok()?);
    let key = keys.0.iter().find(|key| key.id.to_le_bytes() == id)?;
    (key.header(&salt) == *header).then(|| key.keystream(&salt))
}

/// Reads until `into` is full or the file ends.
fn read_full(file: &File, into: &mut [u8], offset: u64) -> io::Result<usize> {
    let mut read = 0;
    while read < into.len() {
        match file.read_at(&mut into[read..], offset + read as u64) {
            Ok(0) => break,
            Ok(more) => read += more,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(read)
}

#[cfg(test)]
mod tests {
    use std::fs::{self, OpenOptions};
    use std::path::PathBuf;

    use super::*;

    const TEXT: &[u8] = b"a text that nobody else may read, and that is longer than a block of the cipher";

    /// A file that is removed on drop.
    struct TempFile(PathBuf);

    impl TempFile {
        fn new(name: &str) -> Self {
            Self(std::env::temp_dir().join(format!("encryption-{name}-{}", std::process::id())))
        }

        fn open(&self, keys: &Keys) -> io::Result<EncryptedFile> {
            EncryptedFile::new(
                OpenOptions::new().read(true).write(true).create(true).truncate(false).open(&self.0)?,
                keys,
            )
        }

        fn on_disk(&self) -> Vec<u8> {
            fs::read(&self.0).unwrap()
        }
    }

    impl Drop for TempFile {
        fn drop(&mut self) {
            let _removed = fs::remove_file(&self.0);
        }
    }

    fn key(id: u64, cipher: Cipher) -> Key {
        Key { id, cipher, secret: [id as u8; 32] }
    }

    fn contains(bytes: &[u8], text: &[u8]) -> bool {
        bytes.windows(text.len()).any(|data| data == text)
    }

    fn read(content: &EncryptedFile, offset: u64, length: usize) -> Vec<u8> {
        let mut into = vec![0; length];
        let read = content.read(offset, &mut into).unwrap();
        into.truncate(read);
        into
    }

    #[test]
    fn random_access_requires_the_right_key() {
        for cipher in [Cipher::ChaCha20, Cipher::Aes256] {
            let temp = TempFile::new(&format!("parts-{cipher:?}"));
            let keys = Keys(Arc::new([key(1, cipher)]));
            let mut content = temp.open(&keys).unwrap();
            for at in (0..TEXT.len()).step_by(7) {
                content.write(at as u64, &TEXT[at..TEXT.len().min(at + 7)]).unwrap();
            }
            let reopened = temp.open(&keys).unwrap();
            for (from, to) in [(0, TEXT.len()), (1, 3), (63, 66), (TEXT.len() - 1, TEXT.len())] {
                assert_eq!(read(&reopened, from as u64, to - from), &TEXT[from..to]);
            }
            assert_eq!(reopened.length().unwrap(), TEXT.len() as u64);
            assert!(!TEXT.chunks(8).any(|part| contains(&temp.on_disk(), part)));
            let wrong = Key { secret: [9; 32], ..key(1, cipher) };
            for others in [vec![], vec![key(2, cipher)], vec![wrong]] {
                assert!(!temp.open(&Keys(others.into())).unwrap().is_encrypted());
            }
        }
    }

    #[test]
    fn rewrite_changes_ciphertext() {
        let temp = TempFile::new("again");
        let keys = Keys(Arc::new([key(1, Cipher::Aes256)]));
        let mut content = temp.open(&keys).unwrap();
        content.write(0, TEXT).unwrap();
        let before = temp.on_disk();
        content.write(0, TEXT).unwrap();
        let after = temp.on_disk();
        let same = before.iter().zip(&after).skip(HEADER_BYTES).filter(|(one, other)| one == other).count();
        assert!(same < TEXT.len() / 4, "{same} bytes are the same");
    }

    #[test]
    fn existing_plaintext_files_stay_readable() {
        let temp = TempFile::new("before");
        temp.open(&Keys::default()).unwrap().write(0, TEXT).unwrap();
        let keys = Keys(Arc::new([key(1, Cipher::ChaCha20)]));
        let mut content = temp.open(&keys).unwrap();
        assert_eq!(read(&content, 2, 9), &TEXT[2..11]);
        content.write(2, b"TEXT").unwrap();
        assert!(contains(&temp.on_disk(), b"a TEXT that"));
        content.write(0, TEXT).unwrap();
        assert!(content.is_encrypted());
        assert_eq!(read(&temp.open(&keys).unwrap(), 0, TEXT.len()), TEXT);
    }

    #[test]
    fn erased_range_is_zero_on_disk() {
        let temp = TempFile::new("clear");
        let keys = Keys(Arc::new([key(1, Cipher::ChaCha20)]));
        let mut content = temp.open(&keys).unwrap();
        content.write(0, TEXT).unwrap();
        content.zero_range(10, 20).unwrap();
        assert!(temp.on_disk()[HEADER_BYTES + 10..HEADER_BYTES + 30].iter().all(|&byte| byte == 0));
        assert_eq!(read(&content, 30, 10), &TEXT[30..40]);
    }
}
