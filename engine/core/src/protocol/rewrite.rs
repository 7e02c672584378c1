//! Replaces the header block of a message in flight.

use crate::protocol::message::{push_tail, Message};

impl<'a> Message<'a> {
    /// Returns the header block, which may be empty, and the payload.
    #[inline]
    pub(crate) fn parts(&self) -> (&'a [u8], &'a [u8]) {
        self.body.split_at(self.header_bytes.unwrap_or(0).min(self.body.len()))
    }

    /// Calls `action` with a copy of the message that has `headers` as its header block, or none if that is empty.
    pub(crate) fn with_headers<T>(&self, headers: &[u8], action: impl FnOnce(&Message<'_>) -> T) -> T {
        let body = [headers, self.parts().1].concat();
        let header_bytes = Some(headers.len()).filter(|&bytes| bytes > 0);
        let sizes = header_bytes.map_or_else(|| body.len().to_string(), |bytes| format!("{bytes} {}", body.len()));
        let mut tail = Vec::new();
        push_tail(&mut tail, self.reply, sizes.as_bytes(), &body);
        action(&Message { header_bytes, sizes: sizes.as_bytes(), body: &body, tail: &tail, borrow_at: None, ..*self })
    }
}
