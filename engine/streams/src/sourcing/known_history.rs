//! What a copy knows of its origin's history, and the `Origin` records that change that. Replicated from format 13 on.

use std::collections::BTreeMap;

use natsfleet_core::collections::hash::siphash;

use super::progress::{Mark, SourceProgress};
use super::swap::Swap;
use crate::api::{Effects, StreamContext};
use crate::encoding::binary::{Reader, Writer};
use crate::entry::{push_record, RecordKind};
use crate::history::{HistoryNotice, Kinship, Lineage, Point, RemovalNotice};
use crate::retention::Contents;
use crate::store::{BlockStorage, Step, Unfinished};

/// The origin has yet to say where a rebuilt mirror is complete.
const OPEN: u64 = u64::MAX;

#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(super) struct KnownHistory {
    /// The count of removals at its end is the highest that may have had an effect on the copy.
    pub(super) lineage: Option<Lineage>,
    /// The mirror has followed the origin's removals up to this count; 0 if that is unknown.
    pub(super) followed: u64,
    /// How often the mirror has started over.
    pub(super) rebuilds: u64,
    /// The mirror is being rebuilt until it has this sequence.
    complete_seq: u64,
    /// The least `max_payload` with which a message that the mirror has skipped may arrive; 0 if it has skipped none.
    needed_payload: u64,
    /// The timestamp of the origin's message at the copy's position, if that is known.
    pub(super) position_time_ns: Option<i64>,
    /// Changes whenever the copy goes back, because a clone of a site has other messages under the same epochs.
    pub(super) branch: u64,
}

impl KnownHistory {
    /// Notes that the copy leaves its position for an earlier one.
    pub(super) fn go_back(&mut self) {
        if let Some(time_ns) = self.position_time_ns.take() {
            self.branch = siphash((self.branch, time_ns as u64), b"branch");
        }
    }

    /// Returns what outlasts the knowledge of an origin.
    pub(super) fn keep_branch(&self) -> Self {
        Self { branch: self.branch, ..Self::default() }
    }
}

impl SourceProgress {
    pub(super) fn is_rebuilding(&self) -> bool {
        self.seq < self.history.complete_seq
    }

    /// Returns whether a rebuild with this `max_payload` may bring a message that was too large.
    pub(super) fn can_fetch_skipped(&self, payload_bytes_max: u64) -> bool {
        (1..=payload_bytes_max).contains(&self.history.needed_payload)
    }

    /// Notes that the mirror lacks messages before its position. No history continues an empty lineage.
    pub(super) fn require_rebuild(&mut self) {
        self.history.lineage = Some(Lineage::default());
        self.history.complete_seq = OPEN;
    }

    /// Returns `None` if the copy knows no history. Lost removals matter only to a mirror that `converges`.
    pub(super) fn compare(&self, origin: &Lineage, converges: bool) -> Option<Kinship> {
        let own = self.history.lineage.as_ref()?;
        // A mirror skips to its start position, which may be beyond the origin's end.
        let seq = if self.last_mark().is_some() { self.seq } else { self.seq.min(own.end.seq) };
        Some(own.compare(Point { seq, removals: if converges { own.end.removals } else { 0 } }, origin))
    }
}

/// The body of an `Origin` record, after the origin's key.
#[derive(Debug)]
pub(super) enum Change<'a> {
    /// The following messages are from this history, of the stream with this identity.
    Adopt(&'a [u8], HistoryNotice),
    /// The lineage cannot be compared with the origin's, so timestamps must tell where to continue.
    Forget,
    /// The mirror copies this history from its start, beside the messages that it has.
    Rebuild(HistoryNotice),
    /// The origin has sent the notice after the message with this sequence.
    Remove(u64, RemovalNotice),
    /// Two copies do not fit, so the mirror drops the old one before the next is complete.
    SwapEarly,
    /// The mirror lacks a message that needs this `max_payload`.
    Skip(u64),
    /// The origin has a message with this timestamp at the position to which the copy has been moved.
    Anchor(Mark),
}

