//! A buffer that the disk can read directly, without a copy in the page cache.

use std::ops::Deref;
use std::sync::Arc;

/// Alignment of the offset, length and memory of a direct write.
pub const DIRECT_ALIGNMENT: usize = 4096;

/// Bytes that start at an aligned address.
#[derive(Debug)]
pub struct AlignedBytes {
    /// Padding, and then the bytes.
    buffer: Vec<u8>,
    padding: usize,
    capacity: usize,
}

impl AlignedBytes {
    /// Returns an empty buffer with room for `capacity` bytes.
    pub(crate) fn with_capacity(capacity: usize) -> Self {
        let mut buffer: Vec<u8> = Vec::with_capacity(capacity + DIRECT_ALIGNMENT);
        let padding = buffer.as_ptr().addr().wrapping_neg() % DIRECT_ALIGNMENT;
        buffer.resize(padding, 0);
        Self { buffer, padding, capacity }
    }

    /// Concatenates the parts and pads them with zeros to `length`.
    pub fn concat<'a>(parts: impl IntoIterator<Item = &'a [u8]>, length: usize) -> Self {
        let mut joined = Self::with_capacity(length);
        for part in parts {
            joined.buffer.extend_from_slice(part);
        }
        joined.buffer.resize(joined.padding + length, 0);
        joined
    }

    /// Lets `encode` append at most `bytes`.
    pub(crate) fn push_with(&mut self, bytes: usize, encode: impl FnOnce(&mut Vec<u8>)) {
        let needed = self.len() + bytes;
        if needed > self.capacity {
            let mut larger = Self::with_capacity(needed + needed / 2);
            larger.buffer.extend_from_slice(self);
            *self = larger;
        }
        encode(&mut self.buffer);
    }

    /// Returns a vector that ends with the bytes, and the offset at which they start. They are copied only if they are shared.
    pub(crate) fn into_padded(bytes: Arc<Self>) -> (Vec<u8>, usize) {
        match Arc::try_unwrap(bytes) {
            Ok(Self { buffer, padding, .. }) => (buffer, padding),
            Err(shared) => (shared.to_vec(), 0),
        }
    }
}

impl Deref for AlignedBytes {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.buffer[self.padding..]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_stay_aligned_while_they_grow() {
        let mut bytes = AlignedBytes::with_capacity(10);
        let mut expected = Vec::new();
        for fill in 1..20 {
            let part = vec![fill; 1000 * usize::from(fill)];
            bytes.push_with(part.len(), |buffer| buffer.extend_from_slice(&part));
            expected.extend_from_slice(&part);
            assert_eq!(bytes.as_ptr().addr() % DIRECT_ALIGNMENT, 0);
        }
        let (buffer, padding) = AlignedBytes::into_padded(Arc::new(bytes));
        assert!(buffer[padding..] == expected);
    }
}
