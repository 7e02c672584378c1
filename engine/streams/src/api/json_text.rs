//! The parts of a stream's configuration that are free-form JSON.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::KeepLocal;
use crate::encoding::times::parse_duration;

/// A JSON value that is kept as text. A parsed object takes about five times as much memory.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(from = "Value", into = "Value")]
pub struct JsonText(Option<Box<str>>);

impl JsonText {
    /// Returns true for `null`, which is also the value of an absent field.
    #[inline]
    pub fn is_null(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the value.
    pub fn parse(&self) -> Value {
        self.0.as_ref().and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
    }
}

impl PartialEq for JsonText {
    fn eq(&self, other: &Self) -> bool {
        self.0 == other.0 || self.parse() == other.parse()
    }
}

impl From<Value> for JsonText {
    fn from(value: Value) -> Self {
        Self((!value.is_null()).then(|| value.to_string().as_str().into()))
    }
}

impl From<JsonText> for Value {
    fn from(text: JsonText) -> Self {
        text.parse()
    }
}

/// A stream's metadata, with the settings that the engine acts on. Nothing else in the engine reads its keys.
///
/// A follower gets the configuration from the log and not from its control plane, so the settings are read here.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(from = "Value", into = "Value")]
pub struct StreamMetadata {
    text: JsonText,
    pub(super) is_staged: bool,
    /// The stream's own choice of whether a replica without a leader answers gets.
    pub(crate) allows_stale_reads: Option<bool>,
    /// The stream's own choice of whether a replica answers gets without asking the others.
    pub(crate) reads_locally: Option<bool>,
    pub(crate) sync_interval_ns: Option<i64>,
    /// The name of the stream in another domain that sources this one, and confirms what it has stored.
    pub(crate) copy: Option<Box<str>>,
    /// The limits also remove what that copy has not stored.
    pub(crate) drops_unsent: bool,
    /// The subjects that a source takes from an enrolled site, separated by spaces.
    pub(crate) site_subjects: Option<Box<str>>,
    /// The size at which the copy of an enrolled site takes no more.
    pub(crate) site_bytes_max: Option<u64>,
    /// The stream is the copy of an enrolled site, and goes into a merged stream.
    pub(crate) is_merged: bool,
    /// The tier that takes the messages which are past `keep_local`.
    pub(crate) tier: Option<Box<str>>,
    pub(crate) keep_local: KeepLocal,
}

impl From<Value> for StreamMetadata {
    fn from(value: Value) -> Self {
        Self {
            is_staged: value.get("natsfleet.migrating").is_some(),
            allows_stale_reads: value.get("natsfleet.stale_reads").map(|reads| reads == "allow"),
            reads_locally: value.get("natsfleet.reads").map(|reads| reads == "local"),
            sync_interval_ns: value["natsfleet.sync_interval"].as_str().and_then(parse_duration),
            copy: value["natsfleet-edge.copy"].as_str().filter(|name| !name.is_empty()).map(Box::from),
            drops_unsent: value["natsfleet-edge.unsent"] == "drop",
            site_subjects: value["natsfleet-edge.subjects"].as_str().map(Box::from),
            site_bytes_max: value["natsfleet-edge.max_copy_bytes"]
                .as_str()
                .and_then(|text| text.parse().ok())
                .filter(|&bytes| bytes > 0),
            is_merged: value["natsfleet-edge.into"].as_str().is_some_and(|name| !name.is_empty()),
            tier: value["natsfleet.tier"].as_str().filter(|name| !name.is_empty()).map(Box::from),
            keep_local: value["natsfleet.tier.keep_local"].as_str().and_then(KeepLocal::parse).unwrap_or_default(),
            text: value.into(),
        }
    }
}

impl From<StreamMetadata> for Value {
    fn from(metadata: StreamMetadata) -> Self {
        metadata.text.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Replicas of different releases compare hashes of this encoding.
    #[test]
    fn metadata_is_encoded_as_it_was_decoded() {
        for text in ["null", "{}", r#"{"b":"\"ü\n","a":"1","natsfleet.reads":"local"}"#, "[1]"] {
            let metadata: StreamMetadata = serde_json::from_str(text).unwrap();
            assert_eq!(serde_json::to_string(&metadata).unwrap(), text);
        }
    }

    #[test]
    fn order_of_keys_is_no_change() {
        let parse = |text| serde_json::from_str::<JsonText>(text).unwrap();
        assert_eq!(parse(r#"{"a":1,"b":2}"#), parse(r#"{"b":2,"a":1}"#));
        assert_ne!(parse(r#"{"a":1}"#), parse(r#"{"a":2}"#));
    }
}