const ADOPT: u8 = 1;
const FORGET: u8 = 2;
const REBUILD: u8 = 3;
const REMOVE: u8 = 4;
const SWAP_EARLY: u8 = 5;
const SKIP: u8 = 6;
const ANCHOR: u8 = 7;

impl<'a> Change<'a> {
    pub(super) fn propose(&self, key: u64, out: &mut Effects) {
        push_record(&mut out.propose, RecordKind::Origin, |body| {
            Writer(body).u64(key);
            match self {
                Self::Adopt(identity, notice) => {
                    Writer(body).u8(ADOPT);
                    Writer(body).string(identity);
                    notice.write(body);
                }
                Self::Forget => Writer(body).u8(FORGET),
                Self::SwapEarly => Writer(body).u8(SWAP_EARLY),
                Self::Skip(bytes) => {
                    Writer(body).u8(SKIP);
                    Writer(body).u64(*bytes);
                }
                Self::Anchor(mark) => {
                    Writer(body).u8(ANCHOR);
                    Writer(body).u64(mark.seq);
                    Writer(body).u64(mark.time_ns as u64);
                }
                Self::Rebuild(notice) => {
                    Writer(body).u8(REBUILD);
                    notice.write(body);
                }
                Self::Remove(seq, notice) => {
                    Writer(body).u8(REMOVE);
                    Writer(body).u64(*seq);
                    notice.write(body);
                }
            }
        });
    }

    pub(super) fn read(rest: &mut Reader<'a>) -> Option<Self> {
        match rest.u8()? {
            ADOPT => Some(Self::Adopt(rest.string()?, HistoryNotice::read(rest)?)),
            FORGET => Some(Self::Forget),
            SWAP_EARLY => Some(Self::SwapEarly),
            SKIP => Some(Self::Skip(rest.u64()?)),
            ANCHOR => Some(Self::Anchor(Mark { seq: rest.u64()?, time_ns: rest.i64()? })),
            REBUILD => Some(Self::Rebuild(HistoryNotice::read(rest)?)),
            REMOVE => Some(Self::Remove(rest.u64()?, RemovalNotice::read(rest)?)),
            _ => None,
        }
    }

    /// Returns whether the leader's consumer can go on. After an error, another call continues.
    ///
    /// It sets `swap` if the next copy must replace the old one although it is incomplete.
    pub(super) fn apply(
        self,
        progress: &mut SourceProgress,
        swap: &mut Option<Box<Swap>>,
        contents: &mut Contents<impl BlockStorage>,
        step: Step,
        ctx: &mut StreamContext<'_>,
    ) -> Result<bool, Unfinished> {
        let collected = contents.store().next_copy().map(|copy| copy.messages);
        match self {
            Self::Adopt(identity, notice) => {
                let messages = collected.unwrap_or(contents.store().totals().messages);
                Ok(adopt(progress, identity, notice, messages))
            }
            Self::Forget => {
                progress.history =
                    KnownHistory { rebuilds: progress.history.rebuilds, ..progress.history.keep_branch() };
                Ok(false)
            }
            Self::Anchor(mark) => {
                if progress.seq == mark.seq && progress.history.lineage.is_some() {
                    progress.history.position_time_ns.get_or_insert(mark.time_ns);
                }
                Ok(true)
            }
            Self::Rebuild(notice) => {
                contents.begin_rebuild(step, ctx)?;
                let (lineage, rebuilds) = (Some(notice.lineage), progress.history.rebuilds + 1);
                *progress = SourceProgress::default();
                progress.history = KnownHistory { lineage, rebuilds, complete_seq: OPEN, ..KnownHistory::default() };
                Ok(false)
            }
            Self::Remove(seq, notice) => {
                if collected.is_none() {
                    contents.follow_removals((&notice.seqs, notice.erases), step, ctx)?;
                } else if notice.erases {
                    // The old copy may have the same message, and must not go on serving it.
                    *swap = Some(Box::new(Swap::erasing(notice.seqs.clone())));
                } else {
                    contents.store_mut().remove_collected(&notice.seqs);
                }
                Ok(note_removals(progress, seq, &notice))
            }
            Self::Skip(bytes) => {
                if !progress.can_fetch_skipped(bytes) {
                    progress.history.needed_payload = bytes;
                }
                Ok(true)
            }
            Self::SwapEarly => {
                if collected.is_some() {
                    *swap = Some(Box::default());
                }
                Ok(true)
            }
        }
    }
}

