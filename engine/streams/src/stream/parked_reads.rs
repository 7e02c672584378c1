//! Gets that wait for the tier. Entries and other reads go on meanwhile.
//!
//! A get that has sent nothing starts again once its message is in memory, so its answer still describes one moment. A batch
//! goes on after the last message that it has sent.

use super::reads::{Lookup, Read};
use super::Stream;
use crate::api::Effects;
use crate::query::MessageSearch;
use crate::store::{BlockStorage, Unreadable};

/// The longest wait for one chunk, below the usual client timeout of five seconds.
const WAIT_NS: i64 = 4_000_000_000;
const PARKED_MAX: usize = 4096;
const PARKED_BYTES_MAX: usize = 8 << 20;
/// So many gets resume in one step, and only while no more than so much output waits for the router.
const RESUMED_MAX: usize = 16;
const QUEUED_BYTES_MAX: usize = 8 << 20;
/// A get whose message is in memory, but whose turn has not come, looks again after this time.
const TURN_NS: i64 = 1_000_000;

/// A get, and the message that it waits for.
#[derive(Debug)]
pub(super) struct ParkedRead {
    read: Read,
    seq: u64,
    /// The first step after it was parked sets it.
    deadline_ns: Option<i64>,
}

#[derive(Debug, Default)]
pub(super) struct ParkedReads {
    list: Vec<ParkedRead>,
    bytes: usize,
}

impl ParkedReads {
    #[inline]
    pub(super) fn has_new(&self) -> bool {
        self.list.last().is_some_and(|parked| parked.deadline_ns.is_none())
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Read> {
        self.list.iter().map(|parked| &parked.read)
    }
}

impl<B: BlockStorage> Stream<B> {
    /// Lets a get wait for the message `seq`, or refuses it if too many do.
    pub(super) fn park(&mut self, read: Read, seq: u64, out: &mut Effects) {
        let parked = &mut self.reads.parked;
        if parked.list.len() >= PARKED_MAX || parked.bytes >= PARKED_BYTES_MAX {
            let cause = Unreadable { seq, system_error: Some("too many requests wait for its tier".into()) };
            return self.refuse_read(read, &cause, out);
        }
        parked.bytes += read.request_bytes();
        parked.list.push(ParkedRead { read, seq, deadline_ns: None });
    }

    /// Resumes the gets whose message has arrived, and refuses those that have waited too long. Returns when to call again.
    pub(super) fn resume_parked_reads(&mut self, now_ns: i64, out: &mut Effects) -> Option<i64> {
        let has_turn = !self.is_reading() && self.is_between_entries() && out.queued_bytes <= QUEUED_BYTES_MAX;
        let mut turns = if has_turn { RESUMED_MAX } else { 0 };
        let mut due_ns = i64::MAX;
        for mut parked in std::mem::take(&mut self.reads.parked).list {
            let deadline_ns = *parked.deadline_ns.get_or_insert(now_ns + WAIT_NS);
            let is_fetched = self.store_mut().is_fetched(parked.seq);
            self.store().add_work(2);
            if is_fetched && turns > 0 {
                turns -= 1;
                self.resume_read(parked.read, out);
            } else if now_ns >= deadline_ns {
                let cause = self.store().describe_unfetched(parked.seq);
                self.refuse_read(parked.read, &cause, out);
            } else {
                due_ns = due_ns.min(if is_fetched { now_ns + TURN_NS } else { deadline_ns });
                self.reads.parked.bytes += parked.read.request_bytes();
                self.reads.parked.list.push(parked);
            }
        }
        Some(due_ns).filter(|&due_ns| due_ns < i64::MAX)
    }

    /// A mirror may have begun to rebuild itself meanwhile.
    fn resume_read(&mut self, mut read: Read, out: &mut Effects) {
        match &mut read {
            Read::Query { request_id, lookup } => {
                if let Err(error) = self.check_complete() {
                    return self.reads.answer(*request_id, Err(error));
                }
                if let Lookup::Message(_, search) = &mut **lookup {
                    *search = MessageSearch::default();
                }
            }
            Read::Get(get) => {
                if let Some(status) = self.refuse_get(&get.request()) {
                    let ctx = self.env.context(out);
                    return ctx.out.send(ctx.address(), get.request().reply, b"", status, b"");
                }
                get.progress.prepare_for_changes();
            }
        }
        self.reads.unfinished.push_back(read);
    }

    fn refuse_read(&mut self, read: Read, cause: &Unreadable, out: &mut Effects) {
        match read {
            Read::Query { request_id, .. } => self.reads.answer(request_id, Err(cause.clone().into())),
            Read::Get(get) => {
                let ctx = self.env.context(out);
                ctx.out.send(ctx.address(), get.request().reply, b"", cause.refusal(), b"");
            }
        }
    }
}
