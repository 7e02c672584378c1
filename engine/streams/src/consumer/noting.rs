//! A leader tells its followers which inboxes wait and which client is pinned (`docs/design/raft.md#open-pulls`).
//!
//! It notes a request as soon as that has to wait. A little after any change it lists all inboxes anew, which drops
//! the finished requests and repairs lost notes.

use std::collections::BTreeSet;

use super::pull::{NEVER, WATCH_RENEW_NS};
use super::{Consumer, ConsumerContext};
use crate::api::{Note, NoteKind};
use crate::store::BlockStorage;

/// A list follows a change after this time, plus the time for each inbox in it.
const LIST_DELAY_NS: i64 = 250_000_000;
const LIST_DELAY_PER_INBOX_NS: i64 = 50_000;
/// A list of this age is repeated at the next timer. The watch of a waiting request's inbox provides one.
const LIST_AGE_NS: i64 = WATCH_RENEW_NS * 4 / 5;
const RECENT_MAX: usize = 1024;

/// What the followers know of a consumer's requests.
#[derive(Debug)]
pub(super) struct Noted {
    /// The inboxes that have pulled since the last list. The next one names them even if they have been served, because
    /// a crash could lose those deliveries or the client's next request.
    recent: BTreeSet<Box<[u8]>>,
    /// The requests that waited at the last list.
    waiting: usize,
    pin: Option<Box<str>>,
    listed_ns: i64,
    due_ns: i64,
}

impl Consumer {
    pub(super) fn list_due_ns(&self) -> i64 {
        self.leader.noted.as_ref().map_or(NEVER, |noted| noted.due_ns)
    }

    /// Schedules the next list.
    pub(super) fn on_requests_changed(&mut self, now_ns: i64) -> &mut Noted {
        let new = || Noted { recent: BTreeSet::new(), waiting: 0, pin: None, listed_ns: now_ns, due_ns: NEVER };
        let noted = self.leader.noted.get_or_insert_with(|| Box::new(new()));
        let delay_ns = LIST_DELAY_NS + LIST_DELAY_PER_INBOX_NS * self.leader.waiting.len() as i64;
        noted.due_ns = noted.due_ns.min(now_ns + delay_ns);
        noted
    }

    pub(super) fn remember_puller(&mut self, inbox: &[u8], now_ns: i64) {
        let recent = &mut self.on_requests_changed(now_ns).recent;
        if recent.len() < RECENT_MAX && !recent.contains(inbox) {
            recent.insert(inbox.into());
        }
    }

    /// Sends the notes that are due. Call after each delivery pass of a leader that has followers.
    #[inline]
    pub(super) fn send_notes<B: BlockStorage>(&mut self, term: u64, ctx: &mut ConsumerContext<'_, B>) {
        let note = Note { group: ctx.setup.group, term, kind: NoteKind::Inbox, consumer: self.number, body: b"" };
        let mut has_changed = self.leader.waiting.len() != self.leader.noted.as_ref().map_or(0, |noted| noted.waiting);
        for request in self.leader.waiting.list.iter_mut().filter(|request| !request.is_noted) {
            (request.is_noted, has_changed) = (true, true);
            Note { body: &request.inbox, ..note }.write(&mut ctx.out.notes);
        }
        let noted_pin = self.leader.noted.as_ref().and_then(|noted| noted.pin.as_ref());
        let has_new_pin = self.leader.pin.as_ref().map(|pin| &pin.id) != noted_pin;
        if has_changed || has_new_pin {
            self.on_requests_changed(ctx.now_ns);
        }
        let is_due = |noted: &Noted| noted.due_ns.min(noted.listed_ns + LIST_AGE_NS) <= ctx.now_ns;
        if has_new_pin || self.leader.noted.as_deref().is_some_and(is_due) {
            self.send_list(note, ctx);
        }
    }

    #[cold]
    fn send_list<B: BlockStorage>(&mut self, note: Note<'_>, ctx: &mut ConsumerContext<'_, B>) {
        let recent = self.leader.noted.take().map(|noted| noted.recent).unwrap_or_default();
        let (waiting, notes) = (&self.leader.waiting, &mut ctx.out.notes);
        let mut inboxes: BTreeSet<&[u8]> = waiting.inboxes().collect();
        let waiting_inboxes = inboxes.len();
        inboxes.extend(recent.iter().map(|inbox| &**inbox));
        let has_served = inboxes.len() > waiting_inboxes;
        Note { kind: NoteKind::Forget, ..note }.write(notes);
        inboxes.iter().for_each(|&body| Note { body, ..note }.write(notes));
        if let Some(pin) = &self.leader.pin {
            Note { kind: NoteKind::Pin, body: &pin.encode(ctx.clock), ..note }.write(notes);
        }
        let pin = self.leader.pin.as_ref().map(|pin| pin.id.clone());
        if waiting.len() > 0 || pin.is_some() {
            let (recent, waiting) = (BTreeSet::new(), waiting.len());
            self.leader.noted = Some(Box::new(Noted { recent, waiting, pin, listed_ns: ctx.now_ns, due_ns: NEVER }));
        }
        if has_served {
            self.on_requests_changed(ctx.now_ns);
        }
    }

    /// Starts over, because a follower lacks the notes.
    pub(super) fn forget_notes(&mut self) {
        self.leader.noted = None;
        self.leader.waiting.list.iter_mut().for_each(|request| request.is_noted = false);
    }
}
