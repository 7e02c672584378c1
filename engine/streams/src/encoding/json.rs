//! Writes JSON in the format of the control plane's `encode_json`, which escapes HTML as Go does.

use super::times::{push_time, UNSET};

/// Writes a quoted string. Invalid UTF-8 is replaced.
pub(crate) fn push_string(out: &mut Vec<u8>, text: &[u8]) {
    const IS_SPECIAL: [bool; 256] = {
        let (mut table, mut byte) = ([false; 256], 0);
        while byte < 256 {
            table[byte] = matches!(byte as u8, 0..0x20 | b'"' | b'\\' | b'<' | b'>' | b'&' | 0xe2);
            byte += 1;
        }
        table
    };
    let valid = std::str::from_utf8(text).map_or_else(|_| String::from_utf8_lossy(text), Into::into);
    let mut rest = valid.as_bytes();
    out.reserve(rest.len() + rest.len() / 4 + 2);
    out.push(b'"');
    while let Some(at) = rest.iter().position(|&byte| IS_SPECIAL[usize::from(byte)]) {
        out.extend_from_slice(&rest[..at]);
        let byte = rest[at];
        rest = &rest[at + 1..];
        match (byte, rest) {
            (b'"' | b'\\', _) => out.extend_from_slice(&[b'\\', byte]),
            (8..=10 | 12 | 13, _) => out.extend_from_slice(&[b'\\', b"btn fr"[usize::from(byte) - 8]]),
            (0xe2, [0x80, last @ (0xa8 | 0xa9), after @ ..]) => {
                out.extend_from_slice(if *last == 0xa8 { b"\\u2028" } else { b"\\u2029" });
                rest = after;
            }
            (0xe2, _) => out.push(byte),
            _ => {
                let digit = |nibble: u8| b"0123456789abcdef"[usize::from(nibble)];
                out.extend_from_slice(&[b'\\', b'u', b'0', b'0', digit(byte >> 4), digit(byte & 15)]);
            }
        }
    }
    out.extend_from_slice(rest);
    out.push(b'"');
}

/// A long list or map that the control plane passes on without decoding it.
#[derive(Debug, PartialEq, Eq)]
pub struct EncodedJson(pub Vec<u8>);

impl EncodedJson {
    /// Puts brackets around `items`, each of which follows a comma. Returns `None` if there are none.
    pub(crate) fn enclose(mut items: Vec<u8>, [open, close]: [u8; 2]) -> Option<Self> {
        *items.first_mut()? = open;
        items.push(close);
        Some(Self(items))
    }
}

impl serde::Serialize for EncodedJson {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let raw: &serde_json::value::RawValue = serde_json::from_slice(&self.0).map_err(serde::ser::Error::custom)?;
        raw.serialize(serializer)
    }
}

/// Appends fields to an object. Each `key` is the complete text before the value, such as `,"seq":`.
pub(crate) struct Fields<'a>(pub &'a mut Vec<u8>);

impl Fields<'_> {
    pub fn raw(&mut self, text: &str) -> &mut Self {
        self.0.extend_from_slice(text.as_bytes());
        self
    }

    pub fn number(&mut self, key: &str, value: impl itoa::Integer) -> &mut Self {
        self.raw(key).raw(itoa::Buffer::new().format(value))
    }

    pub fn string(&mut self, key: &str, value: &[u8]) -> &mut Self {
        push_string(self.raw(key).0, value);
        self
    }

    /// Writes a value whose strings need no HTML escapes.
    pub fn value(&mut self, key: &str, value: &impl serde::Serialize) -> &mut Self {
        // Writing to a vector cannot fail.
        _ = serde_json::to_writer(&mut *self.raw(key).0, value);
        self
    }

    /// `i64::MIN` becomes [`UNSET`].
    pub fn time(&mut self, key: &str, time_ns: i64) -> &mut Self {
        self.raw(key).raw("\"");
        match time_ns {
            i64::MIN => self.0.extend_from_slice(UNSET.as_bytes()),
            _ => push_time(self.0, time_ns),
        }
        self.raw("\"")
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::push_string;

    proptest! {
        #[test]
        fn strings_match_serde_except_for_html(text in "[\\x00-\\x7f\u{2027}-\u{202a}é]{0,40}") {
            let mut expected = serde_json::to_string(&text).unwrap();
            for special in ['<', '>', '&', '\u{2028}', '\u{2029}'] {
                expected = expected.replace(special, &format!("\\u{:04x}", special as u32));
            }
            let mut out = Vec::new();
            push_string(&mut out, text.as_bytes());
            prop_assert_eq!(out, expected.into_bytes());
        }
    }
}
