//! Collects the errors of removals and renames that no caller can act on, so that they reach the log.

use std::fmt::Display;
use std::fs;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};

use natsfleet_driver::sys::lock;

/// Failures beyond this many between two calls of `take` are only counted.
const MESSAGES_MAX: usize = 16;

#[derive(Debug, Default)]
struct Pending {
    messages: Vec<String>,
    omitted: u64,
}

/// The failures that have not been logged yet. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Failures(Arc<Mutex<Pending>>);

impl Failures {
    /// Notes an error as "`path` cannot be `action`: cause".
    pub(crate) fn note(&self, path: &Path, action: impl Display, result: io::Result<()>) {
        let Err(error) = result else { return };
        let message = format!("{} cannot be {action}: {error}", path.display());
        let mut pending = lock(&self.0);
        if pending.messages.contains(&message) {
            return;
        }
        match pending.messages.len() < MESSAGES_MAX {
            true => pending.messages.push(message),
            false => pending.omitted += 1,
        }
    }

    /// Removes a file if it exists, and notes an error.
    pub(super) fn remove_file(&self, path: &Path) {
        self.note(path, "removed", remove_if_present(path));
    }

    /// Returns the messages for the log.
    pub(crate) fn take(&self) -> Vec<String> {
        let Pending { mut messages, omitted } = std::mem::take(&mut *lock(&self.0));
        messages.extend((omitted > 0).then(|| format!("{omitted} more operations on files have failed")));
        messages
    }
}

/// Removes a file. A missing one is no error, although a read-only file system reports one for it.
pub(super) fn remove_if_present(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(_) if path.try_exists().is_ok_and(|exists| !exists) => Ok(()),
        removed => removed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_are_taken_once_with_their_cause_and_within_a_limit() {
        let failures = Failures::default();
        failures.remove_file(&std::env::temp_dir().join("failures-no-such-file"));
        for number in [0].into_iter().chain(0..MESSAGES_MAX + 2) {
            failures.clone().note(Path::new(&number.to_string()), "removed", Err(io::Error::other("busy")));
        }
        let messages = failures.take();
        assert_eq!(messages[..2], ["0 cannot be removed: busy", "1 cannot be removed: busy"]);
        assert_eq!(messages[MESSAGES_MAX..], ["2 more operations on files have failed"]);
        assert!(failures.take().is_empty());
    }
}
