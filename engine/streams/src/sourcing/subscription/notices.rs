//! Decides what the notices of a natsfleet origin mean for a mirror or source. See `docs/design/copies.md`.

use natsfleet_core::protocol::error_codes::ErrorCode;

use super::SourceSubscription;
use crate::api::{ApiError, Effects, NotificationKind, StreamContext};
use crate::consumer::FULL_HEADER;
use crate::encoding::headers::find_number;
use crate::entry::InboundMessage;
use crate::formats::Rule;
use crate::history::{HistoryNotice, Kinship, Lineage, Notice, Point, RemovalNotice};
use crate::sourcing::delivery::DeliveryMetadata;
use crate::sourcing::known_history::Change;
use crate::sourcing::origin::Origin;
use crate::sourcing::progress::{Mark, Overlap, SourceProgress};
use crate::sourcing::SourcedMessage;

/// What the leader has learned from the notices of one consumer.
#[derive(Debug, Default)]
pub(super) struct Notices {
    /// The copy knows a history, so nothing counts until the origin has named its own.
    is_awaited: bool,
    /// The copy's position when the consumer was attached.
    start_seq: u64,
    /// The branch of its known history then.
    branch: u64,
    /// A mirror has yet to skip to the consumer's start.
    must_skip: bool,
    /// One was ignored, because the stream's format had no records for it.
    was_ignored: bool,
    last_lineage: Option<Lineage>,
    /// The history to adopt once the timestamps have shown that it continues the copied one.
    unproven: Option<HistoryNotice>,
    /// A heartbeat is proof enough, because the origin has reached the copy's position and has no new message before it.
    is_proven_by_heartbeat: bool,
    /// The stream follows the origin's removals.
    converges: bool,
}

/// What a consumer's first history notice leads to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Decision {
    Adopt,
    AdoptIfProven,
    /// Another stream has taken the origin's name, and all its messages are new.
    ReadAnew,
    /// The control plane moves a source to this sequence, or marks a mirror as different from there on.
    Report(NotificationKind, u64),
    Forget,
    /// The copy has all that the origin holds up to its position, so this history replaces the known one.
    Replace,
    Rebuild,
    /// The copy has moved since it has named its position.
    AskAgain,
    Ignore,
}

impl SourceSubscription {
    /// Prepares a new consumer for its notices. A mirror skips to its start, unless that may be in another history.
    pub(in crate::sourcing) fn expect_notices(
        &mut self,
        origin: &Origin,
        progress: &SourceProgress,
        out: &mut Effects,
    ) {
        self.notices.is_awaited = progress.history.lineage.is_some();
        self.notices.start_seq = progress.seq;
        self.notices.branch = progress.history.branch;
        self.notices.must_skip = origin.is_mirror && self.consumer.after_seq > progress.seq;
        if self.consumer.rebuilds != progress.history.rebuilds {
            self.report_gap(out); // it starts after messages that the mirror has dropped since
        } else if !self.notices.is_awaited {
            self.skip_to_start(out);
        }
    }

    fn skip_to_start(&mut self, out: &mut Effects) {
        if std::mem::take(&mut self.notices.must_skip) {
            let (key, seq, identity) = (self.consumer.key, self.consumer.after_seq, self.consumer.identity.as_bytes());
            SourcedMessage { key, seq, time_ns: 0, identity, message: InboundMessage::default(), previous: 0 }
                .propose(out);
        }
    }

    /// Returns whether a message that is no notice must be dropped, because a notice should have come first.
    #[inline]
    pub(super) fn lacks_notice(
        &mut self,
        message: &InboundMessage<'_>,
        delivery: Option<&DeliveryMetadata<'_>>,
        ctx: &mut StreamContext<'_>,
    ) -> bool {
        if self.notices.was_ignored && ctx.format.has(Rule::HISTORIES) {
            self.report_gap(ctx.out);
            return true;
        }
        if !self.notices.is_awaited {
            return false;
        }
        let sent_before = match delivery {
            Some(delivery) => Some(delivery.consumer_seq.wrapping_sub(1)),
            None => find_number(message.headers, "Nats-Last-Consumer"),
        };
        // The origin is now a server that keeps no history.
        if sent_before == Some(0) {
            Change::Forget.propose(self.consumer.key, ctx.out);
        }
        if sent_before.is_some() {
            self.report_gap(ctx.out);
        }
        true
    }

