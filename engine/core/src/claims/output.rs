//! Finds the republished messages among those that wait.

use memchr::memmem::Finder;

use super::Claims;
use crate::protocol::claim::GroupKey;

impl Claims {
    /// Returns whether a message that a group's stream has republished waits for the leader of another group.
    ///
    /// Other messages do not count, because two groups that hand over together would then wait for each other.
    pub(crate) fn has_waiting_output(&self, key: GroupKey) -> bool {
        let api_subject = self.groups.get(&key).and_then(|group| group.api_subject.as_deref());
        let Some(stream) = api_subject.and_then(|subject| subject.rsplit(|&byte| byte == b'.').next()) else {
            return false;
        };
        let header = [b"\r\nNats-Stream: ", stream, b"\r\n"].concat();
        let finder = Finder::new(&header);
        let others = self.unsettled.iter().filter(|other| **other != key).filter_map(|other| self.groups.get(other));
        others.flat_map(|group| group.waiting.headers()).any(|headers| finder.find(headers).is_some())
    }
}
