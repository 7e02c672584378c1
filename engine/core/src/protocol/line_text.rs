//! Text that goes into a header or a protocol line.
//!
//! CR and LF end a line for some parser, and a zero byte ends the text for a client in C. A client or a peer that chose text
//! with one of them could add a header or a protocol operation in the server's name.

use std::borrow::Cow;

use crate::protocol::scan::find_separator;

/// Text without CR, LF and zero bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LineText<'a>(Cow<'a, [u8]>);

impl<'a> LineText<'a> {
    /// Returns `None` if the text has a line break or a zero byte.
    #[inline]
    pub fn new(text: &'a [u8]) -> Option<Self> {
        memchr::memchr3(b'\r', b'\n', 0, text).is_none().then_some(Self(Cow::Borrowed(text)))
    }

    /// Percent-encodes what `new` refuses. It is for text that can no longer be refused, such as the subject of a stored
    /// message or a configuration that an earlier release has accepted.
    #[inline]
    pub fn escaped(text: &'a [u8]) -> Self {
        Self::new(text).unwrap_or_else(|| Self(Cow::Owned(percent_encode(text))))
    }

    /// Returns the text.
    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

#[cold]
fn percent_encode(text: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(text.len());
    for &byte in text {
        match byte {
            b'\r' => out.extend_from_slice(b"%0D"),
            b'\n' => out.extend_from_slice(b"%0A"),
            0 => out.extend_from_slice(b"%00"),
            _ => out.push(byte),
        }
    }
    out
}

/// Returns whether `text` stays one argument of a protocol line. An empty one is left out of the line.
#[inline]
pub fn is_argument(text: &[u8]) -> bool {
    find_separator(text, 0).is_none() || (LineText::new(text).is_some() && memchr::memchr2(b' ', b'\t', text).is_none())
}

/// Appends the parts as one line, each of them escaped.
#[inline]
pub fn push_line(out: &mut Vec<u8>, parts: &[&[u8]]) {
    let start = out.len();
    for part in parts {
        out.extend_from_slice(part);
    }
    // One search of the whole line is cheaper than one for each part.
    if let LineText(Cow::Owned(escaped)) = LineText::escaped(out.get(start..).unwrap_or_default()) {
        out.truncate(start);
        out.extend_from_slice(&escaped);
    }
    out.extend_from_slice(b"\r\n");
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_line_ends_only_at_its_end(text in "[a \r\n\\x00]{0,8}") {
            let mut out = b"NATS/1.0\r\n".to_vec();
            push_line(&mut out, &[b"Name: ", text.as_bytes()]);
            let value = text.replace('\r', "%0D").replace('\n', "%0A").replace('\0', "%00");
            prop_assert_eq!(out, format!("NATS/1.0\r\nName: {value}\r\n").into_bytes());
            prop_assert_eq!(LineText::new(text.as_bytes()).is_some(), value == text);
            prop_assert_eq!(is_argument(text.as_bytes()), text.bytes().all(|byte| byte == b'a'));
        }
    }
}
