//! The in-flight message and helpers that encode it.

use crate::protocol::conn_kind::ConnKind;
use crate::protocol::server::RoutedMessage;
use crate::transport::outbuf::BORROW_MIN;

/// The header block of the response to a request that has no subscribers.
pub(crate) const NO_RESPONDERS: &[u8] = b"NATS/1.0 503\r\n\r\n";
/// A hub's response to a leafnode's copy for a stream that it does not have.
pub(crate) const NO_STREAM: &[u8] = b"NATS/1.0 404 No Stream\r\n\r\n";

/// A message being delivered.
#[derive(Clone, Copy)]
pub(crate) struct Message<'a> {
    pub from: u32,
    pub from_cid: u64,
    pub from_kind: ConnKind,
    /// `Conn::site` of the originating leafnode connection; 0 if there is none.
    pub cluster: u32,
    /// The message has entered this cluster over a leafnode connection, which may be one without a cluster.
    pub is_from_leafnode: bool,
    /// Queue groups listed by the sending server. `None` delivers to all groups.
    pub queue_filter: Option<&'a [u8]>,
    pub echo: bool,
    /// A service import has brought the message into `account` on this server.
    pub is_imported: bool,
    /// The message may be stream output, so it must not be executed as a JetStream API request.
    pub is_stream_output: bool,
    pub account: u32,
    pub subject: &'a [u8],
    pub reply: &'a [u8],
    /// The full `_GR_.` reply subject, if the prefix was stripped from `reply`.
    pub gateway_reply: &'a [u8],
    /// Prefix to add to the reply subject when forwarding to a gateway.
    pub reply_prefix: &'a [u8],
    pub header_bytes: Option<usize>,
    pub sizes: &'a [u8],
    pub body: &'a [u8],
    /// `[reply ]sizes\r\nbody\r\n`
    pub tail: &'a [u8],
    /// Offset of `tail` in the input buffer, if it can be borrowed instead of copied.
    pub borrow_at: Option<usize>,
    pub now_ns: u64,
}

impl<'a> Message<'a> {
    /// Builds an empty message, as a base for another or to test where a publish would be delivered.
    #[inline]
    pub(crate) fn empty(from: u32, account: u32, subject: &'a [u8], from_kind: ConnKind) -> Self {
        Self {
            from,
            from_cid: 0,
            from_kind,
            cluster: 0,
            is_from_leafnode: false,
            queue_filter: None,
            is_stream_output: false,
            echo: true,
            is_imported: false,
            account,
            subject,
            reply: &[],
            gateway_reply: &[],
            reply_prefix: &[],
            header_bytes: None,
            sizes: &[],
            body: &[],
            tail: &[],
            borrow_at: None,
            now_ns: 0,
        }
    }

    /// Builds a message from another server's frame in `buffer`. A tail that is not canonical is written to `scratch`.
    #[inline(always)]
    pub(crate) fn from_routed(
        from: u32,
        from_kind: ConnKind,
        account: u32,
        p: &RoutedMessage<'a>,
        buffer: &[u8],
        scratch: &'a mut Vec<u8>,
    ) -> Self {
        if p.tail.is_none() {
            push_tail(scratch, p.reply, p.sizes, p.body);
        }
        Self {
            is_from_leafnode: from_kind.is_leaf() || !p.origin.is_empty(),
            queue_filter: Some(p.queues),
            echo: false,
            reply: p.reply,
            header_bytes: p.header_bytes,
            sizes: p.sizes,
            body: p.body,
            tail: p.tail.unwrap_or(scratch),
            borrow_at: p.tail.filter(|t| t.len() >= BORROW_MIN).map(|t| t.as_ptr() as usize - buffer.as_ptr() as usize),
            ..Self::empty(from, account, p.subject, from_kind)
        }
    }

    /// Returns the message with another body. Its sizes and its tail are written to `tail`, which must be empty.
    pub(crate) fn with_body(self, header_bytes: Option<usize>, body: &'a [u8], tail: &'a mut Vec<u8>) -> Self {
        let sizes = header_bytes.map_or_else(|| body.len().to_string(), |bytes| format!("{bytes} {}", body.len()));
        tail.reserve_exact(self.reply.len() + sizes.len() + body.len() + 5);
        push_tail(tail, self.reply, sizes.as_bytes(), body);
        let sizes_at = if self.reply.is_empty() { 0 } else { self.reply.len() + 1 };
        Self { header_bytes, sizes: &tail[sizes_at..sizes_at + sizes.len()], body, tail, borrow_at: None, ..self }
    }

    /// Returns true for a response to a service import request.
    pub(crate) fn is_service_reply(&self) -> bool {
        self.subject.starts_with(b"_R_.")
    }

    /// Returns how many bytes of `tail` are copied to a receiver's output.
    #[inline]
    pub(crate) fn copied_tail_bytes(&self) -> usize {
        self.borrow_at.map_or(self.tail.len(), |_| 0)
    }

    /// Returns the header block, which may be empty, and the payload.
    #[inline]
    pub(crate) fn parts(&self) -> (&'a [u8], &'a [u8]) {
        self.body.split_at(self.header_bytes.unwrap_or(0).min(self.body.len()))
    }

    /// Calls `action` with a copy of the message that has `headers` as its header block, or none if that is empty.
    pub(crate) fn with_headers<T>(&self, headers: &[u8], action: impl FnOnce(&Message<'_>) -> T) -> T {
        let body = [headers, self.parts().1].concat();
        let header_bytes = Some(headers.len()).filter(|&bytes| bytes > 0);
        action(&self.with_body(header_bytes, &body, &mut Vec::new()))
    }
}

pub(crate) fn push_tail(out: &mut Vec<u8>, reply: &[u8], sizes: &[u8], body: &[u8]) {
    if !reply.is_empty() {
        out.extend_from_slice(reply);
        out.push(b' ');
    }
    // Normalize the whitespace between the sizes to one space.
    let mut parts = sizes.split(|&b| b == b' ' || b == b'\t').filter(|part| !part.is_empty());
    if let Some(first) = parts.next() {
        out.extend_from_slice(first);
    }
    for part in parts {
        out.push(b' ');
        out.extend_from_slice(part);
    }
    out.extend_from_slice(b"\r\n");
    out.extend_from_slice(body);
    out.extend_from_slice(b"\r\n");
}

/// Returns true if the whitespace-separated list `queues` contains `queue`.
pub(crate) fn lists_queue(queues: &[u8], queue: &[u8]) -> bool {
    queues.split(|&b| b == b' ' || b == b'\t').any(|name| name == queue)
}

/// Returns the names and values of a header block.
pub(crate) fn header_fields(block: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    block.split(|&byte| byte == b'\n').skip(1).filter_map(|line| {
        let (name, value) = line.split_at_checked(memchr::memchr(b':', line)?)?;
        Some((name, value.get(1..)?.trim_ascii()))
    })
}
