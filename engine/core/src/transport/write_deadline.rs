//! Write deadline tracking.
//!
//! The output pending when a write starts forms one batch, up to a size limit; later output goes into the next batch. A
//! batch that misses its deadline closes the connection. Under the retry policy it does so only if nothing was written;
//! otherwise the remainder starts a new batch.

const BATCH_BYTES_MAX: usize = 64 << 20;
/// Chunk size used to report a chunk count in slow consumer log lines.
const CHUNK_BYTES: usize = 64 << 10;

/// The batch being written. The default value has nothing left to write.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct WriteBatch {
    started_ns: u64,
    /// Total output pending when the batch started, including any beyond the batch limit.
    bytes: usize,
    /// Bytes of the batch not yet written.
    remaining: usize,
    /// Bytes written, including those from the flush that started the batch.
    written: usize,
    /// The previous batch missed its deadline and was retried.
    pub late: bool,
}

impl WriteBatch {
    #[inline]
    pub(crate) fn record_written(&mut self, bytes: usize) {
        self.written += bytes;
        self.remaining = self.remaining.saturating_sub(bytes);
    }

    /// Ends a flush with `pending` bytes unwritten. Returns a log line if a slow consumer has recovered.
    #[inline]
    pub(crate) fn end_flush(&mut self, pending: usize, now_ns: u64) -> Option<String> {
        if pending == 0 && self.started_ns == 0 {
            self.written = 0;
            return None;
        }
        if pending > 0 && self.remaining > 0 {
            return None;
        }
        let before = std::mem::take(self);
        if pending > 0 {
            let written = if before.started_ns == 0 { before.written } else { 0 };
            *self = Self::new(pending, written, now_ns);
        }
        before.late.then(|| {
            let seconds = now_ns.saturating_sub(before.started_ns) as f64 / 1e9;
            let (chunks, bytes) = (before.bytes.div_ceil(CHUNK_BYTES), before.bytes);
            format!("Slow Consumer Recovered: Flush took {seconds:.3}s with {chunks} chunks of {bytes} total bytes.")
        })
    }

    fn new(pending: usize, written: usize, now_ns: u64) -> Self {
        Self {
            started_ns: now_ns,
            bytes: pending + written,
            remaining: pending.min(BATCH_BYTES_MAX),
            written,
            late: false,
        }
    }

    /// Returns the deadline, or `None` if the batch is fully written.
    pub(crate) fn due_ns(&self, deadline_ns: u64) -> Option<u64> {
        (self.remaining > 0).then(|| self.started_ns.saturating_add(deadline_ns))
    }

    /// Formats the slow consumer log line for a missed deadline. `deadline` is the formatted write deadline.
    pub(crate) fn missed_deadline_log_line(&self, deadline: &str) -> String {
        let state = if self.late { "State" } else { "Detected" };
        let (chunks, bytes) = (self.bytes.div_ceil(CHUNK_BYTES), self.bytes);
        format!(
            "Slow Consumer {state}: WriteDeadline of {deadline} exceeded with {chunks} chunks of {bytes} total bytes."
        )
    }

    /// Starts a new batch of `pending` bytes after a missed deadline. Returns false if the old batch made no progress.
    ///
    /// It counts as progress if the socket `is_moving`: on a slow link, a large buffer takes long to become writable again.
    pub(crate) fn retry(&mut self, pending: usize, is_moving: bool, now_ns: u64) -> bool {
        let progressed = self.written > 0 || is_moving;
        if progressed {
            *self = Self { late: true, ..Self::new(pending, 0, now_ns) };
        }
        progressed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    #[test]
    fn later_output_does_not_extend_deadline() {
        let mut batch = WriteBatch::default();
        batch.record_written(30);
        assert_eq!(batch.end_flush(70, SECOND), None);
        assert_eq!(batch.due_ns(5), Some(SECOND + 5));
        batch.record_written(69);
        assert_eq!(batch.end_flush(500, SECOND * 2), None);
        assert_eq!((batch.due_ns(5), batch.bytes), (Some(SECOND + 5), 100));
        batch.record_written(1);
        assert_eq!(batch.end_flush(499, SECOND * 3), None);
        assert_eq!((batch.due_ns(5), batch.bytes), (Some(SECOND * 3 + 5), 499));
        batch.record_written(499);
        assert_eq!(batch.end_flush(0, SECOND * 4), None);
        assert_eq!(batch.due_ns(5), None);
    }

    #[test]
    fn large_backlog_is_split_into_batches() {
        let mut batch = WriteBatch::default();
        batch.end_flush(BATCH_BYTES_MAX * 2, SECOND);
        batch.record_written(BATCH_BYTES_MAX);
        batch.end_flush(BATCH_BYTES_MAX, SECOND * 2);
        assert_eq!(batch.due_ns(0), Some(SECOND * 2));
    }

    #[test]
    fn retry_requires_progress_and_logs_recovery() {
        let mut batch = WriteBatch::default();
        batch.record_written(10);
        batch.end_flush(90, SECOND);
        let text = batch.missed_deadline_log_line("1s");
        assert_eq!(text, "Slow Consumer Detected: WriteDeadline of 1s exceeded with 1 chunks of 100 total bytes.");
        assert!(batch.retry(200_000, false, SECOND * 2));
        assert_eq!((batch.late, batch.bytes), (true, 200_000));
        assert!(!batch.retry(200_000, false, SECOND * 3), "the batch made no progress");
        batch.record_written(200_000);
        let text = batch.end_flush(0, SECOND * 2 + SECOND / 4).unwrap();
        assert_eq!(text, "Slow Consumer Recovered: Flush took 0.250s with 4 chunks of 200000 total bytes.");
        assert_eq!(batch.end_flush(5, SECOND * 9), None);
    }
}
