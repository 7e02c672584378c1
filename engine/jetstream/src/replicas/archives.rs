//! The job that reads a chunk of a backup.

use std::ops::RangeInclusive;

use natsfleet_core::protocol::error_codes::ErrorCode;
use natsfleet_driver::steps::Activity;
use natsfleet_streams::api::ApiError;

use crate::interface::ArchiveChunk;
use crate::replicas::jobs::HasStreams;
use crate::scheduler::{Event, Job, Wait};

/// A chunk fails if the tier has not supplied its next message after this time.
const FETCH_WAIT_NS: u64 = 30_000_000_000;
/// A fetch that has failed is repeated only for a reader who asks again.
const FETCH_POLL_NS: u64 = 100_000_000;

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
    let mut progress_ns = job.now_ns();
    loop {
        job.wait(wait).await;
        wait = job.with_streams(|_, replicas| {
            let _step = Activity::Backup.enter_for(group);
            let stream = replicas.get_mut(group).ok_or(ErrorCode::StreamNotFound)?.stream_mut();
            let read = stream.archive_step(capture, (chunk.next_seq, *seqs.end()), bytes, &mut chunk.data);
            let unfetched = stream.take_unfetched();
            let next_seq = read.inspect_err(|_| replicas.process_effects(group))?;
            replicas.notice_damage(group);
            if std::mem::replace(&mut chunk.next_seq, next_seq) != next_seq {
                progress_ns = job.now_ns();
            }
            match unfetched {
                None => Ok(replicas.wait_for_step(group)),
                Some(cause) if job.now_ns() >= progress_ns + FETCH_WAIT_NS => Err(ApiError::from(cause)),
                Some(_) => Ok(Event::Io(group).or_until(job.now_ns() + FETCH_POLL_NS)),
            }
        })?;
        if chunk.next_seq == 0 || chunk.data.len() >= bytes {
            return Ok(chunk);
        }
    }
}
