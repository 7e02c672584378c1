//! Read-only queries: stream info, consumer info and message get.

use serde::Deserialize;
use serde_json::{json, Value};

use super::Stream;
use crate::api::{ApiError, Effects};
use crate::backup::push_entries;
use crate::entry::InboundMessage;
use crate::error_codes::ErrorCode;
use crate::query::{direct_get, get_message, stream_info, Freshness, GetRequest, InfoRequest};
use crate::store::{BlockStorage, Unreadable};

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "snake_case")]
enum Query {
    Info(InfoRequest),
    Message(Box<GetRequest>),
    Consumer(ConsumerName),
    Consumers {
        #[serde(default)]
        names: Option<Vec<String>>,
    },
    Definitions {
        #[serde(default)]
        after: String,
        limit: usize,
    },
    Names(NoArgs),
    States(NoArgs),
    #[serde(rename = "copies")]
    Sources {
        #[serde(default)]
        like: Option<Value>,
    },
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct NoArgs {}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ConsumerName {
    name: String,
}

impl<B: BlockStorage> Stream<B> {
    /// Runs a query, a JSON object with a single field, and responds in JetStream API form.
    ///
    /// | Query | Value | Response |
    /// |---|---|---|
    /// | `info` | `{deleted_details, subjects_filter, offset}` | `{config, state, total, offset, limit}` |
    /// | `message` | `{seq, last_by_subj, next_by_subj, start_time, no_hdr}` | `{"message": {..}}` |
    /// | `consumer` | `{name}` | consumer info |
    /// | `consumers` | `{names}`, or `{}` for all | `{"consumers": [consumer info]}` |
    /// | `definitions` | `{after, limit}`: a page by name | `{"consumers": [{name, created, config, watch}]}` |
    /// | `states` | `{}` | `{"consumers": [{name, config, state}]}`, for a backup |
    /// | `names` | `{}` | `{"consumers": [names]}` |
    /// | `copies` | `{like}`, or `{}` | `{"copies": [{key, config, seq, identity, lag, active, error}]}`, for each origin |
    ///
    /// Consumer info has three extra fields: `watch` (see [`super::InboundKind::Interest`]), `held_back` (why available
    /// messages are not being delivered) and `stuck_since` (delivery is not blocked but has stalled, which is a fault).
    pub fn query(&mut self, query: &str, now_ns: i64) -> Result<String, ApiError> {
        let query = serde_json::from_str(query);
        let query = query.map_err(|error| ApiError::new(ErrorCode::InvalidJson, format!("invalid JSON: {error}")))?;
        let mut unused = Effects::default();
        let ctx = &mut self.env.context(&mut unused);
        let response = match query {
            Query::Info(info) => self.info(&info),
            Query::Message(request) => {
                self.stall().map_or(Ok(()), Err)?;
                get_message(self.contents.store_mut(), &request)?
            }
            Query::Sources { like } => self.sourcing.info(like.as_ref(), now_ns),
            Query::States(_) => {
                let all = self.contents.consumers_mut().iter_mut();
                let states = all.map(
                    |consumer| json!({"name": consumer.name, "config": consumer.config, "state": consumer.state()}),
                );
                json!({"consumers": states.map(|state| self.dead_letters.outbox().extend_backup(state)).collect::<Vec<_>>()})
            }
            Query::Names(_) => json!({"consumers": self.contents.consumers().names().collect::<Vec<_>>()}),
            Query::Consumer(ConsumerName { name }) => {
                let (consumers, mut ctx) = self.contents.consumer_context(now_ns, ctx);
                let consumer = consumers.by_name(name.as_bytes());
                let info = consumer.ok_or_else(|| ApiError::from(ErrorCode::ConsumerNotFound))?.info(&mut ctx);
                self.dead_letters.outbox().extend_info(info)
            }
            Query::Definitions { after, limit } => {
                let page = self.contents.consumers().iter_after(&after).take(limit);
                let page: Vec<_> = page.map(|consumer| consumer.definition(ctx.setup)).collect();
                return Ok(format!(r#"{{"consumers":{}}}"#, serde_json::to_string(&page).unwrap_or_default()));
            }
            Query::Consumers { names } => {
                let names = names.unwrap_or_else(|| self.contents.consumers().names().map(str::to_string).collect());
                let (consumers, mut ctx) = self.contents.consumer_context(now_ns, ctx);
                let infos = names.iter().filter_map(|name| Some(consumers.by_name(name.as_bytes())?.info(&mut ctx)));
                json!({"consumers": infos.map(|info| self.dead_letters.outbox().extend_info(info)).collect::<Vec<_>>()})
            }
        };
        Ok(response.to_string())
    }

    /// Answers a direct get from a replica of the given freshness, and returns the freshness of the answer.
    ///
    /// Sends nothing if the answer needs an unreadable message. The caller may try again or must refuse the request.
    pub fn direct_get(
        &mut self,
        request: &InboundMessage<'_>,
        freshness: Freshness,
        out: &mut Effects,
    ) -> Result<Freshness, Unreadable> {
        self.stall().map_or(Ok(()), Err)?;
        direct_get(request, freshness, self.contents.store_mut(), &mut self.env.context(out))
    }

    /// Returns whether a replica without a leader may answer direct gets.
    pub fn allows_stale_reads(&self) -> bool {
        self.config().metadata.get("natsfleet.stale_reads").is_none_or(|value| value != "deny")
    }

    /// Returns the `info` fields needed for totals across streams, without reading any file.
    pub fn counters(&self) -> Value {
        let (totals, consumers) = (self.contents.store().totals(), self.contents.consumers().visible_count());
        json!({"state": {"messages": totals.messages, "bytes": totals.bytes, "consumer_count": consumers}})
    }

    /// Appends messages `from..=to` until `out` holds about `bytes`. Returns the next sequence, or 0 when done. After
    /// an error, `out` holds the messages before the unreadable one.
    pub fn archive(&mut self, from: u64, to: u64, bytes: usize, out: &mut Vec<u8>) -> Result<u64, Unreadable> {
        push_entries(self.contents.store_mut(), from, to, bytes, out)
    }

    pub(super) fn info(&mut self, request: &InfoRequest) -> Value {
        let consumer_count = self.contents.consumers().visible_count();
        let mut info = stream_info(self.contents.store_mut(), self.env.config(), consumer_count, request);
        if let Some(first_seq) = info.pointer_mut("/state/first_seq").filter(|_| self.contents.was_purged()) {
            *first_seq = self.contents.store().totals().first_seq.into();
        }
        self.dead_letters.outbox().extend_stream_info(info)
    }
}
