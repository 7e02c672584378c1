//! String quoting compatible with Go's `%q`.
//!
//! Subjects and queue names are quoted in `-ERR` and log lines so that untrusted bytes cannot inject line breaks. The
//! control plane has an equivalent implementation, tested with the same examples.

use std::io::Write;

/// Appends `text` between double quotes, with quotes, backslashes and everything unprintable escaped.
pub fn push_quoted(out: &mut Vec<u8>, text: &[u8]) {
    out.push(b'"');
    if text.iter().all(|&b| is_plain(b)) {
        out.extend_from_slice(text);
    } else {
        push_escaped(out, text);
    }
    out.push(b'"');
}

/// Like `push_quoted`, but allocates a `String`. Not for the hot path.
pub fn quoted(text: &[u8]) -> String {
    let mut out = Vec::new();
    push_quoted(&mut out, text);
    String::from_utf8_lossy(&out).into_owned()
}

fn is_plain(b: u8) -> bool {
    (0x20..0x7f).contains(&b) && b != b'"' && b != b'\\'
}

fn push_escaped(out: &mut Vec<u8>, text: &[u8]) {
    for chunk in text.utf8_chunks() {
        for c in chunk.valid().chars() {
            push_char(out, c);
        }
        for &b in chunk.invalid() {
            let _ = write!(out, "\\x{b:02x}"); // writing to a Vec cannot fail
        }
    }
}

fn push_char(out: &mut Vec<u8>, c: char) {
    let short = match c {
        '"' | '\\' => Some(c),
        '\x07' => Some('a'),
        '\x08' => Some('b'),
        '\x0c' => Some('f'),
        '\n' => Some('n'),
        '\r' => Some('r'),
        '\t' => Some('t'),
        '\x0b' => Some('v'),
        _ => None,
    };
    let code = u32::from(c);
    // Writing to a Vec cannot fail.
    let _ = match short {
        Some(letter) => write!(out, "\\{letter}"),
        None if code < 0x20 || code == 0x7f => write!(out, "\\x{code:02x}"),
        None if is_printable(c) => write!(out, "{c}"),
        None if code < 0x1_0000 => write!(out, "\\u{code:04x}"),
        None => write!(out, "\\U{code:08x}"),
    };
}

/// Uses the standard library's definition of printable. A letter is prepended because `escape_debug` escapes a leading
/// combining mark.
fn is_printable(c: char) -> bool {
    c.is_ascii() || {
        let text = String::from_iter(['a', c]);
        text.escape_debug().eq(text.chars())
    }
}

#[cfg(test)]
mod tests {
    use super::quoted;

    #[test]
    fn quoting_matches_go() {
        assert_eq!(quoted(b"a.b"), r#""a.b""#);
        assert_eq!(quoted("x.é\"\\\u{a0}\u{301}\u{200b}\x01".as_bytes()), "\"x.é\\\"\\\\\\u00a0\u{301}\\u200b\\x01\"");
        assert_eq!(quoted(b"x.\xff\xc3"), r#""x.\xff\xc3""#);
        assert_eq!(quoted(b"\x07\x08\x0c\n\r\t\x0b\x7f"), r#""\a\b\f\n\r\t\v\x7f""#);
        assert_eq!(quoted("\u{e0001}".as_bytes()), r#""\U000e0001""#);
    }
}
