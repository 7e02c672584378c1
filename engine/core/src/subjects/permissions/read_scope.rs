//! The stored subjects that a reader may receive, as carried in the `Natsfleet-Reader` header.
//! See `docs/design/identity.md#stream-reads`.
//!
//! The value is a list of words: `+filter` allows, `-filter` denies, and `|` separates two permission sets that both
//! apply. Any other word allows nothing.

use crate::protocol::line_text::LineText;
use crate::protocol::trace_headers::{is_empty_block, remove_header, set_header};
use crate::subjects::reserved::mqtt_original;
use crate::subjects::subject;

const NAME: &[u8] = b"Natsfleet-Reader";
const LINE_START: &[u8] = b"\r\nNatsfleet-Reader: ";
/// Bounds the work of checking one message.
const BYTES_MAX: usize = 32 << 10;

/// The subscribe permissions of the sender of a read request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadScope<'a>(pub &'a [u8]);

impl<'a> ReadScope<'a> {
    /// Every subject.
    pub const ALL: ReadScope<'static> = ReadScope(b"+>");
    /// No subject, because the permissions are not known.
    pub const UNKNOWN: ReadScope<'static> = ReadScope(b"?");

    /// Encodes permissions. As for a plain subscription, entries with a queue group do not count.
    pub(super) fn encode(allow: Option<&[Vec<u8>]>, deny: &[Vec<u8>]) -> Box<[u8]> {
        let all = [b">".to_vec()];
        let allowed = allow.unwrap_or(&all).iter().map(|entry| (b"+", entry));
        let entries = allowed.chain(deny.iter().map(|entry| (b"-", entry)));
        let plain = entries.filter(|(_, entry)| !entry.iter().any(u8::is_ascii_whitespace));
        let encoded = plain.map(|(sign, entry)| [sign.as_slice(), entry].concat()).collect::<Vec<_>>().join(&b' ');
        // The header would escape a zero byte, and the entry would then stand for another subject.
        match LineText::new(&encoded) {
            Some(text) => text.as_bytes().into(),
            None => Self::UNKNOWN.0.into(),
        }
    }

    /// Returns the header's last occurrence, which is the one that a router appended.
    #[inline]
    pub fn find(block: &'a [u8]) -> Option<Self> {
        if block.is_empty() {
            return None;
        }
        let value = memchr::memrchr_iter(b'\r', block).find_map(|at| block.get(at..)?.strip_prefix(LINE_START))?;
        value.get(..memchr::memmem::find(value, b"\r\n").unwrap_or(0)).map(Self)
    }

    /// Returns the block with the header appended.
    pub fn append_to(self, block: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        set_header(block, NAME, self.0, &mut out);
        out
    }

    /// Returns a block in which `find` finds nothing.
    pub(crate) fn remove_from(block: &[u8]) -> Vec<u8> {
        let mut rest = Vec::new();
        remove_header(block, NAME, &mut rest);
        if is_empty_block(&rest) || ReadScope::find(&rest).is_some() {
            rest.clear();
        }
        rest
    }

    /// Returns the scope that allows only what both allow.
    pub(crate) fn intersect(self, other: ReadScope<'_>) -> Vec<u8> {
        let both = match (self == Self::ALL, other == Self::ALL) {
            (true, _) => other.0.to_vec(),
            (_, true) => self.0.to_vec(),
            _ => [self.0, b" | ", other.0].concat(),
        };
        if both.len() > BYTES_MAX {
            return Self::UNKNOWN.0.to_vec();
        }
        both
    }

    /// Returns whether a message that is stored under `name` may be read. For the stored copy of an MQTT message, the
    /// subject of its topic must be allowed, and neither subject denied.
    pub fn allows(self, name: &[u8]) -> bool {
        let original = mqtt_original(name);
        let denies = |denied: &[u8]| std::iter::once(name).chain(original).any(|name| subject::matches(denied, name));
        self.holds(|allowed| subject::matches(allowed, original.unwrap_or(name)), denies)
    }

    /// Returns false if no subject that matches `filter` may be read.
    pub fn may_allow(self, filter: &[u8]) -> bool {
        let filter = mqtt_original(filter).unwrap_or(filter);
        self.holds(|allowed| subject::overlap(allowed, filter), |denied| subject::covers(denied, filter))
    }

    /// Returns the status with which a read is rejected.
    pub fn rejection(self) -> &'static str {
        match self.words().any(|word| word == Self::UNKNOWN.0) {
            true => "403 Subscribe Permissions Of Reader Unknown",
            false => "403 Subscribe Permissions Violation For Stored Subject",
        }
    }

    fn words(self) -> impl Iterator<Item = &'a [u8]> {
        self.0.split(|&byte| byte == b' ')
    }

    /// Returns whether every permission set has an entry that `allows`, and none that `denies`.
    fn holds(self, allows: impl Fn(&[u8]) -> bool, denies: impl Fn(&[u8]) -> bool) -> bool {
        let mut is_allowed = false;
        for word in self.words() {
            match word {
                [b'+', filter @ ..] => is_allowed = is_allowed || allows(filter),
                [b'-', filter @ ..] if denies(filter) => return false,
                b"|" if !std::mem::take(&mut is_allowed) => return false,
                _ => {}
            }
        }
        is_allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::subjects::permissions::{Permissions, PermissionsSpec};
    use proptest::prelude::*;

    const ENTRY: &str = r"([ab*]\.){0,2}[ab*>]( q)?";
    const BLOCK: &str = "(NATS/1.0|Natsfleet-Reader: \\+>|A: b| |\r|\n|\r\n){0,10}";

    fn entries() -> impl Strategy<Value = Vec<Vec<u8>>> {
        prop::collection::vec(ENTRY.prop_map(String::into_bytes), 0..4)
    }

    proptest! {
        #[test]
        fn allows_what_a_subscription_may_receive(
            subscribe_allow in prop::option::of(entries()),
            subscribe_deny in entries(),
            name in r"([ab]\.){0,2}[ab]",
        ) {
            let spec = PermissionsSpec { subscribe_allow, subscribe_deny, ..PermissionsSpec::default() };
            let permissions = Permissions::compile(&spec).unwrap();
            let expected = permissions.can_subscribe(name.as_bytes(), None);
            prop_assert_eq!(permissions.read_scope().allows(name.as_bytes()), expected);
            prop_assert_eq!(permissions.read_scope().may_allow(name.as_bytes()), expected);
        }

        #[test]
        fn intersection_only_narrows(claimed in r"[-+|>ab? ]{0,12}", name in "[ab]") {
            let (claimed, own) = (ReadScope(claimed.as_bytes()), ReadScope(b"+a"));
            let expected = claimed.allows(name.as_bytes()) && name == "a";
            prop_assert_eq!(ReadScope(&claimed.intersect(own)).allows(name.as_bytes()), expected);
        }

        #[test]
        fn header_from_a_client_never_counts(block in BLOCK) {
            let (removed, appended) = (ReadScope::remove_from(block.as_bytes()), ReadScope(b"+a").append_to(block.as_bytes()));
            prop_assert_eq!(ReadScope::find(&removed), None);
            prop_assert_eq!(ReadScope::find(&appended), Some(ReadScope(b"+a")));
        }
    }

    #[test]
    fn oversized_scope_allows_nothing() {
        let large = "+a ".repeat(BYTES_MAX);
        assert_eq!(ReadScope::ALL.intersect(ReadScope(large.as_bytes())), ReadScope::UNKNOWN.0);
    }
}
