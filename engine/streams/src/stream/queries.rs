//! Read-only queries: stream info, consumer info and message get.

use serde::Deserialize;
use serde_json::{json, Map, Value};

use super::effects::{ApiError, Effects};
use super::Stream;
use crate::error_codes::ErrorCode;
use crate::store::{BlockStorage, Filter};
use crate::times::{format_time, parse_time};

/// Maximum subjects per page of stream info.
const SUBJECTS_MAX: usize = 100_000;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "snake_case")]
enum Query {
    Info(Info),
    Message(Box<GetRequest>),
    Consumer(ConsumerName),
    Consumers(NoArgs),
    Names(NoArgs),
    States(NoArgs),
    #[serde(rename = "copies")]
    Sources(NoArgs),
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct NoArgs {}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ConsumerName {
    name: String,
}

/// Options of a stream info request.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Info {
    deleted_details: bool,
    subjects_filter: String,
    offset: usize,
}

/// A message get or direct get request.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct GetRequest {
    pub(super) seq: u64,
    pub(super) last_by_subj: String,
    pub(super) next_by_subj: String,
    pub(super) start_time: Option<String>,
    pub(super) no_hdr: bool,
    pub(super) batch: u64,
    pub(super) max_bytes: u64,
    pub(super) multi_last: Vec<String>,
    pub(super) up_to_seq: u64,
    pub(super) up_to_time: Option<String>,
}

impl<B: BlockStorage> Stream<B> {
    /// Runs a query, a JSON object with a single field, and responds in JetStream API form.
    ///
    /// | Query | Value | Response |
    /// |---|---|---|
    /// | `info` | `{deleted_details, subjects_filter, offset}` | `{config, state, total, offset, limit}` |
    /// | `message` | `{seq, last_by_subj, next_by_subj, start_time, no_hdr}` | `{"message": {..}}` |
    /// | `consumer` | `{name}` | consumer info |
    /// | `consumers` | `{}` | `{"consumers": [consumer info]}` |
    /// | `states` | `{}` | `{"consumers": [{name, config, state}]}`, for a backup |
    /// | `names` | `{}` | `{"consumers": [names]}` |
    /// | `copies` | `{}` | `{"copies": [{seq, identity, lag, active}]}`, for the mirror or each source |
    ///
    /// Consumer info has three extra fields: `watch` (see [`super::InboundKind::Interest`]), `held_back` (why available
    /// messages are not being delivered) and `stuck_since` (delivery is not blocked but has stalled, which is a fault).
    pub fn query(&mut self, query: &str, now_ns: i64) -> Result<String, ApiError> {
        let query = serde_json::from_str(query);
        let query = query.map_err(|error| ApiError::new(ErrorCode::InvalidJson, format!("invalid JSON: {error}")))?;
        let mut unused = Effects::default();
        let response = match query {
            Query::Info(info) => self.info(&info),
            Query::Message(request) => self.with_read_check(|stream| stream.get_message(&request))??,
            Query::Sources(_) => self.sources_info(now_ns),
            Query::States(_) => {
                let all = self.consumers.iter_mut();
                let states = all.map(
                    |consumer| json!({"name": consumer.name, "config": consumer.config, "state": consumer.state()}),
                );
                json!({"consumers": states.collect::<Vec<_>>()})
            }
            Query::Names(_) => json!({"consumers": self.consumers.names().collect::<Vec<_>>()}),
            Query::Consumer(ConsumerName { name }) => {
                let (consumers, mut ctx) = self.consumer_context(now_ns, &mut unused);
                let consumer = consumers.by_name(name.as_bytes());
                consumer.ok_or_else(|| ApiError::from(ErrorCode::ConsumerNotFound))?.info(&mut ctx)
            }
            Query::Consumers(_) => {
                let names: Vec<String> = self.consumers.names().map(str::to_string).collect();
                let (consumers, mut ctx) = self.consumer_context(now_ns, &mut unused);
                let infos = names.iter().filter_map(|name| Some(consumers.by_name(name.as_bytes())?.info(&mut ctx)));
                json!({"consumers": infos.collect::<Vec<_>>()})
            }
        };
        Ok(response.to_string())
    }

    /// Returns the `info` fields needed for totals across streams, without reading any file.
    pub fn counters(&self) -> Value {
        let totals = self.store.totals();
        json!({"state": {"messages": totals.messages, "bytes": totals.bytes, "consumer_count": self.consumers.visible_count()}})
    }

    /// Runs `read`, and returns a transient storage error instead of a misleading "not found" result.
    pub(super) fn with_read_check<T>(&mut self, read: impl FnOnce(&mut Self) -> T) -> Result<T, ApiError> {
        self.store.take_unavailable();
        let result = read(self);
        self.store
            .take_unavailable()
            .map_or(Ok(result), |fault| Err(ApiError::new(ErrorCode::StoreFailed, fault.to_string())))
    }

