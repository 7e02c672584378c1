//! Bytes in consecutive pieces, some of which are shared with their owner instead of being copied.

use std::sync::Arc;

/// The content of a checkpoint until another thread joins and writes it.
#[derive(Debug, Default)]
pub struct Pieces {
    closed: Vec<Arc<Vec<u8>>>,
    open: Vec<u8>,
}

impl Pieces {
    /// Returns the last piece, to append to.
    pub(crate) fn open(&mut self) -> &mut Vec<u8> {
        &mut self.open
    }

    pub(crate) fn share(&mut self, piece: &Arc<Vec<u8>>) {
        if piece.is_empty() {
            return;
        }
        if !self.open.is_empty() {
            self.closed.push(Arc::new(std::mem::take(&mut self.open)));
        }
        self.closed.push(Arc::clone(piece));
    }

    pub(crate) fn append(&mut self, other: Self) {
        other.closed.iter().chain([&Arc::new(other.open)]).for_each(|piece| self.share(piece));
    }

    pub(crate) fn bytes(&self) -> usize {
        self.closed.iter().map(|piece| piece.len()).sum::<usize>() + self.open.len()
    }

    /// Returns all bytes, with capacity for `spare` more.
    pub(crate) fn join(self, spare: usize) -> Vec<u8> {
        let mut joined = Vec::with_capacity(self.bytes() + spare);
        self.closed.iter().for_each(|piece| joined.extend_from_slice(piece));
        joined.extend_from_slice(&self.open);
        joined
    }
}

impl<T: AsRef<[u8]> + ?Sized> From<&T> for Pieces {
    fn from(bytes: &T) -> Self {
        Self { closed: Vec::new(), open: bytes.as_ref().to_vec() }
    }
}