    pub(in crate::sourcing) fn receive_notice(
        &mut self,
        message: &InboundMessage<'_>,
        (origin, progress): (&Origin, &SourceProgress),
        now_ns: i64,
        ctx: &mut StreamContext<'_>,
    ) {
        if self.has_gap {
            return;
        }
        let Some((consumer_seq, notice)) = Notice::parse(message) else {
            return self.fail(&ApiError::new(ErrorCode::BadRequest, "the origin has sent an invalid notice"), ctx.out);
        };
        // A partial ack counts back from the last consumer sequence, one for each message that is held. A bucket that
        // reports its removals keeps its messages whatever is acknowledged.
        let is_among_held = self.consumer.takes_acks && !self.backlog.is_empty() && !self.notices.converges;
        if consumer_seq != self.received.consumer_seq + 1 || is_among_held {
            return self.report_gap(ctx.out);
        }
        self.received.consumer_seq = consumer_seq;
        if self.notices.was_ignored || !ctx.format.has(Rule::HISTORIES) {
            self.notices.was_ignored = true;
            return;
        }
        match notice {
            // It does not count as activity, or a consumer whose first message takes long would seem to have delivered.
            Notice::History(notice) => self.receive_history(notice, origin, progress, ctx),
            Notice::Removals(notice) => {
                self.active_ns = Some(now_ns);
                self.receive_removals(notice, ctx.out);
            }
        }
    }

    fn receive_history(
        &mut self,
        mut notice: HistoryNotice,
        origin: &Origin,
        progress: &SourceProgress,
        ctx: &mut StreamContext<'_>,
    ) {
        notice.reports_after = notice.reports_after.filter(|_| origin.converges);
        if let Some(earlier) = self.notices.last_lineage.replace(notice.lineage.clone()) {
            return self.receive_epoch(&earlier, notice, origin, ctx.out);
        }
        let (key, out) = (self.consumer.key, &mut *ctx.out);
        (self.notices.is_awaited, self.notices.converges) = (false, notice.reports_after.is_some());
        let is_other = self.is_other_stream(origin, progress);
        match self.decide(&notice, origin, progress) {
            Decision::Adopt => {
                let seq = if is_other { 0 } else { progress.seq };
                self.overlap = Overlap::Copied(Mark { seq, time_ns: i64::MAX });
                let resumption = notice.resumption.filter(|resumption| seq > 0 && resumption.seq == seq);
                self.adopt(notice, out);
                if let (Some(resumption), None) = (resumption, progress.history.position_time_ns) {
                    Change::Anchor(Mark { seq, time_ns: resumption.time_ns }).propose(key, out);
                }
            }
            Decision::AdoptIfProven => {
                self.notices.is_proven_by_heartbeat = !is_other && notice.lineage.end.seq >= self.notices.start_seq;
                self.notices.unproven = Some(notice);
            }
            Decision::ReadAnew => (self.overlap, self.notices.unproven) = (Overlap::None, Some(notice)),
            Decision::AskAgain => self.report_gap(out),
            Decision::Ignore => {}
            Decision::Report(kind, seq) => {
                self.report_history(kind, seq, out);
                self.pending = notice.pending;
            }
            Decision::Forget => {
                Change::Forget.propose(key, out);
                self.report_gap(out);
            }
            Decision::Replace => {
                Change::Forget.propose(key, out);
                self.adopt(notice, out);
                self.report_gap(out);
            }
            Decision::Rebuild => {
                Change::Rebuild(notice).propose(key, out);
                self.report_gap(out);
            }
        }
        if !self.has_gap {
            self.skip_to_start(out);
        }
    }

    fn is_other_stream(&self, origin: &Origin, progress: &SourceProgress) -> bool {
        !origin.is_mirror && !progress.identity.is_empty() && progress.identity != self.consumer.identity.as_bytes()
    }

    /// Returns whether this is a mirror that is known to differ from its origin.
    pub(in crate::sourcing) fn differs(&self, origin: &Origin) -> bool {
        origin.is_mirror && !self.consumer.identity.is_empty()
    }

    fn decide(&self, notice: &HistoryNotice, origin: &Origin, progress: &SourceProgress) -> Decision {
        let Notices { start_seq, converges, .. } = *self.notices;
        let is_other = self.is_other_stream(origin, progress);
        if self.differs(origin) {
            return if converges { Decision::Rebuild } else { Decision::Ignore };
        }
        if converges && progress.can_fetch_skipped(self.consumer.payload_bytes_max) {
            return Decision::Rebuild;
        }
        if !is_other && !origin.is_mirror {
            if let Some(decision) = suspect_clone(notice, progress) {
                return decision;
            }
        }
        let can_be_proven = self.overlap != Overlap::None && notice.lineage.end.seq >= start_seq;
        match progress.compare(&notice.lineage, converges) {
            None if start_seq == 0 => Decision::Adopt,
            None if converges && !can_be_proven => Decision::Rebuild,
            None => Decision::AdoptIfProven,
            Some(Kinship::Continues) if is_other && progress.seq > 0 => {
                Decision::Report(NotificationKind::OriginRestored, progress.seq)
            }
            Some(Kinship::Continues) => Decision::Adopt,
            Some(_) if converges => Decision::Rebuild,
            Some(Kinship::Forked(0)) if is_other => Decision::ReadAnew,
            Some(Kinship::Forked(seq)) => Decision::Report(NotificationKind::OriginLostTail, seq),
            Some(Kinship::Unknown) if is_other => Decision::AdoptIfProven,
            // Timestamps would pass over the older messages of another copy of a site's store.
            Some(Kinship::Unknown) => match notice.confirmed_seq.filter(|_| !origin.is_mirror) {
                Some(seq) if seq < progress.seq => Decision::Report(NotificationKind::OriginLostTail, seq),
                Some(_) => Decision::Replace,
                None => Decision::Forget,
            },
        }
    }

