//! Republishing of stored messages.

use natsfleet_core::subjects::mapping::Transform;
use natsfleet_core::subjects::subject::is_valid_literal;

use crate::api::{compile_transform, RepublishConfig, StreamContext};
use crate::encoding::headers::{disable_full_rollup, push_number, push_with};
use crate::query::push_origin;
use crate::store::{BlockStorage, Store};

/// A stream's compiled `republish` setting.
#[derive(Debug)]
pub(super) struct Republisher {
    transform: Transform,
    headers_only: bool,
    /// Reusable buffer for the destination subject.
    subject: Vec<u8>,
}

impl Republisher {
    pub(super) fn new(config: &RepublishConfig) -> Option<Self> {
        let transform = compile_transform(&config.src, &config.dest)?;
        Some(Self { transform, headers_only: config.headers_only, subject: Vec::new() })
    }

    #[inline]
    pub(super) fn matches(&self, subject: &[u8]) -> bool {
        self.transform.matches(subject)
    }

    /// Republishes a stored message. `previous` is the sequence of the preceding message on its subject.
    pub(super) fn send(
        &mut self,
        seq: u64,
        previous: u64,
        store: &mut Store<impl BlockStorage>,
        ctx: &mut StreamContext<'_>,
    ) {
        // The newest message is in memory, so reading it cannot fail.
        let Ok(Some(message)) = store.message(seq) else { return };
        self.transform.apply(message.subject, &mut |bound| ctx.rng.below(bound), &mut self.subject);
        if !is_valid_literal(&self.subject) {
            return;
        }
        let mut builder = ctx.out.begin_message(ctx.address());
        builder.subject(|out| out.extend_from_slice(&self.subject));
        builder.headers(|out| {
            push_with(out, &disable_full_rollup(message.headers), |out| {
                push_origin(out, &ctx.config.name, &message);
                push_number(out, "Nats-Last-Sequence", previous);
                if self.headers_only {
                    push_number(out, "Nats-Msg-Size", message.payload.len() as u64);
                }
            });
        });
        if !self.headers_only {
            builder.payload(|out| out.extend_from_slice(message.payload));
        }
    }
}
