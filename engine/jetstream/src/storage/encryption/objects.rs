//! The encryption of the objects in a tier. Each object has a random key, which the stream's log and checkpoints hold.

use std::io;

use aws_lc_rs::aead::{Aad, LessSafeKey, Nonce, UnboundKey, AES_256_GCM, NONCE_LEN};
use natsfleet_driver::host::fill_random;
use natsfleet_streams::store::{ChunkCipher, ObjectKey};

/// AES-256-GCM, with the number of a chunk as its nonce.
pub(crate) struct ObjectCipher;

impl ObjectCipher {
    pub(crate) fn generate_key() -> io::Result<ObjectKey> {
        let mut key = [0; 32];
        fill_random(&mut key)?;
        Ok(ObjectKey(key))
    }
}

fn prepare(key: &ObjectKey, number: usize) -> Result<(LessSafeKey, Nonce), String> {
    let key = UnboundKey::new(&AES_256_GCM, &key.0).map_err(|_| "the object's key is invalid")?;
    let mut nonce = [0; NONCE_LEN];
    nonce[..8].copy_from_slice(&(number as u64).to_le_bytes());
    Ok((LessSafeKey::new(key), Nonce::assume_unique_for_key(nonce)))
}

impl ChunkCipher for ObjectCipher {
    fn encrypt(&self, key: &ObjectKey, number: usize, chunk: &mut Vec<u8>) -> Result<(), String> {
        let (key, nonce) = prepare(key, number)?;
        key.seal_in_place_append_tag(nonce, Aad::empty(), chunk).map_err(|_| "encryption failed".into())
    }

    fn decrypt(&self, key: &ObjectKey, number: usize, chunk: &mut Vec<u8>) -> Result<(), String> {
        let (key, nonce) = prepare(key, number)?;
        let length = key.open_in_place(nonce, Aad::empty(), chunk).map_err(|_| "authentication failed")?.len();
        chunk.truncate(length);
        Ok(())
    }
}