/// Returns false, and changes nothing, if messages of another history were still on their way through the log.
fn adopt(progress: &mut SourceProgress, identity: &[u8], notice: HistoryNotice, messages: u64) -> bool {
    if !progress.identity.is_empty() && progress.identity != identity {
        let history = progress.history.keep_branch();
        *progress = SourceProgress::default();
        progress.identity = identity.to_vec();
        progress.history = history;
    }
    let kinship = progress.compare(&notice.lineage, notice.reports_after.is_some());
    if kinship.is_some_and(|kinship| kinship != Kinship::Continues) {
        return false;
    }
    let history = &mut progress.history;
    history.lineage = Some(notice.lineage);
    match notice.reports_after {
        Some(count) if messages == 0 => history.followed = count,
        Some(_) => {}
        None => (history.followed, history.complete_seq) = (0, 0),
    }
    true
}

/// Returns false if the report has left out removals that the mirror has not followed.
fn note_removals(progress: &mut SourceProgress, seq: u64, notice: &RemovalNotice) -> bool {
    let is_rebuilding = progress.is_rebuilding();
    let history = &mut progress.history;
    if let Some(lineage) = &mut history.lineage {
        lineage.end.removals = lineage.end.removals.max(notice.until);
    }
    let is_next = notice.after <= history.followed;
    if notice.is_last && is_next {
        history.followed = notice.until;
        let has_history = history.lineage.as_ref().and_then(Lineage::newest_id).is_some();
        if is_rebuilding && notice.is_current && has_history {
            history.complete_seq = seq;
        }
    }
    is_next || !notice.is_last
}

/// Appends the histories of all sources to a checkpoint.
pub(super) fn save(all: &BTreeMap<u64, SourceProgress>, out: &mut Vec<u8>) {
    let known = || all.iter().filter(|(_, progress)| progress.history != KnownHistory::default());
    Writer(out).u32(known().count() as u32);
    for (&key, progress) in known() {
        let KnownHistory { lineage, followed, rebuilds, complete_seq, needed_payload, position_time_ns, branch } =
            &progress.history;
        for number in [key, *followed, *rebuilds, *complete_seq, *needed_payload, *branch] {
            Writer(out).u64(number);
        }
        Writer(out).u8(position_time_ns.is_some().into());
        if let Some(time_ns) = position_time_ns {
            Writer(out).u64(*time_ns as u64);
        }
        Writer(out).u8(lineage.is_some().into());
        if let Some(lineage) = lineage {
            lineage.write(out);
        }
    }
}

pub(super) fn restore(all: &mut BTreeMap<u64, SourceProgress>, rest: &mut Reader<'_>) -> Option<()> {
    for _ in 0..rest.u32()? {
        let (key, followed, rebuilds, complete_seq) = (rest.u64()?, rest.u64()?, rest.u64()?, rest.u64()?);
        let needed_payload = rest.u64()?;
        let branch = rest.u64()?;
        let position_time_ns = if rest.u8()? == 1 { Some(rest.i64()?) } else { None };
        let lineage = if rest.u8()? == 1 { Some(Lineage::read_stored(rest)?) } else { None };
        all.entry(key).or_default().history =
            KnownHistory { lineage, followed, rebuilds, complete_seq, needed_payload, position_time_ns, branch };
    }
    Some(())
}
