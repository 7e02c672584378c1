//! Checks a publish without storing it, for message traces.

use natsfleet_core::collections::hash::Rng;

use super::{Admission, Ingest, Publisher};
use crate::api::{ApiError, StreamContext};
use crate::encoding::headers::PublishHeaders;
use crate::entry::InboundMessage;
use crate::retention::Contents;
use crate::store::BlockStorage;

/// What would happen to a message that is published now, outside a batch.
pub(crate) struct DryRun {
    /// The subject after the stream's transform.
    pub(crate) subject: Vec<u8>,
    pub(crate) is_duplicate: bool,
    pub(crate) rejection: Option<ApiError>,
}

impl Publisher {
    pub(crate) fn dry_run(
        &self,
        inbound: &InboundMessage<'_>,
        ingest: &Ingest,
        contents: &mut Contents<impl BlockStorage>,
        ctx: &StreamContext<'_>,
    ) -> DryRun {
        let mut subject = inbound.subject.to_vec();
        if let Some(transform) = self.transform.as_ref().filter(|transform| transform.matches(inbound.subject)) {
            let mut rng = Rng::new(contents.store().totals().last_seq);
            transform.apply(inbound.subject, &mut |bound| rng.below(bound), &mut subject);
        }
        let message = &InboundMessage { subject: &subject, ..*inbound };
        let headers = &PublishHeaders::parse_as(message.headers, ctx.format);
        let admission = super::Candidate { message, headers, staged: None }.admit(ingest, contents, ctx);
        DryRun { is_duplicate: matches!(admission, Ok(Admission::Duplicate(_))), rejection: admission.err(), subject }
    }
}
