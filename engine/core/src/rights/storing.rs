//! Finds out whether a stream would store a client's message and acknowledge it.

use super::sender::{Sender, SERVICE_IMPORTS_MAX};
use crate::accounts::Account;
use crate::connections::Sub;
use crate::protocol::claim::{Announcement, LinkedStream, HUB_STREAM_QUEUE};

/// What a router knows of the streams that a subject leads to. If it leads to several, the last variant counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Storing {
    Unknown,
    /// A stream stores it, and answers no publish.
    Silent,
    Acked,
}

/// Returns what one subscription of `account` says.
fn read_announcement(account: &Account, sub: &Sub) -> Storing {
    let queue = sub.queue.as_deref();
    if queue == Some(HUB_STREAM_QUEUE) || LinkedStream::parse(queue).is_some() {
        return Storing::Acked;
    }
    let Some(announced) = Announcement::parse(queue) else { return Storing::Unknown };
    // The ack of a stream whose account imports the subject does not come back.
    if announced.acking_group.is_some() && *announced.account == *account.name {
        Storing::Acked
    } else {
        Storing::Silent
    }
}

impl Sender<'_> {
    /// Follows a subject through mappings and service imports.
    pub(crate) fn find_storing(&self, subject: &[u8]) -> Storing {
        let mut imports_left = SERVICE_IMPORTS_MAX;
        self.find_storing_in(self.account, subject, &mut imports_left)
    }

    fn find_storing_in(&self, account: u32, subject: &[u8], imports_left: &mut u32) -> Storing {
        let mappings = self.accounts.get(account).and_then(|entry| entry.mappings.as_deref());
        let Some(mappings) = mappings.filter(|mappings| mappings.matches(subject)) else {
            return self.find_storing_mapped(account, subject, imports_left);
        };
        let mut found = Storing::Unknown;
        for mapped in mappings.list_destinations(subject) {
            found = found.max(self.find_storing_mapped(account, &mapped, imports_left));
        }
        found
    }

    fn find_storing_mapped(&self, account: u32, subject: &[u8], imports_left: &mut u32) -> Storing {
        let Some(entry) = self.accounts.get(account) else { return Storing::Unknown };
        let mut found = Storing::Unknown;
        self.subs.for_each_match(entry, subject, |_, sub| found = found.max(read_announcement(entry, sub)));
        if found == Storing::Acked {
            return found;
        }
        let Some(imported) = entry.imported.as_ref() else { return found };
        let mut services = Vec::new();
        imported.services.for_each_match(subject, |matching| services.extend_from_slice(matching));
        for at in services {
            let Some(service) = imported.imports.services.get(at as usize) else { continue };
            if *imports_left == 0 {
                break;
            }
            *imports_left -= 1;
            let mut remote = Vec::new();
            service.write_remote_subject(subject, &mut remote);
            found = found.max(self.find_storing_in(service.spec.exporter, &remote, imports_left));
        }
        found
    }
}