    pub(super) fn info(&mut self, info: &Info) -> Value {
        let totals = self.store.totals();
        let is_new = totals.last_seq == 0;
        let first_time_ns = self.store.time_of(totals.first_seq).unwrap_or(i64::MIN);
        let mut state = Map::new();
        let mut add = |name: &str, value: Value| state.insert(name.to_string(), value);
        add("messages", totals.messages.into());
        add("bytes", totals.bytes.into());
        add("first_seq", if is_new { 0 } else { totals.first_seq }.into());
        add("first_ts", format_time(first_time_ns).into());
        add("last_seq", totals.last_seq.into());
        add("last_ts", format_time(totals.last_time_ns).into());
        if totals.messages > 0 {
            add("num_subjects", self.store.subjects_len().into());
            let missing = totals.last_seq + 1 - totals.first_seq - totals.messages;
            if missing > 0 {
                add("num_deleted", missing.into());
            }
            if missing > 0 && info.deleted_details {
                let gaps = self.store.gaps().into_iter().flat_map(|(from, to)| from..=to);
                add("deleted", gaps.collect::<Vec<u64>>().into());
            }
        }
        if !self.store.lost().is_empty() {
            add("lost", json!({"msgs": self.store.lost(), "bytes": 0}));
        }
        let (mut total, mut offset, mut limit) = (0, 0, 0);
        if !info.subjects_filter.is_empty() {
            let filter = Filter::new([info.subjects_filter.as_bytes()]);
            let matching = self.store.subjects().filter(|subject| filter.matches(subject.name()));
            let mut found: Vec<_> = matching.map(|subject| (subject.name(), subject.count)).collect();
            found.sort_unstable();
            let page_limit = if found.is_empty() { 0 } else { SUBJECTS_MAX };
            (total, offset, limit) = (found.len(), info.offset.min(found.len()), page_limit);
            let page = found.into_iter().skip(offset).take(SUBJECTS_MAX);
            let page: Map<String, Value> =
                page.map(|(name, count)| (String::from_utf8_lossy(name).into_owned(), count.into())).collect();
            if !page.is_empty() {
                state.insert("subjects".to_string(), page.into());
            }
        }
        state.insert("consumer_count".to_string(), self.consumers.visible_count().into());
        let config = serde_json::to_value(&self.config).unwrap_or_default();
        json!({"config": config, "state": state, "total": total, "offset": offset, "limit": limit})
    }

    /// Returns the sequence that a request selects.
    pub(super) fn find_message(&mut self, request: &GetRequest) -> Option<u64> {
        if !request.last_by_subj.is_empty() {
            return self.store.last_matching(request.last_by_subj.as_bytes());
        }
        let from = match &request.start_time {
            Some(time) => self.store.seq_at(parse_time(time)?)?,
            None => request.seq,
        };
        if !request.next_by_subj.is_empty() {
            return self.store.next(&mut Filter::new([request.next_by_subj.as_bytes()]), from);
        }
        match request.start_time {
            Some(_) => Some(from),
            None => self.store.subject_of(from).map(|_| from),
        }
    }

    fn get_message(&mut self, request: &GetRequest) -> Result<Value, ApiError> {
        let by_seq = request.seq > 0;
        let (by_last, by_next) = (!request.last_by_subj.is_empty(), !request.next_by_subj.is_empty());
        let by_time = request.start_time.is_some();
        let is_invalid = !(by_seq || by_last || by_next || by_time)
            || (by_last && (by_seq || by_next || by_time))
            || (by_seq && by_time)
            || request.batch > 0
            || request.max_bytes > 0;
        if is_invalid {
            return Err(ErrorCode::BadRequest.into());
        }
        let message = self.find_message(request).and_then(|seq| self.store.message(seq));
        let message = message.ok_or_else(|| ApiError::from(ErrorCode::MessageNotFound))?;
        let mut object = Map::new();
        object.insert("subject".to_string(), String::from_utf8_lossy(message.subject).into());
        object.insert("seq".to_string(), message.seq.into());
        if !message.headers.is_empty() && !request.no_hdr {
            object.insert("hdrs".to_string(), base64(message.headers).into());
        }
        if !message.payload.is_empty() {
            object.insert("data".to_string(), base64(message.payload).into());
        }
        object.insert("time".to_string(), format_time(message.time_ns).into());
        Ok(json!({"message": object}))
    }
}

/// Standard base64 with padding.
fn base64(bytes: &[u8]) -> String {
    const DIGITS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let mut text = String::with_capacity(bytes.len().div_ceil(3) * 4);
    for chunk in bytes.chunks(3) {
        let bits = (0..3).fold(0, |bits, at| bits << 8 | u32::from(chunk.get(at).copied().unwrap_or(0)));
        for place in 0..4 {
            let digit = DIGITS.get((bits >> (18 - 6 * place) & 63) as usize).copied().unwrap_or(b'=');
            text.push(if place > chunk.len() { '=' } else { char::from(digit) });
        }
    }
    text
}

#[cfg(test)]
mod tests {
    #[test]
    fn base64_is_padded() {
        for (bytes, text) in [("", ""), ("f", "Zg=="), ("fo", "Zm8="), ("foo", "Zm9v"), ("foob", "Zm9vYg==")] {
            assert_eq!(super::base64(bytes.as_bytes()), text);
        }
    }
}
