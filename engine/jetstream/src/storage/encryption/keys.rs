//! A node's data keys, which all its files share.

use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::sync::{Arc, Mutex};

use aws_lc_rs::{aead, hmac};

use natsfleet_driver::sys::lock;

/// Number of failed files that are remembered, so that each is reported once.
const REPORTED_MAX: usize = 4096;

/// How a key encrypts files. The cipher also determines the layout of the file.
#[derive(Debug, Clone, Copy)]
pub(super) enum Cipher {
    /// Stored formats 1 and 2.
    Unauthenticated(StreamCipher),
    /// Stored format 3.
    Authenticated(&'static aead::Algorithm),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StreamCipher {
    ChaCha20,
    /// AES-256 in counter mode.
    Aes256,
}

/// A data key and its cipher.
#[derive(Clone)]
pub(super) struct Key {
    /// Identifies the key in file headers.
    pub id: u64,
    pub cipher: Cipher,
    secret: hmac::Key,
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({:016x}, {:?})", self.id, self.cipher)
    }
}

impl Key {
    fn new(DataKey { id, cipher, secret }: DataKey) -> io::Result<Self> {
        let cipher = match cipher.as_str() {
            "chachapoly" => Cipher::Unauthenticated(StreamCipher::ChaCha20),
            "aes" => Cipher::Unauthenticated(StreamCipher::Aes256),
            "chacha20-poly1305" => Cipher::Authenticated(&aead::CHACHA20_POLY1305),
            "aes-256-gcm" => Cipher::Authenticated(&aead::AES_256_GCM),
            _ => return Err(io::Error::other(format!("unknown cipher {cipher:?}"))),
        };
        Ok(Self { id, cipher, secret: hmac::Key::new(hmac::HMAC_SHA256, &secret) })
    }

    /// Returns the HMAC-SHA256 of the concatenated `parts`.
    pub(super) fn derive(&self, parts: &[&[u8]]) -> [u8; 32] {
        let mut context = hmac::Context::with_key(&self.secret);
        parts.iter().for_each(|part| context.update(part));
        let mut derived = [0; 32];
        derived.copy_from_slice(context.sign().as_ref());
        derived
    }

    fn is_authenticated(&self) -> bool {
        matches!(self.cipher, Cipher::Authenticated(_))
    }
}

/// A key as the control plane has unwrapped it.
pub struct DataKey {
    pub id: u64,
    /// `chacha20-poly1305` or `aes-256-gcm`, or `chachapoly` or `aes` for the unauthenticated ciphers of earlier formats.
    pub cipher: String,
    pub secret: [u8; 32],
}

impl fmt::Debug for DataKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "DataKey({:016x}, {})", self.id, self.cipher)
    }
}

#[derive(Debug, Default)]
struct Shared {
    keys: Arc<[Key]>,
    reported: BTreeSet<String>,
    unlogged: Vec<String>,
    failures: u64,
}

/// A node's keys, and the files that failed authentication. Clones share both.
///
/// New files use the last key, or are not encrypted if there is none.
#[derive(Debug, Clone, Default)]
pub struct Keys(Arc<Mutex<Shared>>);

impl Keys {
    /// Builds the key set. Fails on an unknown cipher.
    pub fn from_parts(keys: Vec<DataKey>) -> io::Result<Self> {
        let new = Self::default();
        new.replace(keys).map(|()| new)
    }

    /// Replaces the keys. Open files keep theirs.
    pub(crate) fn replace(&self, keys: Vec<DataKey>) -> io::Result<()> {
        lock(&self.0).keys = keys.into_iter().map(Key::new).collect::<io::Result<_>>()?;
        Ok(())
    }

    pub(super) fn all(&self) -> Arc<[Key]> {
        Arc::clone(&lock(&self.0).keys)
    }

    /// Returns the ID of the key for new files.
    pub(crate) fn current_id(&self) -> Option<u64> {
        self.all().last().map(|key| key.id)
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.current_id().is_some()
    }

    /// Returns true if new files are authenticated.
    pub(crate) fn is_authenticated(&self) -> bool {
        self.all().last().is_some_and(Key::is_authenticated)
    }

    /// Returns true if files may be plaintext. A store's first key is unauthenticated, and is retired only once every
    /// file has been rewritten.
    pub(super) fn allows_plaintext(&self) -> bool {
        self.all().first().is_none_or(|key| !key.is_authenticated())
    }

    /// Returns true if the files are to be rewritten, so that all keys but the last can be retired.
    pub(crate) fn has_keys_to_retire(&self) -> bool {
        self.all().len() > 1 && self.is_authenticated()
    }

    /// Records that `part` of a file failed authentication.
    pub(crate) fn report_failure(&self, file: &str, part: &str) {
        let mut shared = lock(&self.0);
        if shared.reported.len() >= REPORTED_MAX {
            shared.reported.clear();
        }
        if shared.reported.insert(file.to_owned()) {
            shared.failures += 1;
            shared.unlogged.push(format!("{file} failed authentication: {part} was modified or damaged"));
        }
    }

    /// Returns the log messages for the failures since the last call.
    pub(crate) fn take_failures(&self) -> Vec<String> {
        std::mem::take(&mut lock(&self.0).unlogged)
    }

    /// Returns the number of files that have failed authentication.
    pub(crate) fn failure_count(&self) -> u64 {
        lock(&self.0).failures
    }
}
