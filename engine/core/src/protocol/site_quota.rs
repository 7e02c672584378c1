//! The header in which a hub's router tells its MQTT streams which enrolled site a message counts against.

use std::fmt;

use crate::protocol::trace_headers::remove_header;

/// The header's name. A site cannot set it, because the hub removes all `Natsfleet-` headers from its messages.
pub const SITE_QUOTA_HEADER: &str = "Natsfleet-Quota";

/// The header's value, such as `store7 268435456`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SiteQuota<'a> {
    /// The site's name.
    pub site: &'a str,
    /// How much the site may have in the stream.
    pub bytes_max: u64,
}

impl<'a> SiteQuota<'a> {
    /// Returns `None` for a malformed value.
    pub fn parse(value: &'a [u8]) -> Option<Self> {
        let (site, bytes_max) = std::str::from_utf8(value).ok()?.split_once(' ')?;
        Some(Self { site, bytes_max: bytes_max.parse().ok()? })
    }
}

/// Returns a block without the header, if it has one.
pub(crate) fn without_quota(block: &[u8]) -> Option<Vec<u8>> {
    let mut rest = Vec::new();
    remove_header(block, SITE_QUOTA_HEADER.as_bytes(), &mut rest).then_some(rest)
}

impl fmt::Display for SiteQuota<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.site, self.bytes_max)
    }
}
