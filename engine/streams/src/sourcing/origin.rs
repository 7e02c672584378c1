//! The origin streams named by `mirror` and `sources`.

use std::borrow::Cow;

use natsfleet_core::collections::hash::{siphash, Rng};
use natsfleet_core::subjects::mapping::Transform;
use serde::Deserialize;
use serde_json::Value;

use super::sites::SiteRules;
use crate::api::{compile_transform, AttachSource, StreamConfig, TransformConfig};
use crate::history::is_bucket;

/// The fields of a source configuration that the engine uses.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct SourceConfig {
    name: String,
    filter_subject: String,
    subject_transforms: Vec<TransformConfig>,
    external: Value,
    consumer: ExistingConsumer,
}

impl SourceConfig {
    /// Hashes the fields that tell the sources of a stream apart. Unlike the key, it does not depend on their encoding.
    fn fingerprint(&self) -> u64 {
        let api = self.external.get("api").and_then(Value::as_str).unwrap_or_default();
        let transforms = self.subject_transforms.iter().flat_map(|each| [each.src.as_str(), &each.dest]);
        let fields = [&self.name, api, &self.consumer.name, &self.filter_subject].into_iter().chain(transforms);
        siphash((0, 0), fields.collect::<Vec<_>>().join("\n").as_bytes())
    }
}

/// Returns the fingerprint of a source configuration.
pub(super) fn fingerprint_of(config: &Value) -> u64 {
    SourceConfig::deserialize(config).unwrap_or_default().fingerprint()
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ExistingConsumer {
    name: String,
}

/// The origin stream of a mirror or source.
#[derive(Debug)]
pub(super) struct Origin {
    /// Stable key, independent of the source's position in the configuration.
    pub(super) key: u64,
    pub(super) name: String,
    pub(super) is_mirror: bool,
    /// A mirror of a bucket, which follows removals and starts over when the history changes.
    pub(super) converges: bool,
    /// A mirror of a whole object store, under its own subjects.
    pub(super) has_objects: bool,
    /// A source, not a mirror, whose origin is in another account or domain.
    pub(super) is_external_source: bool,
    transforms: Vec<Transform>,
    /// The stream's own `subject_transform`, which follows those of the source.
    stream_transform: Option<Transform>,
    /// Filters and destinations, formatted for `Nats-Stream-Source`.
    filters: String,
    destinations: String,
    /// Set if the origin is at an enrolled site.
    pub(super) site: Option<SiteRules>,
    pub(super) fingerprint: u64,
    pub(super) config: Value,
}

impl Origin {
    /// Applies the source's first matching subject transform, then the stream's.
    pub(super) fn map_subject<'a>(&self, subject: &'a [u8], rng: &mut Rng) -> Cow<'a, [u8]> {
        let mut subject = Cow::Borrowed(subject);
        for transforms in [self.transforms.as_slice(), self.stream_transform.as_slice()] {
            if let Some(transform) = transforms.iter().find(|transform| transform.matches(&subject)) {
                let mut mapped = Vec::new();
                transform.apply(&subject, &mut |bound| rng.below(bound), &mut mapped);
                subject = Cow::Owned(mapped);
            }
        }
        subject
    }

    /// Returns the value of `Nats-Stream-Source` for a message, which it writes into `buffer`. A mirror adds none.
    pub(super) fn source_header<'a>(
        &self,
        consumer: &AttachSource,
        seq: u64,
        subject: &[u8],
        buffer: &'a mut String,
    ) -> Option<&'a str> {
        if self.is_mirror {
            return None;
        }
        let mut digits = itoa::Buffer::new();
        let subject = String::from_utf8_lossy(subject);
        buffer.clear();
        buffer.push_str(&consumer.label);
        for field in [digits.format(seq), &self.filters, &self.destinations, &subject, &consumer.identity] {
            buffer.push(' ');
            buffer.push_str(field);
        }
        // Older servers send no stream identity.
        Some(buffer.trim_end())
    }
}

/// All origins of a stream, in the order of its configuration.
pub(super) fn parse_origins(config: &StreamConfig) -> Vec<Origin> {
    let (mirror, sources) = (config.mirror.parse(), config.sources.parse());
    let mirror = mirror.is_object().then_some((true, &mirror));
    let is_shared = sources.as_array().is_some_and(|all| all.len() > 1);
    let sources = sources.as_array().into_iter().flatten().map(|source| (false, source));
    let build = |(is_mirror, value)| build_origin(is_mirror, value, config, is_shared);
    mirror.into_iter().chain(sources).map(build).collect()
}

fn build_site_rules(source: &SourceConfig, config: &StreamConfig, is_shared: bool) -> Option<SiteRules> {
    let deliver = source.external.get("deliver")?.as_str()?;
    let mut filters: Vec<&str> = source.subject_transforms.iter().map(|transform| transform.src.as_str()).collect();
    filters.push(&source.filter_subject);
    SiteRules::new(deliver, &filters, config, is_shared)
}

fn build_origin(is_mirror: bool, value: &Value, config: &StreamConfig, is_shared: bool) -> Origin {
    let source = SourceConfig::deserialize(value).unwrap_or_default();
    let or_all = |text: &str| if text.is_empty() { ">".to_string() } else { text.to_string() };
    let transforms = &source.subject_transforms;
    let joined = |select: fn(&TransformConfig) -> &String| {
        transforms.iter().map(|transform| or_all(select(transform))).collect::<Vec<_>>().join("\u{c}")
    };
    let (filters, destinations) = match transforms.is_empty() {
        true => (or_all(&source.filter_subject), ">".to_string()),
        false => (joined(|transform| &transform.src), joined(|transform| &transform.dest)),
    };
    let mut text = format!("{}\n{}\n{filters}\n{destinations}", source.name, source.external);
    if !source.consumer.name.is_empty() {
        text = format!("{text}\n{}", source.consumer.name);
    }
    let is_verbatim = filters == ">" && destinations == ">" && config.subject_transform.is_none();
    Origin {
        key: siphash((0, u64::from(is_mirror)), text.as_bytes()),
        name: source.name.clone(),
        is_mirror,
        converges: is_mirror && is_bucket(&source.name) && !config.sealed,
        has_objects: is_mirror && is_verbatim && source.name.starts_with("OBJ_"),
        is_external_source: !is_mirror && source.external.get("api").is_some_and(|api| api != ""),
        transforms: transforms
            .iter()
            .filter_map(|transform| compile_transform(&transform.src, &transform.dest))
            .collect(),
        filters,
        destinations,
        stream_transform: config.subject_transform.as_ref().and_then(|own| compile_transform(&own.src, &own.dest)),
        site: build_site_rules(&source, config, is_shared),
        fingerprint: source.fingerprint(),
        config: value.clone(),
    }
}
