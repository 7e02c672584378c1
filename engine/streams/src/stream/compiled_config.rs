//! Values precomputed from a stream's configuration.

use natsfleet_core::mapping::Transform;

use super::config::StreamConfig;
use super::sourcing::{parse_origins, Origin};

/// A stream's compiled transforms, origins and PubAck prefix.
#[derive(Debug, Default)]
pub(super) struct CompiledConfig {
    /// Subject transform applied before storing.
    pub(super) transform: Option<Transform>,
    /// Republish transform and its `headers_only` flag.
    pub(super) republish: Option<(Transform, bool)>,
    /// Origins of the mirror or sources.
    pub(super) origins: Vec<Origin>,
    /// The PubAck JSON up to the sequence number.
    pub(super) ack_prefix: Vec<u8>,
}

impl CompiledConfig {
    pub(super) fn new(config: &StreamConfig, domain: &str) -> Self {
        let transform = config.subject_transform.as_ref().and_then(|t| compile_transform(&t.src, &t.dest));
        let republish = config.republish.as_ref();
        let republish =
            republish.and_then(|r| compile_transform(&r.src, &r.dest).map(|transform| (transform, r.headers_only)));
        let text = |text: &str| serde_json::to_string(text).unwrap_or_default();
        let domain = if domain.is_empty() { String::new() } else { format!(",\"domain\":{}", text(domain)) };
        let ack_prefix = format!("{{\"stream\":{}{domain},\"seq\":", text(&config.name)).into_bytes();
        Self { transform, republish, origins: parse_origins(config), ack_prefix }
    }
}

/// Compiles a transform. An empty source matches all subjects; an empty destination means no transform.
pub(super) fn compile_transform(source: &str, destination: &str) -> Option<Transform> {
    let source = if source.is_empty() { ">" } else { source };
    if destination.is_empty() {
        return None;
    }
    Transform::compile(source.as_bytes(), destination.as_bytes()).ok()
}
