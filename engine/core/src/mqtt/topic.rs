//! Converts between topics and subjects.
//!
//! As in nats-server, a level becomes a token, an empty level becomes `/`, and a dot becomes `//`. A space becomes `+`,
//! which no topic name can contain.

use crate::mqtt::codec::is_text;
use crate::subjects::reserved::is_router_queue;
use crate::subjects::subject;

/// Subjects of the server's own MQTT traffic. Clients can neither publish nor subscribe to them.
pub const RESERVED_PREFIX: &[u8] = b"$MQTT.";
const SHARED_PREFIX: &[u8] = b"$share/";
pub(crate) const EMPTY: &str = "the topic is empty";
pub(crate) const MISPLACED_WILDCARD: &str = "the topic has a misplaced wildcard";

/// Appends the subject of a topic name. The error says why there is none.
#[inline]
pub fn push_subject(topic: &[u8], out: &mut Vec<u8>) -> Result<(), &'static str> {
    push_levels(topic, false, out)
}

fn push_levels(topic: &[u8], is_filter: bool, out: &mut Vec<u8>) -> Result<(), &'static str> {
    if topic.is_empty() {
        return Err(EMPTY);
    }
    let start = out.len();
    let mut levels = topic.split(|&byte| byte == b'/').peekable();
    while let Some(level) = levels.next() {
        let is_last = levels.peek().is_none();
        match level {
            b"" => out.push(b'/'),
            b"+" | b">" if is_filter => out.push(b'*'),
            b"#" if is_filter && is_last => out.push(b'>'),
            _ if level.iter().all(|byte| !matches!(byte, b'.' | b' ' | b'+' | b'#')) => out.extend_from_slice(level),
            _ => {
                for &byte in level {
                    match byte {
                        b'.' => out.extend_from_slice(b"//"),
                        b' ' => out.push(b'+'),
                        b'+' | b'#' => return Err(MISPLACED_WILDCARD),
                        _ => out.push(byte),
                    }
                }
            }
        }
        if !is_last {
            out.push(b'.');
        }
    }
    match out.get(start..).is_some_and(|subject| subject.starts_with(RESERVED_PREFIX)) {
        true => Err("topics below $MQTT are reserved"),
        false => Ok(()),
    }
}

/// Appends the topic name of a subject. Returns false if it is not a valid topic name.
#[inline]
pub fn push_topic(subject: &[u8], out: &mut Vec<u8>) -> bool {
    let start = out.len();
    if subject.iter().all(|&byte| matches!(byte, b'!'..=b'~') & !matches!(byte, b'/' | b'+' | b'#')) {
        out.extend(subject.iter().map(|&byte| if byte == b'.' { b'/' } else { byte }));
        return !subject.is_empty() && subject.len() <= usize::from(u16::MAX);
    }
    for (at, token) in subject::tokens(subject).enumerate() {
        if at > 0 {
            out.push(b'/');
        }
        let mut rest = if token == b"/" { &[] } else { token };
        while let Some((&byte, after)) = rest.split_first() {
            let (byte, after) = rest.strip_prefix(b"//").map_or((byte, after), |after| (b'.', after));
            out.push(if byte == b'+' { b' ' } else { byte });
            rest = after;
        }
    }
    let topic = out.get(start..).unwrap_or(&[]);
    (1..=usize::from(u16::MAX)).contains(&topic.len()) && is_text(topic) && !topic.contains(&b'#')
}

/// Checks the syntax that the specification requires of a filter. Only MQTT 5 has a syntax for shared subscriptions.
pub(crate) fn check_filter(filter: &[u8], has_sharing: bool) -> Result<(), &'static str> {
    let filter = if has_sharing { split_shared(filter)?.1 } else { filter };
    let is_valid = |(from_end, level): (usize, &[u8])| {
        level == b"+" || (level == b"#" && from_end == 0) || memchr::memchr2(b'+', b'#', level).is_none()
    };
    match filter.rsplit(|&byte| byte == b'/').enumerate().all(is_valid) {
        _ if filter.is_empty() => Err(EMPTY),
        true => Ok(()),
        false => Err(MISPLACED_WILDCARD),
    }
}

/// Splits `$share/<group>/<filter>`. An ordinary filter has no group.
fn split_shared(filter: &[u8]) -> Result<(Option<&[u8]>, &[u8]), &'static str> {
    let Some(rest) = filter.strip_prefix(SHARED_PREFIX) else { return Ok((None, filter)) };
    let mut parts = rest.splitn(2, |&byte| byte == b'/');
    let group = parts.next().filter(|group| !group.is_empty() && memchr::memchr2(b'+', b'#', group).is_none());
    Ok((Some(group.ok_or("the share name is invalid")?), parts.next().unwrap_or(&[])))
}

/// The levels of a filter that are `*` or `>`, as bits by position. MQTT matches them literally. A subject cannot say
/// that, so the filter's subject has a wildcard there, and each message is checked.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Literals {
    stars: u32,
    arrows: u32,
}

