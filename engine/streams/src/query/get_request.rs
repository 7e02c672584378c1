//! The request body of message get and direct get.

use std::fmt;

use natsfleet_core::protocol::error_codes::ErrorCode;
use serde::de::{Deserialize, Deserializer, Error, IgnoredAny, MapAccess, Visitor};

use crate::api::ApiError;
use crate::encoding::times::parse_time;

/// A request. As in nats-server, field names ignore case, `null` means absent and the last duplicate wins.
#[derive(Debug, Default)]
pub(crate) struct GetRequest {
    pub(super) seq: u64,
    pub(super) last_by_subj: String,
    pub(super) next_by_subj: String,
    pub(super) start_time_ns: Option<i64>,
    pub(super) no_hdr: bool,
    pub(super) batch: i64,
    pub(super) max_bytes: i64,
    pub(super) multi_last: Vec<String>,
    pub(super) up_to_seq: u64,
    pub(super) up_to_time_ns: Option<i64>,
}

impl GetRequest {
    /// Builds a request for one message. `start_time` is empty if there is none.
    pub(crate) fn single(
        seq: u64,
        last_by_subj: String,
        next_by_subj: String,
        start_time: &str,
        no_hdr: bool,
    ) -> Result<Self, ApiError> {
        let invalid = || ApiError::new(ErrorCode::InvalidJson, "invalid JSON: invalid time");
        let start_time_ns = (!start_time.is_empty()).then(|| parse_time(start_time).ok_or_else(invalid)).transpose()?;
        Ok(Self { seq, last_by_subj, next_by_subj, start_time_ns, no_hdr, ..Self::default() })
    }

    /// Returns whether a sequence, subject or time selects a message.
    pub(super) fn has_selector(&self) -> bool {
        self.has_position() || !self.last_by_subj.is_empty()
    }

    pub(super) fn has_conflicting_selectors(&self) -> bool {
        (self.has_position() && !self.last_by_subj.is_empty()) || (self.seq > 0 && self.start_time_ns.is_some())
    }

    fn has_position(&self) -> bool {
        self.seq > 0 || self.start_time_ns.is_some() || !self.next_by_subj.is_empty()
    }
}

impl<'de> Deserialize<'de> for GetRequest {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(RequestVisitor)
    }
}

struct RequestVisitor;

impl<'de> Visitor<'de> for RequestVisitor {
    type Value = GetRequest;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_unit<E: Error>(self) -> Result<GetRequest, E> {
        Ok(GetRequest::default())
    }

    fn visit_map<M: MapAccess<'de>>(self, mut map: M) -> Result<GetRequest, M::Error> {
        let mut request = GetRequest::default();
        while let Some(mut name) = map.next_key::<String>()? {
            name.make_ascii_lowercase();
            match name.as_str() {
                "seq" => request.seq = next_or_default(&mut map)?,
                "last_by_subj" => request.last_by_subj = next_or_default(&mut map)?,
                "next_by_subj" => request.next_by_subj = next_or_default(&mut map)?,
                "start_time" => request.start_time_ns = next_time(&mut map)?,
                "no_hdr" => request.no_hdr = next_or_default(&mut map)?,
                "batch" => request.batch = next_or_default(&mut map)?,
                "max_bytes" => request.max_bytes = next_or_default(&mut map)?,
                "multi_last" => request.multi_last = next_or_default(&mut map)?,
                "up_to_seq" => request.up_to_seq = next_or_default(&mut map)?,
                "up_to_time" => request.up_to_time_ns = next_time(&mut map)?,
                _ => _ = map.next_value::<IgnoredAny>()?,
            }
        }
        Ok(request)
    }
}

fn next_or_default<'de, M: MapAccess<'de>, T: Deserialize<'de> + Default>(map: &mut M) -> Result<T, M::Error> {
    Ok(map.next_value::<Option<T>>()?.unwrap_or_default())
}

fn next_time<'de, M: MapAccess<'de>>(map: &mut M) -> Result<Option<i64>, M::Error> {
    let text: Option<String> = map.next_value()?;
    text.map(|text| parse_time(&text).ok_or_else(|| Error::custom("invalid time"))).transpose()
}
