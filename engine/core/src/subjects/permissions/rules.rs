//! An allow or deny list, indexed for lookup.

use super::PermissionsError;
use crate::subjects::subject;
use crate::subjects::table::SubjectTable;

/// The entries for one subject.
#[derive(Debug, Default)]
struct Rule {
    /// There is an entry without a queue.
    plain: bool,
    /// Queue filters of the other entries.
    queues: Vec<Box<[u8]>>,
}

/// The result of matching a subject and queue against a list.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct RuleMatch {
    /// An entry without a queue matches the subject.
    pub plain: bool,
    /// An entry with any queue matches the subject.
    pub queue_rules: bool,
    /// An entry matches both the subject and the queue.
    pub queue: bool,
}

/// The entries of one allow or deny list.
#[derive(Debug, Default)]
pub(super) struct Rules {
    table: SubjectTable<Rule>,
    subjects: Vec<Box<[u8]>>,
}

impl Rules {
    /// Compiles a list of subjects.
    pub fn from_subjects(entries: &[Vec<u8>]) -> Result<Self, PermissionsError> {
        let mut rules = Self::default();
        for entry in entries {
            rules.insert(entry, None)?;
        }
        Ok(rules)
    }

    /// Compiles a list of `subject` or `subject queue` entries.
    pub fn from_subscriptions(entries: &[Vec<u8>]) -> Result<Self, PermissionsError> {
        let mut rules = Self::default();
        for entry in entries {
            let mut fields = entry.split(u8::is_ascii_whitespace).filter(|field| !field.is_empty());
            match (fields.next(), fields.next(), fields.next()) {
                (Some(subject), Some(queue), None) => rules.insert(subject, Some(queue))?,
                _ => rules.insert(entry, None)?,
            }
        }
        Ok(rules)
    }

    fn insert(&mut self, entry: &[u8], queue: Option<&[u8]>) -> Result<(), PermissionsError> {
        let Some(rule) = self.table.entry(entry, Rule::default) else {
            return Err(PermissionsError::Subject(entry.to_vec()));
        };
        match queue {
            Some(queue) if !subject::is_valid(queue) => return Err(PermissionsError::Queue(queue.to_vec())),
            Some(queue) => rule.queues.push(queue.into()),
            None => rule.plain = true,
        }
        self.subjects.push(entry.into());
        Ok(())
    }

    /// Returns the subject of each entry.
    pub fn subjects(&self) -> impl Iterator<Item = &[u8]> {
        self.subjects.iter().map(|subject| &**subject)
    }

    pub fn is_empty(&self) -> bool {
        self.subjects.is_empty()
    }

    /// Returns true if an entry without a queue matches.
    #[inline]
    pub fn matches(&self, subject: &[u8]) -> bool {
        self.table.visit(subject, |rule| rule.plain)
    }

    /// Matches a subject against all entries. With `IS_FILTER`, an entry must cover every subject of the filter.
    #[inline]
    pub fn find<const IS_FILTER: bool>(&self, subject: &[u8], queue: Option<&[u8]>) -> RuleMatch {
        let mut found = RuleMatch::default();
        self.table.visit_as::<IS_FILTER>(subject, |rule| {
            found.plain |= rule.plain;
            found.queue_rules |= !rule.queues.is_empty();
            if let Some(queue) = queue {
                found.queue |= rule.queues.iter().any(|filter| subject::covers(filter, queue));
            }
            false
        });
        found
    }

    /// Returns true if some subject matches both `filter` and an entry.
    pub fn overlaps(&self, filter: &[u8]) -> bool {
        self.subjects.iter().any(|entry| subject::overlap(entry, filter))
    }
}
