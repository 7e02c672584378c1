//! What a stream takes from an enrolled site. A site may ignore its template, so the stream's leader checks the subject of
//! each message, and how much the site has stored. See `docs/design/identity.md#what-a-site-stores`.

use natsfleet_core::protocol::error_codes::ErrorCode;
use natsfleet_core::subjects::site::parse_upward_prefix;
use natsfleet_core::subjects::subject::covers;

use super::delivery::DeliveryMetadata;
use crate::api::{ApiError, AttachSource, Notification, NotificationKind, StreamConfig};
use crate::entry::InboundMessage;

/// Stands for the site's name in the subjects of a stream's metadata.
const PLACEHOLDER: &str = "{site}";
/// What a file stream counts for a message with headers, besides its content.
const OVERHEAD_BYTES: usize = 34;

/// The rules for one source, which copies from a site.
#[derive(Debug)]
pub(super) struct SiteRules {
    /// A subject must match one of the template's subjects, and one of the source's filters. An empty list admits any.
    subjects: Vec<String>,
    filters: Vec<String>,
    bytes_max: Option<u64>,
}

impl SiteRules {
    /// Returns `None` unless `deliver` is the deliver prefix of a site. `is_shared` says that the stream has other
    /// sources too, so that its size is not that of the site's messages.
    pub(super) fn new(deliver: &str, filters: &[&str], config: &StreamConfig, is_shared: bool) -> Option<Self> {
        let site = parse_upward_prefix(deliver)?;
        let subjects = config.metadata.site_subjects.as_deref().unwrap_or_default();
        let is_limited = !is_shared && config.max_bytes <= 0;
        Some(Self {
            subjects: subjects.split_ascii_whitespace().map(|subject| subject.replace(PLACEHOLDER, site)).collect(),
            filters: filters.iter().filter(|filter| !filter.is_empty()).map(ToString::to_string).collect(),
            bytes_max: config.metadata.site_bytes_max.filter(|_| is_limited),
        })
    }

    /// Returns whether the site may store a message under `subject`. A rollup acts on every subject that a wildcard in
    /// it matches, so all of those must be allowed.
    pub(super) fn allows(&self, subject: &[u8]) -> bool {
        let is_covered = |filter: &String| covers(filter.as_bytes(), subject);
        [&self.subjects, &self.filters].iter().all(|list| list.is_empty() || list.iter().any(is_covered))
    }

    /// Returns an error if a site that has `bytes` in the stream may store no more.
    pub(super) fn check_size(&self, bytes: u64) -> Option<ApiError> {
        let bytes_max = self.bytes_max.filter(|&bytes_max| bytes >= bytes_max)?;
        let text = format!("the site has reached its max_copy_bytes of {bytes_max} in this stream");
        Some(ApiError::new(ErrorCode::StoreFailed, text))
    }
}

/// Returns about how much a message adds to a stream.
#[inline]
pub(super) fn estimate_size(message: &InboundMessage<'_>) -> u64 {
    (OVERHEAD_BYTES + message.subject.len() + message.headers.len() + message.payload.len()) as u64
}

/// Returns the notification about a message that `SiteRules::allows` has refused, and which is the `count`th of its
/// consumer.
pub(super) fn describe_refusal(delivery: &DeliveryMetadata<'_>, source: &AttachSource, count: u64) -> Notification {
    let (subject, seq) = (String::from_utf8_lossy(delivery.subject), delivery.seq);
    let reason = format!(
        "message {seq} of {} has a subject that its site may not use ({count} such messages in this connection); its \
         subject is {subject:.100}",
        source.label
    );
    Notification { source: source.link, stream_seq: seq, reason, ..NotificationKind::SourceSkipped.bare() }
}
