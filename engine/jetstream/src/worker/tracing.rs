//! Passes traced publishes to their stream.

use natsfleet_core::role_link::stream_input::{records, Record};
use natsfleet_core::role_link::trace::TraceContext;
use natsfleet_streams::entry::InboundMessage;

use super::StreamWorker;

impl StreamWorker {
    pub(super) fn publish_traced(&mut self, group: u32, batch: &[u8]) {
        for (trace, record) in records(batch).filter_map(TraceContext::detach) {
            let Record { tag, subject, reply, headers, payload } = record;
            let message = InboundMessage { tag, subject, reply, headers, payload };
            let rejection = self.check_publish(group, record.bytes() as u64);
            let accepted = self
                .replicas
                .update(group, |stream, out| stream.trace_publish(trace, &message, rejection.as_ref(), out));
            if let Some(record) = accepted.flatten() {
                self.publish(group, &record);
            }
        }
    }
}
