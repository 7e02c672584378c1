//! Coalesces plaintext chunks into as few TLS records as possible.

use super::error::TlsError;
use super::session::{TlsSession, RECORD_PLAIN_BYTES_MAX};

/// Encrypts `chunks` in order and appends them to `out`. All records except the last are full.
///
/// Small chunks are gathered in `staging`, which is left empty with its capacity retained. Whole records within a large
/// chunk are encrypted without staging.
pub fn encrypt_batch<'a>(
    session: &mut TlsSession,
    chunks: impl IntoIterator<Item = &'a [u8]>,
    staging: &mut Vec<u8>,
    out: &mut Vec<u8>,
) -> Result<(), TlsError> {
    staging.clear();
    for chunk in chunks {
        let mut rest = chunk;
        if !staging.is_empty() {
            let (fill, after) = rest.split_at(rest.len().min(RECORD_PLAIN_BYTES_MAX - staging.len()));
            staging.extend_from_slice(fill);
            rest = after;
            if staging.len() == RECORD_PLAIN_BYTES_MAX {
                session.encrypt(staging, out)?;
                staging.clear();
            }
        }
        let (whole, tail) = rest.split_at(rest.len() - rest.len() % RECORD_PLAIN_BYTES_MAX);
        if !whole.is_empty() {
            session.encrypt(whole, out)?;
        }
        staging.extend_from_slice(tail);
    }
    if !staging.is_empty() {
        session.encrypt(staging, out)?;
        staging.clear();
    }
    Ok(())
}
