//! Reads a range of messages back from storage for the scrubber, and checks the files that it meets.
//! See `docs/design/storage.md#damage`.

use super::files::{BlockStorage, FileName, LoadPriority};
use super::record::Message;
use super::work::{Step, Unfinished};
use super::Store;

/// A range ends after this many bytes of messages. Replicas must agree on it.
const RANGE_BYTES: usize = 1 << 20;
/// Added to each message's size, which bounds the number of messages in a range.
const MESSAGE_OVERHEAD: usize = 128;
/// The write buffer is compared with its file in pieces of this size.
const PIECE_BYTES: usize = 256 << 10;

/// The progress through one range.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RangeScan {
    /// The messages before this sequence have been read. It is 0 until a scan of the whole stream has begun to read any.
    pub(crate) next: u64,
    bytes: usize,
    /// Every message so far was readable.
    pub(crate) is_complete: bool,
}

impl RangeScan {
    pub(crate) fn new(from: u64) -> Self {
        Self { next: from, bytes: 0, is_complete: true }
    }
}

impl<B: BlockStorage> Store<B> {
    /// Passes the rest of a range to `visit`, and notes the unreadable messages. Returns the first message after the range.
    /// A range is short, so it pauses only for the disk.
    pub(crate) fn scan(
        &mut self,
        scan: &mut RangeScan,
        step: Step,
        visit: impl FnMut(Message<'_>),
    ) -> Result<Option<u64>, Unfinished> {
        if scan.next == 0 {
            self.check_write_buffer(step)?;
        }
        // Replicas have freed different blocks, and an object has its own checksums.
        scan.next = scan.next.max(self.uploaded_seq() + u64::from(self.uploaded_seq() > 0));
        self.drop_caches();
        let (bytes_before, scanned) = (scan.bytes, self.scan_messages(scan, step, visit));
        self.drop_caches();
        self.add_work(((scan.bytes - bytes_before) / 32) as u64);
        // The next call then does not wait for the disk.
        self.load_from(scan.next, RANGE_BYTES as u32);
        scanned
    }

    fn scan_messages(
        &mut self,
        scan: &mut RangeScan,
        step: Step,
        mut visit: impl FnMut(Message<'_>),
    ) -> Result<Option<u64>, Unfinished> {
        let mut block_end = 0;
        while let Some(seq) = self.next_from(scan.next) {
            scan.next = seq;
            if scan.bytes >= RANGE_BYTES {
                return Ok(Some(seq));
            }
            self.await_message(seq, step)?;
            if seq >= block_end {
                block_end = self.enter_block(seq);
            }
            scan.bytes += MESSAGE_OVERHEAD;
            match self.message(seq) {
                Ok(Some(message)) => {
                    scan.bytes += message.subject.len() + message.headers.len() + message.payload.len();
                    visit(message);
                }
                Ok(None) => {}
                Err(_) => scan.is_complete = false,
            }
            scan.next = seq + 1;
        }
        Ok(None)
    }

    /// Checks the files of a block if `seq` is its first message, because a read through an open descriptor would not
    /// notice that they are gone. Returns the sequence after the block.
    fn enter_block(&mut self, seq: u64) -> u64 {
        let Some((at, _)) = self.locate_live(seq) else { return seq };
        let segment = &self.segments[at];
        if seq == segment.first_live_seq() && !self.options.in_memory {
            let names = [self.file_of(segment.block), FileName::Index(segment.block)];
            // A failure says nothing about the files.
            if let [Ok(block), Ok(index)] = names.map(|name| self.blocks.length(name)) {
                self.compare_files(at, block, index);
            }
        }
        self.segments[at].end_seq()
    }

    /// Notices damage to the part of the active block that readers get from the write buffer.
    fn check_write_buffer(&mut self, step: Step) -> Result<(), Unfinished> {
        let (block, (start, written)) = (self.tail.block, self.tail.flushed());
        // A block that has been closed during the load is read like any other. Waiting for the next might never end.
        let has_changed = self.damage.awaited_buffer.take().is_some_and(|awaited| awaited != block);
        if self.options.in_memory || !self.has_active_block || written.is_empty() || has_changed {
            return Ok(());
        }
        let (name, range) = (FileName::Block(block), start..start + written.len() as u64);
        if step != Step::UNLIMITED {
            let paused = self.pause_unless(self.blocks.prefetch(name, range, LoadPriority::High));
            self.damage.awaited_buffer = paused.is_err().then_some(block);
            paused?;
        }
        let mut buffer = vec![0; written.len().min(PIECE_BYTES)];
        let is_intact = written.chunks(PIECE_BYTES).zip((start..).step_by(PIECE_BYTES)).all(|(piece, offset)| {
            let stored = &mut buffer[..piece.len()];
            self.blocks.salvage(name, offset, stored).is_ok() && stored == piece
        });
        if !is_intact {
            self.damage.suspects.insert(block);
        }
        Ok(())
    }
}
