//! Reports a connection's permissions violations to the control plane: the first of each kind, and then their total.
//!
//! A device with outdated permissions repeats a denied publish at its message rate, and a log line costs a hundred times
//! as much as a delivery.

use crate::connections::Connections;
use crate::monitoring::{Event, Violation};

/// The total is reported this long after the first violation. The next one then counts as a first again.
const PERIOD_NS: u64 = 10_000_000_000;
/// The most different violations that are reported singly in that time.
const SINGLE_REPORTS_MAX: usize = 16;

#[derive(Debug)]
struct Denied {
    kind: Violation,
    subject: Box<[u8]>,
    queue: Box<[u8]>,
    sid: Box<[u8]>,
}

impl Denied {
    fn to_event(&self, cid: u64, unreported: u64) -> Event {
        let Self { kind, subject, queue, sid } = self;
        let (subject, queue, sid) = (subject.clone(), queue.clone(), sid.clone());
        Event::PermissionViolation { cid, kind: *kind, subject, queue, sid, unreported }
    }
}

/// One connection's violations in the current period.
#[derive(Debug, Default)]
pub(super) struct Violations {
    reported: Vec<Denied>,
    first_unreported: Option<Denied>,
    unreported: u64,
}

#[derive(Debug)]
pub(super) struct DueReport {
    due_ns: u64,
    cid: u64,
}

impl Connections {
    /// Queues the event for a violation, or counts it. A publish has no queue group and an empty sid.
    pub(super) fn emit_violation(
        &mut self,
        slot: u32,
        kind: Violation,
        (subject, queue, sid): (&[u8], Option<&[u8]>, &[u8]),
    ) {
        let Some(conn) = self.slots.get_mut(slot) else { return };
        let (cid, queue) = (conn.admission.cid, queue.unwrap_or_default());
        if conn.violations.is_none() {
            self.violation_reports.push_back(DueReport { due_ns: conn.last_in_ns + PERIOD_NS, cid });
        }
        let violations = conn.violations.get_or_insert_default();
        let denied = || Denied { kind, subject: subject.into(), queue: queue.into(), sid: sid.into() };
        let is_same =
            |earlier: &Denied| earlier.kind == kind && *earlier.subject == *subject && *earlier.queue == *queue;
        if violations.reported.len() < SINGLE_REPORTS_MAX && !violations.reported.iter().any(is_same) {
            let denied = denied();
            self.events.push(denied.to_event(cid, 0));
            violations.reported.push(denied);
        } else {
            violations.first_unreported.get_or_insert_with(denied);
            violations.unreported += 1;
        }
    }

    /// Ends a connection's period.
    pub(super) fn report_repeated_violations(&mut self, slot: u32) {
        let Some(conn) = self.slots.get_mut(slot) else { return };
        if let Some(Violations { first_unreported: Some(first), unreported, .. }) = conn.violations.take().as_deref() {
            self.events.push(first.to_event(conn.admission.cid, *unreported));
        }
    }

    pub(crate) fn next_violation_report_ns(&self) -> Option<u64> {
        self.violation_reports.front().map(|report| report.due_ns)
    }

    pub(crate) fn report_due_violations(&mut self, now_ns: u64) {
        while let Some(&DueReport { cid, .. }) = self.violation_reports.front().filter(|next| next.due_ns <= now_ns) {
            self.violation_reports.pop_front();
            self.slot_of(cid).into_iter().for_each(|slot| self.report_repeated_violations(slot));
        }
    }
}