impl Literals {
    fn find(filter: &[u8]) -> Result<Self, &'static str> {
        let mut found = Self::default();
        for (level, at) in filter.split(|&byte| byte == b'/').zip(0..) {
            let bits = match level {
                b"*" => &mut found.stars,
                b">" => &mut found.arrows,
                _ => continue,
            };
            *bits |= 1u32.checked_shl(at).ok_or("only the first 32 levels of a filter can be * or >")?;
        }
        Ok(found)
    }

    #[inline]
    pub(crate) fn match_subject(self, subject: &[u8]) -> bool {
        let matches = |(token, at): (&[u8], u32)| {
            (self.stars >> at & 1 == 0 || token == b"*") && (self.arrows >> at & 1 == 0 || token == b">")
        };
        self == Self::default() || subject::tokens(subject).zip(0..u32::BITS).all(matches)
    }
}

/// A topic filter in terms of subjects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Filter {
    subject: Box<[u8]>,
    group: Option<Box<[u8]>>,
    literals: Literals,
}

impl Filter {
    /// Parses a filter, which may have the form `$share/<group>/<filter>`.
    pub fn parse(filter: &[u8]) -> Result<Self, &'static str> {
        let (group, filter) = split_shared(filter)?;
        if group.is_some_and(|group| group == b"_sys_" || is_router_queue(group)) {
            return Err("the share name is reserved");
        }
        let group = group.map(|name| name.iter().map(|&byte| if byte == b' ' { b'+' } else { byte }).collect());
        let mut subject = Vec::new();
        push_levels(filter, true, &mut subject)?;
        if !subject::is_valid_filter(&subject) {
            return Err("the filter is not a valid subject");
        }
        Ok(Self { subject: subject.into(), group, literals: Literals::find(filter)? })
    }

    /// The subject with the filter's wildcards.
    pub fn subject(&self) -> &[u8] {
        &self.subject
    }

    /// For `a/#`, the subject `a`, which `a.>` does not match.
    pub fn parent(&self) -> Option<&[u8]> {
        self.subject.strip_suffix(b".>")
    }

    /// The subject and, if there is one, the parent.
    pub fn subjects(&self) -> impl Iterator<Item = &[u8]> {
        std::iter::once(self.subject()).chain(self.parent())
    }

    /// The queue group of a shared subscription.
    pub fn group(&self) -> Option<&[u8]> {
        self.group.as_deref()
    }

    pub(crate) fn literals(&self) -> Literals {
        self.literals
    }

    /// Whether a message on this subject is for the filter.
    pub fn matches(&self, subject: &[u8]) -> bool {
        !hides(&self.subject, subject)
            && self.literals.match_subject(subject)
            && self.subjects().any(|filter| subject::matches(filter, subject))
    }
}

/// A wildcard in the first level does not match a topic that starts with `$`.
#[inline]
pub(crate) fn hides(filter: &[u8], subject: &[u8]) -> bool {
    subject.first() == Some(&b'$') && filter.first() != Some(&b'$')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topics_map_to_the_subjects_of_nats_server_and_back() {
        for (topic, subject) in [
            ("foo/bar", "foo.bar"),
            ("/foo", "/.foo"),
            ("foo/", "foo./"),
            ("foo//bar", "foo./.bar"),
            ("/", "/./"),
            ("//", "/././"),
            ("a.b", "a//b"),
            (".", "//"),
            ("a./../é", "a//.////.é"),
            ("living room/ /a. b", "living+room.+.a//+b"),
        ] {
            let (mut forward, mut back) = (Vec::new(), Vec::new());
            assert_eq!(push_subject(topic.as_bytes(), &mut forward), Ok(()));
            assert!(push_topic(subject.as_bytes(), &mut back));
            assert_eq!((&forward[..], &back[..]), (subject.as_bytes(), topic.as_bytes()));
        }
    }

    #[test]
    fn invalid_names_have_no_counterpart() {
        for topic in ["", "a/+", "#", "$MQTT/msgs/a"] {
            assert!(push_subject(topic.as_bytes(), &mut Vec::new()).is_err(), "{topic}");
        }
        for subject in [&b"a.#"[..], b"a#", b"\xff", b"/", b"a\x01"] {
            assert!(!push_topic(subject, &mut Vec::new()), "{subject:?}");
        }
    }

    #[test]
    fn filters_follow_mqtt_matching() {
        let matches =
            |filter: &str, subject: &str| Filter::parse(filter.as_bytes()).unwrap().matches(subject.as_bytes());
        assert!(
            matches("a/#", "a") && matches("a/#", "a.b.c") && matches("+/+", "/.a") && matches("$share/g/a/+", "a.b")
        );
        assert!(
            matches("a/*/>/#", "a.*.>")
                && !matches("a/*", "a.b")
                && !matches("a/>", "a.*")
                && matches("a b/+", "a+b.c")
        );
        assert!(!matches("#", "$SYS.a") && !matches("+/a", "$SYS.a") && matches("$SYS/#", "$SYS.a"));
        for filter in ["a/#/b", "a+", "a#", "", "$share/g", "$share//a", "$share/+/a", "$share/_sys_/a"] {
            assert!(Filter::parse(filter.as_bytes()).is_err(), "{filter}");
        }
    }
}
