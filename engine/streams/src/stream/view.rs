//! A stream as the API shows it, and single messages as JSON.

use serde::Deserialize;
use serde_json::{json, Map, Value};

use crate::error_codes::ErrorCode;
use super::effects::{Effects, Refusal};
use super::Stream;
use crate::store::{Blocks, Filter};
use crate::times::{parse_time, time_text};

/// Subjects in one answer.
const SUBJECTS_MAX: usize = 100_000;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "snake_case")]
enum Question {
    Info(Info),
    Message(Box<Wanted>),
    Consumer(Named),
    Consumers(Nothing),
    Names(Nothing),
    States(Nothing),
    Copies(Nothing),
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Nothing {}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Named {
    name: String,
}

/// What of a stream is asked for.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Info {
    deleted_details: bool,
    subjects_filter: String,
    offset: usize,
}

/// Which message is asked for.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Wanted {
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

impl<B: Blocks> Stream<B> {
    /// Answers a question, a JSON object with one member, in the API's words:
    ///
    /// | question | value | answer |
    /// |---|---|---|
    /// | `info` | `{deleted_details, subjects_filter, offset}` | `{config, state, total, offset, limit}` |
    /// | `message` | `{seq, last_by_subj, next_by_subj, start_time, no_hdr}` | `{"message": {..}}` |
    /// | `consumer` | `{name}` | what consumer info has, and see below |
    /// | `consumers` | `{}` | `{"consumers": [..]}`, each as above |
    /// | `states` | `{}` | `{"consumers": [{name, config, state}]}`, for a backup |
    /// | `names` | `{}` | `{"consumers": [names]}` |
    /// | `copies` | `{}` | `{"copies": [{seq, identity, lag, active}]}`, for each source or the mirror |
    ///
    /// A consumer has three members more: `watch` (see [`super::What::Interest`]), `held_back` (which rule keeps it from
    /// delivering what there is) and `stuck_since` (no rule does, and still nothing is delivered: a fault).
    pub fn view(&mut self, question: &str, now_ns: i64) -> Result<String, Refusal> {
        let question = serde_json::from_str(question);
        let question = question.map_err(|error| Refusal::new(ErrorCode::InvalidJson, format!("invalid JSON: {error}")))?;
        let mut unused = Effects::default();
        let answer = match question {
            Question::Info(info) => self.info(&info),
            Question::Message(wanted) => self.reading(|stream| stream.show_message(&wanted))??,
            Question::Copies(_) => self.view_copies(now_ns),
            Question::States(_) => {
                let all = self.consumers.iter_mut();
                let states = all.map(|each| json!({"name": each.name, "config": each.config, "state": each.state()}));
                json!({"consumers": states.collect::<Vec<_>>()})
            }
            Question::Names(_) => json!({"consumers": self.consumers.names().collect::<Vec<_>>()}),
            Question::Consumer(Named { name }) => {
                let (consumers, mut tools) = self.tools(now_ns, &mut unused);
                let consumer = consumers.named(name.as_bytes());
                consumer.ok_or_else(|| Refusal::from(ErrorCode::ConsumerNotFound))?.view(&mut tools)
            }
            Question::Consumers(_) => {
                let names: Vec<String> = self.consumers.names().map(str::to_string).collect();
                let (consumers, mut tools) = self.tools(now_ns, &mut unused);
                let views = names.iter().filter_map(|name| Some(consumers.named(name.as_bytes())?.view(&mut tools)));
                json!({"consumers": views.collect::<Vec<_>>()})
            }
        };
        Ok(answer.to_string())
    }

    /// The part of `info` that sums over streams need. It reads no file.
    pub fn counters(&self) -> Value {
        let totals = self.store.totals();
        json!({"state": {"messages": totals.messages, "bytes": totals.bytes, "consumer_count": self.consumers.listed()}})
    }

    /// Runs something that reads messages. An error of the system overrides its result, which would be "not found".
    pub(super) fn reading<T>(&mut self, read: impl FnOnce(&mut Self) -> T) -> Result<T, Refusal> {
        self.store.take_unavailable();
        let result = read(self);
        self.store.take_unavailable().map_or(Ok(result), |fault| Err(Refusal::new(ErrorCode::StoreFailed, fault.to_string())))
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
        add("first_ts", time_text(first_time_ns).into());
        add("last_seq", totals.last_seq.into());
        add("last_ts", time_text(totals.last_time_ns).into());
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
            let wanted = self.store.subjects().filter(|subject| filter.matches(subject.name()));
            let mut found: Vec<_> = wanted.map(|subject| (subject.name(), subject.count)).collect();
            found.sort_unstable();
            let limit_shown = if found.is_empty() { 0 } else { SUBJECTS_MAX };
            (total, offset, limit) = (found.len(), info.offset.min(found.len()), limit_shown);
            let page = found.into_iter().skip(offset).take(SUBJECTS_MAX);
            let page: Map<String, Value> =
                page.map(|(name, count)| (String::from_utf8_lossy(name).into_owned(), count.into())).collect();
            if !page.is_empty() {
                state.insert("subjects".to_string(), page.into());
            }
        }
        state.insert("consumer_count".to_string(), self.consumers.listed().into());
        let config = serde_json::to_value(&self.config).unwrap_or_default();
        json!({"config": config, "state": state, "total": total, "offset": offset, "limit": limit})
    }

    /// The sequence of the one message that is asked for.
    pub(super) fn find(&mut self, wanted: &Wanted) -> Option<u64> {
        if !wanted.last_by_subj.is_empty() {
            return self.store.last_matching(wanted.last_by_subj.as_bytes());
        }
        let from = match &wanted.start_time {
            Some(time) => self.store.seq_at(parse_time(time)?)?,
            None => wanted.seq,
        };
        if !wanted.next_by_subj.is_empty() {
            return self.store.next(&mut Filter::new([wanted.next_by_subj.as_bytes()]), from);
        }
        match wanted.start_time {
            Some(_) => Some(from),
            None => self.store.subject_of(from).map(|_| from),
        }
    }

    fn show_message(&mut self, wanted: &Wanted) -> Result<Value, Refusal> {
        let by_seq = wanted.seq > 0;
        let (by_last, by_next) = (!wanted.last_by_subj.is_empty(), !wanted.next_by_subj.is_empty());
        let by_time = wanted.start_time.is_some();
        let bad = !(by_seq || by_last || by_next || by_time)
            || (by_last && (by_seq || by_next || by_time))
            || (by_seq && by_time)
            || wanted.batch > 0
            || wanted.max_bytes > 0;
        if bad {
            return Err(ErrorCode::BadRequest.into());
        }
        let message = self.find(wanted).and_then(|seq| self.store.message(seq));
        let message = message.ok_or_else(|| Refusal::from(ErrorCode::MessageNotFound))?;
        let mut shown = Map::new();
        shown.insert("subject".to_string(), String::from_utf8_lossy(message.subject).into());
        shown.insert("seq".to_string(), message.seq.into());
        if !message.headers.is_empty() && !wanted.no_hdr {
            shown.insert("hdrs".to_string(), base64(message.headers).into());
        }
        if !message.payload.is_empty() {
            shown.insert("data".to_string(), base64(message.payload).into());
        }
        shown.insert("time".to_string(), time_text(message.time_ns).into());
        Ok(json!({"message": shown}))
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
    fn base64_has_its_padding() {
        for (bytes, text) in [("", ""), ("f", "Zg=="), ("fo", "Zm8="), ("foo", "Zm9v"), ("foob", "Zm9vYg==")] {
            assert_eq!(super::base64(bytes.as_bytes()), text);
        }
    }
}
