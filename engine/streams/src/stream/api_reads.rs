//! Writes complete responses to the common forms of stream info, consumer info and message get.
//! See `docs/design/messages.md#the-jetstream-api`.
//!
//! Each function returns `None`, with `out` in any state, if the request needs the control plane. That includes all errors.

use serde::Deserialize;

use super::{InfoTemplate, ReplicaList, Stream};
use crate::api::Effects;
use crate::encoding::json::Fields;
use crate::encoding::times::parse_strict_time;
use crate::query::MessageSearch;
use crate::store::BlockStorage;

/// The bodies of a message get that the control plane would accept unchanged.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "only checks the form")]
struct CommonGet {
    seq: Option<u64>,
    last_by_subj: Option<String>,
    next_by_subj: Option<String>,
    start_time: Option<String>,
}

impl<B: BlockStorage> Stream<B> {
    /// Writes the response to `STREAM.INFO` without options.
    pub fn push_stream_info(
        &mut self,
        out: &mut Vec<u8>,
        template: &InfoTemplate,
        replicas: ReplicaList<'_>,
        now_ns: i64,
    ) -> Option<()> {
        self.await_first_message(self.begin_read()).ok()?;
        let mut fields = Fields(out);
        fields.raw(&template.head).value(r#","state":"#, &self.state());
        template.push_cluster(&mut fields, replicas)?;
        fields.time(r#","ts":"#, self.env.clock().to_wall(now_ns)).raw("}");
        (!self.needs_repair() && !self.is_busy()).then_some(())
    }

    /// Writes the response to `CONSUMER.INFO`.
    pub fn push_consumer_info(
        &mut self,
        out: &mut Vec<u8>,
        name: &[u8],
        template: &InfoTemplate,
        replicas: ReplicaList<'_>,
        now_ns: i64,
    ) -> Option<()> {
        if !self.dead_letters.outbox().is_empty() {
            return None;
        }
        let mut unused = Effects::default();
        let ctx = &mut self.env.context(&mut unused);
        let (consumers, ctx) = self.contents.consumer_context(now_ns, ctx);
        let (view, mut fields) = (consumers.by_name(name)?.view(&ctx), Fields(out));
        if view.is_counting {
            return None;
        }
        fields
            .raw(&template.head)
            .value(r#","delivered":"#, &view.delivered)
            .value(r#","ack_floor":"#, &view.ack_floor);
        fields.number(r#","num_ack_pending":"#, view.num_ack_pending);
        fields.number(r#","num_redelivered":"#, view.num_redelivered);
        fields.number(r#","num_waiting":"#, view.num_waiting).number(r#","num_pending":"#, view.num_pending);
        template.push_cluster(&mut fields, replicas)?;
        if view.push_bound {
            fields.raw(r#","push_bound":true"#);
        }
        if view.paused {
            fields.number(r#","paused":true,"pause_remaining":"#, view.pause_remaining);
        }
        fields.time(r#","ts":"#, self.env.clock().to_wall(now_ns));
        if !view.priority_groups.is_empty() {
            fields.value(r#","priority_groups":"#, &view.priority_groups);
        }
        fields.raw("}");
        (!self.needs_repair() && !self.is_busy()).then_some(())
    }

    /// Writes the response to `STREAM.MSG.GET` for a client that may read every subject.
    pub fn push_message(&mut self, out: &mut Vec<u8>, body: &[u8]) -> Option<()> {
        self.check_complete().ok()?;
        if let Some(start_time) = serde_json::from_slice::<CommonGet>(body).ok()?.start_time {
            parse_strict_time(&start_time).filter(|&time_ns| time_ns > 0)?;
        }
        let (request, step) = (serde_json::from_slice(body).ok()?, self.begin_read());
        let readable = self.sourcing.store_with_gaps(&mut self.contents);
        let found = MessageSearch::default().answer(readable, &request, step);
        self.store_mut().take_awaited_seq();
        let found = found.ok()?.ok()?;
        let mut fields = Fields(out);
        fields.raw(r#"{"type":"io.nats.jetstream.api.v1.stream_msg_get_response","message":"#);
        fields.string(r#"{"subject":"#, found.subject.as_bytes()).number(r#","seq":"#, found.seq);
        for (key, text) in [(r#","hdrs":"#, found.hdrs), (r#","data":"#, found.data), (r#","time":"#, found.time)] {
            if !text.is_empty() {
                fields.string(key, text.as_bytes());
            }
        }
        fields.raw("}}");
        (!self.needs_repair() && !self.is_busy()).then_some(())
    }
}
