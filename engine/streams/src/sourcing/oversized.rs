//! What a copy does about a message that a link has not carried, because it is too large.

use natsfleet_core::protocol::oversized::Oversized;

use super::delivery::DeliveryMetadata;
use crate::api::{AttachSource, Notification, NotificationKind, StreamConfig};
use crate::history::NOT_COPIED_HEADER;

const BUCKET_PREFIX: &str = "KV_";

/// Returns the headers of the message that a bucket stores instead, so that it no longer serves the key's earlier value.
/// A get of the key then fails. Any other stream stores nothing.
pub(super) fn build_substitute(notice: &Oversized<'_>, config: &StreamConfig) -> Option<String> {
    let Oversized { bytes, bytes_max, .. } = notice;
    config.name.starts_with(BUCKET_PREFIX).then(|| {
        format!("NATS/1.0\r\nKV-Operation: DEL\r\n{NOT_COPIED_HEADER}: {bytes} bytes exceed {bytes_max}\r\n\r\n")
    })
}

/// Returns the notification with which the control plane reports the message.
pub(super) fn describe(notice: &Oversized<'_>, delivery: &DeliveryMetadata<'_>, source: &AttachSource) -> Notification {
    let (Oversized { bytes, bytes_max, .. }, seq) = (notice, delivery.seq);
    let subject = String::from_utf8_lossy(delivery.subject);
    let reason = format!(
        "message {seq} of {} has {bytes} bytes, and a link has a max_payload of {bytes_max}; its subject is {subject:.100}",
        source.label
    );
    Notification { source: source.link, stream_seq: seq, reason, ..NotificationKind::SourceSkipped.bare() }
}
