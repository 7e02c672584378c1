//! The subjects below `$EDGE.<name>.` that belong to an enrolled site.

use crate::protocol::GATEWAY_REPLY_PREFIX;

const PREFIX: &[u8] = b"$EDGE.";

/// The token after the name of the site.
#[derive(Debug, Clone, Copy)]
pub(crate) enum SiteSpace {
    /// Deliveries from the site's streams to the hub's sources.
    Up,
    /// The reply subjects of the hub's side, as the site sees them.
    Hub,
    /// The reply subjects of the site, as the hub's side sees them.
    Reply,
}

impl SiteSpace {
    fn between_dots(self) -> &'static [u8] {
        match self {
            Self::Up => b".up.",
            Self::Hub => b".hub.",
            Self::Reply => b".reply.",
        }
    }
}

/// The name of an enrolled site, which is one subject token.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SiteName<'a>(pub &'a [u8]);

impl SiteName<'_> {
    /// Returns `$EDGE.<name>.<space>.<subject>`.
    pub(crate) fn add_prefix(self, space: SiteSpace, subject: &[u8]) -> Vec<u8> {
        [PREFIX, self.0, space.between_dots(), subject].concat()
    }

    /// Reverses `add_prefix`. Returns `None` for a subject outside the space.
    pub(crate) fn strip_prefix(self, space: SiteSpace, subject: &[u8]) -> Option<&[u8]> {
        subject.strip_prefix(PREFIX)?.strip_prefix(self.0)?.strip_prefix(space.between_dots())
    }
}

/// Returns the site whose messages reach the hub's sources under this deliver prefix.
pub fn parse_upward_prefix(prefix: &str) -> Option<&str> {
    prefix.strip_prefix("$EDGE.")?.strip_suffix(".up")
}

/// Whether a message on `subject` leads from the site `name` to a source or a client of its hub.
#[inline]
pub fn leads_to_hub(name: &[u8], subject: &[u8]) -> bool {
    [SiteSpace::Up, SiteSpace::Hub].into_iter().any(|space| SiteName(name).strip_prefix(space, subject).is_some())
}

/// Whether servers use the subject to route replies or to detect loops. No such interest is exchanged with a site.
pub(crate) fn is_server_subject(subject: &[u8]) -> bool {
    [GATEWAY_REPLY_PREFIX, b"$GR.", b"_R_.", b"$LDS."].iter().any(|prefix| subject.starts_with(prefix))
}
