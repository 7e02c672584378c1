//! Converts between topics and subjects as nats-server does.
//!
//! A level becomes a token. An empty level becomes `/`, and a dot becomes `//`.

use crate::mqtt::codec::is_text;
use crate::subjects::reserved::THROTTLE_QUEUE;
use crate::subjects::subject;

/// Subjects of the server's own MQTT traffic. Clients can neither publish nor subscribe to them.
pub const RESERVED_PREFIX: &[u8] = b"$MQTT.";
const SHARED_PREFIX: &[u8] = b"$share/";

/// Appends the subject of a topic name. The error says why there is none.
#[inline]
pub fn push_subject(topic: &[u8], out: &mut Vec<u8>) -> Result<(), &'static str> {
    push_levels(topic, false, out)
}

fn push_levels(topic: &[u8], is_filter: bool, out: &mut Vec<u8>) -> Result<(), &'static str> {
    if topic.is_empty() {
        return Err("the topic is empty");
    }
    let start = out.len();
    let mut levels = topic.split(|&byte| byte == b'/').peekable();
    while let Some(level) = levels.next() {
        let is_last = levels.peek().is_none();
        match level {
            b"" => out.push(b'/'),
            b"+" if is_filter => out.push(b'*'),
            b"#" if is_filter && is_last => out.push(b'>'),
            _ if level.iter().all(|byte| !matches!(byte, b'.' | b' ' | b'+' | b'#')) => out.extend_from_slice(level),
            _ => {
                for &byte in level {
                    match byte {
                        b'.' => out.extend_from_slice(b"//"),
                        b' ' => return Err("a topic cannot contain a space"),
                        b'+' | b'#' => return Err("the topic has a misplaced wildcard"),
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
            out.push(byte);
            rest = after;
        }
    }
    let topic = out.get(start..).unwrap_or(&[]);
    (1..=usize::from(u16::MAX)).contains(&topic.len()) && is_text(topic) && memchr::memchr2(b'+', b'#', topic).is_none()
}

/// A topic filter in terms of subjects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Filter {
    subject: Box<[u8]>,
    group: Option<Box<[u8]>>,
}

impl Filter {
    /// Parses a filter, which may have the form `$share/<group>/<filter>`.
    pub fn parse(filter: &[u8]) -> Result<Self, &'static str> {
        let (group, filter) = match filter.strip_prefix(SHARED_PREFIX) {
            None => (None, filter),
            Some(rest) => {
                let mut parts = rest.splitn(2, |&byte| byte == b'/');
                let group = parts.next().filter(|group| is_group(group)).ok_or("the share name is invalid")?;
                (Some(group.into()), parts.next().unwrap_or(&[]))
            }
        };
        let mut subject = Vec::new();
        push_levels(filter, true, &mut subject)?;
        if !subject::is_valid(&subject) || subject::tokens(&subject).nth(subject::TOKENS_MAX).is_some() {
            return Err("the filter is not a valid subject");
        }
        Ok(Self { subject: subject.into(), group })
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

    /// Whether a message on this subject is for the filter.
    pub fn matches(&self, subject: &[u8]) -> bool {
        !hides(&self.subject, subject) && self.subjects().any(|filter| subject::matches(filter, subject))
    }
}

/// A wildcard in the first level does not match a topic that starts with `$`.
#[inline]
pub(crate) fn hides(filter: &[u8], subject: &[u8]) -> bool {
    subject.first() == Some(&b'$') && filter.first() != Some(&b'$')
}

fn is_group(name: &[u8]) -> bool {
    let is_reserved = name == b"_sys_" || name == THROTTLE_QUEUE;
    !name.is_empty() && !is_reserved && !name.iter().any(|byte| matches!(byte, b' ' | b'+' | b'#'))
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
        ] {
            let (mut forward, mut back) = (Vec::new(), Vec::new());
            assert_eq!(push_subject(topic.as_bytes(), &mut forward), Ok(()));
            assert!(push_topic(subject.as_bytes(), &mut back));
            assert_eq!((&forward[..], &back[..]), (subject.as_bytes(), topic.as_bytes()));
        }
    }

    #[test]
    fn invalid_names_have_no_counterpart() {
        for topic in ["", "a b", "a/+", "#", "$MQTT/msgs/a"] {
            assert!(push_subject(topic.as_bytes(), &mut Vec::new()).is_err(), "{topic}");
        }
        for subject in [&b"a.+"[..], b"a#", b"\xff", b"/", b"a\x01"] {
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
        assert!(!matches("#", "$SYS.a") && !matches("+/a", "$SYS.a") && matches("$SYS/#", "$SYS.a"));
        for filter in ["a/#/b", "a+", "a#", "", "$share/g", "$share//a", "$share/+/a", "$share/_sys_/a", "a/>/b"] {
            assert!(Filter::parse(filter.as_bytes()).is_err(), "{filter}");
        }
    }
}