    /// Follows an origin whose leader has changed. If it has gone back, the next consumer finds out how far. That one
    /// also checks a site whose consumer resumes, because a clone of the site's memory has this consumer too.
    fn receive_epoch(&mut self, earlier: &Lineage, notice: HistoryNotice, origin: &Origin, out: &mut Effects) {
        let seen = Point { seq: earlier.end.seq.max(self.received.seq), ..earlier.end };
        if notice.resumption.is_some() || earlier.compare(seen, &notice.lineage) != Kinship::Continues {
            self.report_gap(out);
        } else if let Some(unproven) = &mut self.notices.unproven {
            *unproven = notice;
        } else if !self.differs(origin) {
            self.adopt(notice, out);
        }
    }

    fn adopt(&self, notice: HistoryNotice, out: &mut Effects) {
        Change::Adopt(self.consumer.identity.as_bytes(), notice).propose(self.consumer.key, out);
    }

    /// Returns an ID for the origin's epoch that has a delivered sequence, if the origin has named it.
    pub(super) fn epoch_of(&self, seq: u64) -> Option<u64> {
        let epoch = self.notices.last_lineage.as_ref()?.epoch_of(seq)?;
        Some(epoch ^ self.notices.branch)
    }

    /// Has a mirror of a bucket remember that a link has not carried a message of so many bytes.
    pub(super) fn note_oversized(&self, bytes: u64, out: &mut Effects) {
        if self.notices.converges {
            // If another limit than this node's has stopped the message, a rebuild at the present one would do so again.
            let needed = bytes.max(self.consumer.payload_bytes_max.saturating_add(1));
            Change::Skip(needed).propose(self.consumer.key, out);
        }
    }

    /// Call once the consumer has passed what was copied before.
    #[inline]
    pub(super) fn on_overlap_ended(&mut self, out: &mut Effects) {
        if let Some(notice) = self.notices.unproven.take() {
            self.adopt(notice, out);
        }
    }

    pub(super) fn on_heartbeat(&mut self, out: &mut Effects) {
        if self.notices.is_proven_by_heartbeat {
            self.on_overlap_ended(out);
        }
    }

    fn receive_removals(&mut self, notice: RemovalNotice, out: &mut Effects) {
        if !self.notices.converges {
            return;
        }
        // A secure delete overtakes the deliveries, so it proves nothing about them.
        if !notice.erases {
            self.on_overlap_ended(out);
        }
        // A message that waits for space must not be stored after its removal.
        if self.backlog.has_any(&notice.seqs) && !self.backlog.abandon() {
            self.report_gap(out);
        }
        if notice.is_current && !self.has_gap {
            self.pending = 0;
        }
        Change::Remove(self.received.seq, notice).propose(self.consumer.key, out);
    }

    /// Asks the origin for the removals that would otherwise wait behind the messages for which there is no space.
    pub(super) fn ask_for_room(&self, ctx: &mut StreamContext<'_>) {
        let is_wanted = self.notices.converges && self.backlog.is_blocked();
        if let Some((reply, _)) = self.flow_control.as_ref().filter(|_| is_wanted) {
            let headers = format!("NATS/1.0\r\n{FULL_HEADER}: 1\r\n\r\n");
            ctx.out.send(ctx.address(), reply, b"", headers.as_bytes(), b"");
        }
    }
}

/// Returns `None` if the lineages can be trusted. They cannot show where a clone of a site's memory has left its original,
/// because both go on in one epoch. Only the messages that were confirmed to this store are then known to be copied.
fn suspect_clone(notice: &HistoryNotice, progress: &SourceProgress) -> Option<Decision> {
    let confirmed_seq = notice.confirmed_seq?;
    let resumption = notice.resumption.filter(|resumption| resumption.seq > 0)?;
    if resumption.seq != progress.seq {
        return Some(Decision::AskAgain);
    }
    let copied_time_ns = progress.history.position_time_ns?;
    if !resumption.has_unconfirmed || resumption.time_ns == copied_time_ns || confirmed_seq >= progress.seq {
        return None;
    }
    let seq = match progress.compare(&notice.lineage, false) {
        Some(Kinship::Forked(fork_seq)) => fork_seq.min(confirmed_seq),
        _ => confirmed_seq,
    };
    Some(Decision::Report(NotificationKind::OriginLostTail, seq))
}
