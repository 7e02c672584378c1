//! The reply subjects of auth callout requests.
//!
//! They are the control plane's only interest outside the system account that other servers need, because the service
//! may be connected to any of them.

/// The control plane appends a random suffix.
const PREFIX: &[u8] = b"$SYS._INBOX.AUTH";

#[inline]
pub(crate) fn is_callout_inbox(subject: &[u8]) -> bool {
    subject.starts_with(PREFIX)
}
