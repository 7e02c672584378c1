//! The options of CONNECT, and a fast-path parser for that of an anonymous client.
//!
//! `parse` returns `None` for credentials, unexpected fields or types, and invalid option combinations. The control
//! plane handles those, so the fallback costs time but never bypasses authentication.

use std::borrow::Cow;
use std::fmt;

use serde::de::{self, Deserializer as _, IgnoredAny, MapAccess, Visitor};

/// Protocol options from a client's CONNECT.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConnectOptions {
    // The remaining fields are optional in Python.
    /// Acknowledge each accepted operation with `+OK`.
    pub verbose: bool,
    /// Validate publish subjects.
    pub pedantic: bool,
    /// Deliver the client's own messages to its subscriptions.
    pub echo: bool,
    /// Headers may be sent and received.
    pub headers: bool,
    /// Reply with status 503 to requests that have no subscribers.
    pub no_responders: bool,
}

impl Default for ConnectOptions {
    /// Returns the options of a client that never sends CONNECT.
    fn default() -> Self {
        Self { verbose: true, pedantic: true, echo: true, headers: false, no_responders: false }
    }
}

/// The CONNECT fields of an anonymous client.
#[derive(Debug, PartialEq)]
pub struct Connect<'a> {
    /// Protocol options.
    pub options: ConnectOptions,
    /// Protocol version, 0 or 1.
    pub protocol: u8,
    /// Client name.
    pub name: Cow<'a, str>,
    /// Client library language.
    pub lang: Cow<'a, str>,
    /// Client library version.
    pub version: Cow<'a, str>,
}

/// Parses a CONNECT. Returns `None` if the control plane must handle it.
pub fn parse(json: &[u8], headers_supported: bool) -> Option<Connect<'_>> {
    let mut reader = serde_json::Deserializer::from_slice(json);
    let connect = reader.deserialize_map(ConnectVisitor).ok()?;
    reader.end().ok()?;
    let headers = connect.options.headers && headers_supported;
    if connect.options.no_responders && !headers {
        return None;
    }
    Some(Connect { options: ConnectOptions { headers, ..connect.options }, ..connect })
}

struct ConnectVisitor;

/// Fields that identify a user. Many clients send them as empty strings, which are ignored.
const CREDENTIALS: [&str; 8] = ["user", "pass", "auth_token", "jwt", "sig", "nkey", "proxy_sig", "account"];

impl<'de> Visitor<'de> for ConnectVisitor {
    type Value = Connect<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a CONNECT object")
    }

    fn visit_map<M: MapAccess<'de>>(self, mut map: M) -> Result<Connect<'de>, M::Error> {
        let mut connect = Connect {
            options: ConnectOptions::default(),
            protocol: 0,
            name: Cow::default(),
            lang: Cow::default(),
            version: Cow::default(),
        };
        while let Some(CowStr(key)) = map.next_key()? {
            let options = &mut connect.options;
            match &*key {
                "verbose" => options.verbose = map.next_value()?,
                "pedantic" => options.pedantic = map.next_value()?,
                "echo" => options.echo = map.next_value()?,
                "headers" => options.headers = map.next_value()?,
                "no_responders" => options.no_responders = map.next_value()?,
                "tls_required" => drop(map.next_value::<bool>()?),
                "protocol" => match map.next_value()? {
                    protocol @ (0 | 1) => connect.protocol = protocol,
                    _ => return Err(de::Error::custom("unsupported protocol version")),
                },
                "name" => connect.name = map.next_value::<CowStr<'_>>()?.0,
                "lang" => connect.lang = map.next_value::<CowStr<'_>>()?.0,
                "version" => connect.version = map.next_value::<CowStr<'_>>()?.0,
                known if CREDENTIALS.contains(&known) => {
                    if !map.next_value::<CowStr<'_>>()?.0.is_empty() {
                        return Err(de::Error::custom("credentials"));
                    }
                }
                other if may_alias_known_field(other) => return Err(de::Error::custom("non-canonical field name")),
                _ => drop(map.next_value::<IgnoredAny>()?),
            }
        }
        Ok(connect)
    }
}

/// Returns true if `key` could name a known field. Names are case-insensitive, and some non-ASCII letters fold to
/// ASCII.
fn may_alias_known_field(key: &str) -> bool {
    const KNOWN: [&str; 11] = [
        "verbose",
        "pedantic",
        "echo",
        "headers",
        "no_responders",
        "tls_required",
        "protocol",
        "name",
        "lang",
        "version",
        "new_account",
    ];
    !key.is_ascii() || KNOWN.iter().chain(&CREDENTIALS).any(|known| known.eq_ignore_ascii_case(key))
}

/// A JSON string, borrowed unless it contains escapes.
struct CowStr<'a>(Cow<'a, str>);

impl<'de> de::Deserialize<'de> for CowStr<'de> {
    fn deserialize<D: de::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct CowStrVisitor;
        impl<'de> Visitor<'de> for CowStrVisitor {
            type Value = CowStr<'de>;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a string")
            }
            fn visit_borrowed_str<E>(self, text: &'de str) -> Result<CowStr<'de>, E> {
                Ok(CowStr(Cow::Borrowed(text)))
            }
            fn visit_str<E>(self, text: &str) -> Result<CowStr<'de>, E> {
                Ok(CowStr(Cow::Owned(text.to_owned())))
            }
        }
        deserializer.deserialize_str(CowStrVisitor)
    }
}

/// Appends a JSON string.
pub fn push_json_string(out: &mut Vec<u8>, text: &str) {
    // Writing a string to memory cannot fail.
    drop(serde_json::to_writer(out, text));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn typical_connect_is_parsed() {
        let json = br#"{"verbose":false,"pedantic":false,"tls_required":false,"user":"","name":"a\"b","lang":"go",
            "version":"1.2","protocol":1,"echo":true,"headers":true,"no_responders":true,"extra":{"a":[1]}}"#;
        let connect = parse(json, true).unwrap();
        assert_eq!((&*connect.name, &*connect.lang, connect.protocol), ("a\"b", "go", 1));
        assert!(!connect.options.verbose && connect.options.headers && connect.options.no_responders);
        let defaults = parse(b"{}", true).unwrap();
        assert!(
            defaults.options.verbose && defaults.options.pedantic && defaults.options.echo && !defaults.options.headers
        );
    }

    #[test]
    fn unusual_connect_falls_back_to_control_plane() {
        let unusual: [&[u8]; 14] = [
            br#"{"user":"a"}"#,
            br#"{"auth_token":"x"}"#,
            br#"{"protocol":2}"#,
            br#"{"Verbose":true}"#,
            br#"{"no_responders":true}"#,
            br#"{"verbose":1}"#,
            br#"{"name":null}"#,
            b"{",
            b"",
            b"null",
            b"[]",
            br#"{"new_account":true}"#,
            br#"{"account":"x"}"#,
            br#"{} x"#,
        ];
        for json in unusual {
            assert_eq!(parse(json, true), None, "{}", String::from_utf8_lossy(json));
        }
        assert_eq!(parse(br#"{"no_responders":true,"headers":true}"#, false), None);
        assert!(!parse(br#"{"headers":true}"#, false).unwrap().options.headers);
    }
}
