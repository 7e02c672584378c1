//! The headers of the stored copies of MQTT messages that an enrolled site sends to the hub's MQTT streams.

use crate::connections::Conn;
use crate::mqtt::headers::{Summary, MESSAGE_ID, RESPONSE, RETAINED_TOPIC};
use crate::mqtt::topic::{push_subject, push_topic};
use crate::protocol::header_fields;
use crate::protocol::site_quota::{SiteQuota, SITE_QUOTA_HEADER};
use crate::protocol::trace_headers::{remove_header, set_header};
use crate::subjects::reserved::mqtt_original;

/// Returns the block with which a site's message is published. `sent` is the site's block, and `sanitized` what the rules
/// for all its messages have left of it. A stored copy gets back the headers that stay within the site's rights, and
/// one with the site's `quota_bytes`, unless that is 0. Like a publisher's stamp, that one may exceed `bytes_max`.
pub(in crate::engine) fn with_copy_headers(
    site: &Conn,
    subject: &[u8],
    sent: &[u8],
    sanitized: Vec<u8>,
    bytes_max: usize,
    quota_bytes: u64,
) -> Vec<u8> {
    let Some(original) = mqtt_original(subject) else { return sanitized };
    let find_sent = |wanted: &[u8]| header_fields(sent).find(|(name, _)| *name == wanted).map(|(_, value)| value);
    let try_set = |block: &[u8], name: &[u8], value: &[u8]| {
        let mut changed = Vec::new();
        set_header(block, name, value, &mut changed);
        (changed.len() <= bytes_max).then_some(changed)
    };
    let mut block = Vec::new();
    remove_header(&sanitized, MESSAGE_ID.as_bytes(), &mut block);
    let mut topic = Vec::new();
    if find_sent(RETAINED_TOPIC).is_some() && push_topic(original, &mut topic) {
        block = try_set(&block, RETAINED_TOPIC, &topic).unwrap_or(block);
    }
    if let Some(response) = find_sent(RESPONSE) {
        let changed = try_set(&block, RESPONSE, response);
        block = changed.filter(|changed| is_response_permitted(site, changed)).unwrap_or(block);
    }
    // All sites share the stream, which would drop another publisher's message whose ID a site has used first.
    if let Some(id) = find_sent(MESSAGE_ID.as_bytes()) {
        let own_id = [site.site_name().0, b"/", id].concat();
        block = try_set(&block, MESSAGE_ID.as_bytes(), &own_id).unwrap_or(block);
    }
    if quota_bytes == 0 {
        return block;
    }
    let quota = SiteQuota { site: &String::from_utf8_lossy(site.site_name().0), bytes_max: quota_bytes };
    let mut counted = Vec::new();
    set_header(&block, SITE_QUOTA_HEADER.as_bytes(), quota.to_string().as_bytes(), &mut counted);
    counted
}

/// Whether the site could itself publish to the response topic that a block names.
fn is_response_permitted(site: &Conn, block: &[u8]) -> bool {
    let Some(topic) = Summary::parse(block).response_topic() else { return false };
    let mut subject = Vec::new();
    if push_subject(&topic, &mut subject).is_err() || subject.starts_with(b"$") {
        return false;
    }
    site.admission.permissions.as_ref().is_some_and(|permissions| permissions.can_publish(&subject))
}
