//! Bytes in consecutive pieces, some of which are shared with their owner instead of being copied.

use std::sync::Arc;

/// How long the owner keeps a page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PageKind {
    /// It stays until its content changes.
    Lasting,
    /// Pages of this kind are dropped in the order of their creation.
    Expiring,
}

/// Consecutive bytes of a checkpoint.
#[derive(Debug)]
pub(crate) struct Piece {
    pub(crate) bytes: Arc<Vec<u8>>,
    /// `None` unless the piece is a page, which its owner keeps and shares with later checkpoints too.
    pub(crate) page: Option<PageKind>,
}

/// The content of a checkpoint until another thread writes it.
#[derive(Debug, Default)]
pub struct Pieces {
    closed: Vec<Piece>,
    open: Vec<u8>,
}

impl Pieces {
    /// Returns the last piece, to append to.
    pub(crate) fn open(&mut self) -> &mut Vec<u8> {
        &mut self.open
    }

    /// Adds a [lasting](PageKind::Lasting) page.
    pub(crate) fn share(&mut self, page: &Arc<Vec<u8>>) {
        self.share_as(PageKind::Lasting, page);
    }

    pub(crate) fn share_as(&mut self, kind: PageKind, page: &Arc<Vec<u8>>) {
        if !page.is_empty() {
            self.close();
            self.closed.push(Piece { bytes: Arc::clone(page), page: Some(kind) });
        }
    }

    fn close(&mut self) {
        if !self.open.is_empty() {
            self.closed.push(Piece { bytes: Arc::new(std::mem::take(&mut self.open)), page: None });
        }
    }

    pub(crate) fn append(&mut self, other: Self) {
        self.close();
        self.closed.extend(other.into_list());
    }

    pub(crate) fn into_list(mut self) -> Vec<Piece> {
        self.close();
        self.closed
    }

    /// Returns the pieces for an owner that keeps them and shares them with several checkpoints.
    pub(crate) fn into_shared(mut self) -> Vec<Arc<Vec<u8>>> {
        self.open.shrink_to_fit();
        self.into_list().into_iter().map(|piece| piece.bytes).collect()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.closed.iter().map(|piece| piece.bytes.len()).sum::<usize>() + self.open.len()
    }

    /// Returns all bytes, with capacity for `spare` more.
    pub(crate) fn join(self, spare: usize) -> Vec<u8> {
        join(&self.into_list(), spare)
    }
}

/// Returns the bytes of all pieces, with capacity for `spare` more.
pub(crate) fn join(pieces: &[Piece], spare: usize) -> Vec<u8> {
    let mut joined = Vec::with_capacity(pieces.iter().map(|piece| piece.bytes.len()).sum::<usize>() + spare);
    pieces.iter().for_each(|piece| joined.extend_from_slice(&piece.bytes));
    joined
}

impl<T: AsRef<[u8]> + ?Sized> From<&T> for Pieces {
    fn from(bytes: &T) -> Self {
        Self { closed: Vec::new(), open: bytes.as_ref().to_vec() }
    }
}
