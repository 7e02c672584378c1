//! Classifies JetStream API requests by subject, as far as the engine needs to.

/// What a request asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ApiTarget<'a> {
    /// `STREAM.INFO`.
    StreamInfo,
    /// `CONSUMER.INFO` of this consumer.
    ConsumerInfo(&'a [u8]),
    /// `STREAM.MSG.GET`.
    MessageGet,
    /// Another request that the stream's leader answers.
    Stream,
    /// Account info, or the names or list of streams, which the meta leader answers.
    Account,
    /// `META.RESCUE`, which needs no leader.
    EveryNode,
    /// Any other request, which the meta leader answers.
    Other,
}

/// A subject under `$JS.API.` or `$JS.<domain>.API.`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ApiSubject<'a> {
    /// The API prefix with its final dot.
    pub prefix: &'a [u8],
    /// What the request asks for.
    pub target: ApiTarget<'a>,
    /// The stream's name. Empty unless the stream's leader answers.
    pub stream: &'a [u8],
    /// The stream that the meta leader creates, updates or deletes. Otherwise it is empty.
    pub assigned_stream: &'a [u8],
    /// False for the requests that are known to change nothing.
    pub is_change: bool,
}

impl<'a> ApiSubject<'a> {
    /// Returns `None` if the subject is not in the API.
    pub fn parse(subject: &'a [u8]) -> Option<Self> {
        let rest = subject.strip_prefix(b"$JS.")?;
        let after_domain = || rest.get(memchr::memchr(b'.', rest)?..)?.strip_prefix(b".API.");
        let request = rest.strip_prefix(b"API.").or_else(after_domain)?;
        let mut tokens = request.splitn(5, |&byte| byte == b'.');
        let tokens: [_; 5] = std::array::from_fn(|_| tokens.next());
        let (target, stream): (_, &[u8]) = match tokens {
            [Some(b"STREAM"), Some(b"INFO"), Some(stream), None, _] => (ApiTarget::StreamInfo, stream),
            [Some(b"STREAM"), Some(b"MSG"), Some(b"GET"), Some(stream), None] => (ApiTarget::MessageGet, stream),
            [Some(b"CONSUMER"), Some(b"INFO"), Some(stream), Some(name), None] => {
                (ApiTarget::ConsumerInfo(name), stream)
            }
            [Some(b"CONSUMER"), Some(b"DURABLE" | b"LEADER" | b"PEER"), Some(_), Some(stream), _]
            | [Some(b"CONSUMER"), Some(_), Some(stream), ..]
            | [Some(b"STREAM"), Some(b"MSG" | b"LEADER"), Some(_), Some(stream), None]
            | [Some(b"STREAM"), Some(b"PURGE" | b"SNAPSHOT" | b"IMPORT" | b"EXPORT"), Some(stream), None, _] => {
                (ApiTarget::Stream, stream)
            }
            [Some(b"META"), Some(b"RESCUE"), None, ..] => (ApiTarget::EveryNode, b""),
            [Some(b"INFO"), None, ..] | [Some(b"STREAM"), Some(b"NAMES" | b"LIST"), None, ..] => {
                (ApiTarget::Account, b"")
            }
            _ => (ApiTarget::Other, b""),
        };
        let assigned_stream: &[u8] = match tokens {
            [Some(b"STREAM"), Some(b"CREATE" | b"UPDATE" | b"DELETE"), Some(stream), None, _] => stream,
            _ => b"",
        };
        let is_change = matches!(target, ApiTarget::Stream | ApiTarget::EveryNode | ApiTarget::Other)
            && !matches!(tokens[1], Some(b"NAMES" | b"LIST" | b"SNAPSHOT" | b"EXPORT" | b"PLAN"));
        Some(Self { prefix: subject.get(..subject.len() - request.len())?, target, stream, assigned_stream, is_change })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subjects_are_classified_under_both_prefixes() {
        for (request, target, stream) in [
            ("STREAM.INFO.S", ApiTarget::StreamInfo, "S"),
            ("STREAM.INFO.S.x", ApiTarget::Other, ""),
            ("STREAM.MSG.GET.S", ApiTarget::MessageGet, "S"),
            ("STREAM.MSG.DELETE.S", ApiTarget::Stream, "S"),
            ("STREAM.PURGE.S", ApiTarget::Stream, "S"),
            ("STREAM.DELETE.S", ApiTarget::Other, ""),
            ("META.RESCUE", ApiTarget::EveryNode, ""),
            ("CONSUMER.INFO.S.C", ApiTarget::ConsumerInfo(b"C"), "S"),
            ("CONSUMER.INFO.S", ApiTarget::Stream, "S"),
            ("CONSUMER.CREATE.S.C.a.b", ApiTarget::Stream, "S"),
            ("CONSUMER.LEADER.STEPDOWN.S.C", ApiTarget::Stream, "S"),
            ("INFO", ApiTarget::Account, ""),
            ("STREAM.LIST", ApiTarget::Account, ""),
        ] {
            for prefix in ["$JS.API.", "$JS.hub.API."] {
                let subject = format!("{prefix}{request}");
                let parsed = ApiSubject::parse(subject.as_bytes()).unwrap();
                assert_eq!(
                    (parsed.prefix, parsed.target, parsed.stream),
                    (prefix.as_bytes(), target, stream.as_bytes())
                );
                let is_read = ["INFO", "GET", "LIST"].iter().any(|verb| request.contains(verb));
                let is_malformed = ["STREAM.INFO.S.x", "CONSUMER.INFO.S"].contains(&request);
                assert_eq!(parsed.is_change, !is_read || is_malformed, "{request}");
                assert_eq!(parsed.assigned_stream == b"S", request == "STREAM.DELETE.S");
            }
        }
        assert_eq!(ApiSubject::parse(b"$JS.EVENT.ADVISORY.API"), None);
    }
}
