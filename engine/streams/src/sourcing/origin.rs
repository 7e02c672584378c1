//! The origin streams named by `mirror` and `sources`.

use natsfleet_core::collections::hash::{siphash, Rng};
use natsfleet_core::subjects::mapping::Transform;
use serde::Deserialize;
use serde_json::Value;

use crate::api::{compile_transform, StreamConfig, TransformConfig};

/// The fields of a source configuration that the engine uses.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct SourceConfig {
    name: String,
    filter_subject: String,
    subject_transforms: Vec<TransformConfig>,
    external: Value,
}

/// The origin stream of a mirror or source.
#[derive(Debug)]
pub(super) struct Origin {
    /// Stable key, independent of the source's position in the configuration.
    key: u64,
    is_mirror: bool,
    transforms: Vec<Transform>,
    /// Filters and destinations, formatted for `Nats-Stream-Source`.
    filters: String,
    destinations: String,
    name: String,
}

impl Origin {
    pub(super) fn key(&self) -> u64 {
        self.key
    }

    pub(super) fn is_mirror(&self) -> bool {
        self.is_mirror
    }

    /// Applies the first matching subject transform.
    pub(super) fn map_subject(&self, subject: &[u8], rng: &mut Rng) -> Vec<u8> {
        let mut mapped = Vec::new();
        match self.transforms.iter().find(|transform| transform.matches(subject)) {
            Some(transform) => transform.apply(subject, &mut |bound| rng.below(bound), &mut mapped),
            None => mapped.extend_from_slice(subject),
        }
        mapped
    }

    /// Returns the value of `Nats-Stream-Source` for a message. A mirror adds none.
    pub(super) fn source_header(&self, seq: u64, subject: &[u8], identity: &str) -> Option<String> {
        (!self.is_mirror).then(|| {
            let Self { name, filters, destinations, .. } = self;
            let from = String::from_utf8_lossy(subject);
            let full = format!("{name} {seq} {filters} {destinations} {from} {identity}");
            full.trim_end().to_string() // older servers send no stream identity
        })
    }
}

/// All origins of a stream, in the order of its configuration.
pub(super) fn parse_origins(config: &StreamConfig) -> Vec<Origin> {
    let mirror = config.mirror.is_object().then_some((true, &config.mirror));
    let sources = config.sources.as_array().into_iter().flatten().map(|source| (false, source));
    let all = mirror.into_iter().chain(sources);
    let read = |(is_mirror, value): (bool, &Value)| (is_mirror, SourceConfig::deserialize(value).unwrap_or_default());
    all.map(read).map(|(is_mirror, source)| build_origin(is_mirror, &source)).collect()
}

fn build_origin(is_mirror: bool, source: &SourceConfig) -> Origin {
    let or_all = |text: &str| if text.is_empty() { ">".to_string() } else { text.to_string() };
    let transforms = &source.subject_transforms;
    let joined = |select: fn(&TransformConfig) -> &String| {
        transforms.iter().map(|transform| or_all(select(transform))).collect::<Vec<_>>().join("\u{c}")
    };
    let (filters, destinations) = match transforms.is_empty() {
        true => (or_all(&source.filter_subject), ">".to_string()),
        false => (joined(|transform| &transform.src), joined(|transform| &transform.dest)),
    };
    let text = format!("{}\n{}\n{filters}\n{destinations}", source.name, source.external);
    Origin {
        key: siphash((0, u64::from(is_mirror)), text.as_bytes()),
        is_mirror,
        transforms: transforms
            .iter()
            .filter_map(|transform| compile_transform(&transform.src, &transform.dest))
            .collect(),
        filters,
        destinations,
        name: source.name.clone(),
    }
}
