//! The job that reads a chunk of a backup.

use std::ops::RangeInclusive;

use natsfleet_core::protocol::error_codes::ErrorCode;
use natsfleet_driver::steps::Activity;
use natsfleet_streams::api::ApiError;

use crate::interface::ArchiveChunk;
use crate::replicas::jobs::HasStreams;
use crate::scheduler::{Job, Wait};

/// Exports about `bytes` of the messages in `seqs`, in backup format. They come from `capture`, if there is one.
pub(crate) async fn read_chunk(
    job: &Job<impl HasStreams>,
    group: u32,
    capture: Option<u64>,
    seqs: RangeInclusive<u64>,
    bytes: usize,
) -> Result<ArchiveChunk, ApiError> {
    let (mut chunk, mut wait) =
        (ArchiveChunk { next_seq: *seqs.start(), data: Vec::with_capacity(bytes) }, Wait::YIELD);
    loop {
        job.wait(wait).await;
        wait = job.with_streams(|_, replicas| {
            let _step = Activity::Backup.enter_for(group);
            let stream = replicas.get_mut(group).ok_or(ErrorCode::StreamNotFound)?.stream_mut();
            let read = stream.archive_step(capture, (chunk.next_seq, *seqs.end()), bytes, &mut chunk.data);
            chunk.next_seq = read.inspect_err(|_| replicas.process_effects(group))?;
            Ok::<_, ApiError>(replicas.wait_for_step(group))
        })?;
        if chunk.next_seq == 0 || chunk.data.len() >= bytes {
            return Ok(chunk);
        }
    }
}
