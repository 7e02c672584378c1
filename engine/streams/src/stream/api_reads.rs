//! Writes complete responses to the common forms of stream info, consumer info and message get (ADR-0039).
//!
//! Each function returns `None`, with `out` in any state, if the request needs the control plane. That includes all errors.

use serde::Deserialize;

use super::{InfoTemplate, ReplicaList, Stream};
use crate::api::Effects;
use crate::encoding::json::Fields;
use crate::query::get_message;
use crate::store::BlockStorage;

/// The bodies of a message get that the control plane would accept unchanged.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "only checks the form")]
struct CommonGet {
    seq: Option<u64>,
    last_by_subj: Option<String>,
    next_by_subj: Option<String>,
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
        self.push_state(Fields(out).raw(&template.head).raw(r#","state":"#).0);
        let mut fields = Fields(out);
        template.push_cluster(&mut fields, replicas)?;
        fields.time(r#","ts":"#, now_ns).raw("}");
        (!self.needs_repair()).then_some(())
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
        let (consumer, mut fields) = (consumers.by_name(name)?, Fields(out));
        consumer.push_progress(fields.raw(&template.head), &ctx);
        template.push_cluster(&mut fields, replicas)?;
        consumer.push_status(&mut fields, now_ns);
        fields.raw("}");
        (!self.needs_repair()).then_some(())
    }

    /// Writes the response to `STREAM.MSG.GET` for a client that may read every subject.
    pub fn push_message(&mut self, out: &mut Vec<u8>, body: &[u8]) -> Option<()> {
        serde_json::from_slice::<CommonGet>(body).ok()?;
        let request = serde_json::from_slice(body).ok()?;
        let found = get_message(self.contents.store_mut(), &request).ok()?;
        let mut fields = Fields(out);
        fields.raw(r#"{"type":"io.nats.jetstream.api.v1.stream_msg_get_response","message":"#);
        for (at, (key, value)) in found.get("message")?.as_object()?.iter().enumerate() {
            fields.string(if at == 0 { "{" } else { "," }, key.as_bytes());
            match value.as_str() {
                Some(text) => fields.string(":", text.as_bytes()),
                None => fields.number(":", value.as_u64()?),
            };
        }
        fields.raw("}}");
        (!self.needs_repair()).then_some(())
    }
}
