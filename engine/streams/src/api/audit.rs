//! Encodes the audit advisory of an API request, whether the engine or the control plane answered it.

use natsfleet_core::collections::hash::Rng;
use natsfleet_core::protocol::requester_header::find_requester;
use serde::Deserialize;

use crate::encoding::json::{push_string, Fields};

/// The subject of audit advisories.
pub const AUDIT_SUBJECT: &str = "$JS.EVENT.ADVISORY.API";
const ID_ALPHABET: &[u8; 62] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
const ID_CHARS: usize = 22;

/// An answered request.
#[derive(Debug, Clone, Copy)]
pub struct AuditedRequest<'a> {
    /// The name of the account. It stands for a client that no router has identified.
    pub account: &'a str,
    /// The request's subject.
    pub subject: &'a [u8],
    /// The request's header block.
    pub headers: &'a [u8],
    /// The request's payload.
    pub body: &'a [u8],
    /// The response's payload.
    pub response: &'a [u8],
}

/// The value of the requester header.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Client {
    start: String,
    host: String,
    id: u64,
    acc: Option<String>,
    svc: String,
    user: String,
    name: String,
    lang: String,
    ver: String,
    rtt: u64,
    server: String,
    cluster: String,
    issuer_key: String,
    name_tag: String,
    tags: Vec<String>,
    kind: String,
    client_type: String,
}

/// Encodes the advisories of one server.
#[derive(Debug)]
pub struct AuditEncoder {
    server: String,
    domain: String,
    rng: Rng,
    /// The latest requester header and its `client` object, which is empty if the header is invalid.
    requester: Vec<u8>,
    client: Vec<u8>,
}

impl AuditEncoder {
    /// Creates an encoder. `domain` may be empty, and `seed` determines the IDs.
    pub fn new(server: String, domain: String, seed: u64) -> Self {
        Self { server, domain, rng: Rng::new(seed), requester: Vec::new(), client: Vec::new() }
    }

    /// Appends the advisory's JSON.
    pub fn push(&mut self, out: &mut Vec<u8>, request: &AuditedRequest<'_>, now_ns: i64) {
        let requester = find_requester(request.headers).unwrap_or_default();
        if requester != self.requester {
            requester.clone_into(&mut self.requester);
            self.client = encode_client(requester).unwrap_or_default();
        }
        let id = draw_advisory_id(&mut self.rng);
        let mut fields = Fields(out);
        fields.string(r#"{"type":"io.nats.jetstream.advisory.v1.api_audit","id":"#, &id);
        fields.time(r#","timestamp":"#, now_ns).string(r#","server":"#, self.server.as_bytes()).raw(r#","client":"#);
        if self.client.is_empty() {
            fields.string(r#"{"acc":"#, request.account.as_bytes()).raw("}");
        }
        fields.0.extend_from_slice(&self.client);
        fields.string(r#","subject":"#, request.subject);
        if !request.body.is_empty() {
            fields.string(r#","request":"#, request.body);
        }
        fields.string(r#","response":"#, request.response);
        if !self.domain.is_empty() {
            fields.string(r#","domain":"#, self.domain.as_bytes());
        }
        fields.raw("}");
    }
}

/// Returns a random ID for an advisory.
pub(super) fn draw_advisory_id(rng: &mut Rng) -> [u8; ID_CHARS] {
    std::array::from_fn(|_| ID_ALPHABET[rng.below(62) as usize])
}

/// Returns the fields that are set, in nats-server's order.
fn encode_client(requester: &[u8]) -> Option<Vec<u8>> {
    let client: Client = serde_json::from_slice(requester).ok()?;
    let text = |value: &String| {
        let mut out = Vec::new();
        push_string(&mut out, value.as_bytes());
        out
    };
    let number = |value: u64| value.to_string().into_bytes();
    let tags: Vec<Vec<u8>> = client.tags.iter().map(text).collect();
    let fields = [
        ("start", text(&client.start)),
        ("host", text(&client.host)),
        ("id", number(client.id)),
        ("acc", text(client.acc.as_ref()?)),
        ("svc", text(&client.svc)),
        ("user", text(&client.user)),
        ("name", text(&client.name)),
        ("lang", text(&client.lang)),
        ("ver", text(&client.ver)),
        ("rtt", number(client.rtt)),
        ("server", text(&client.server)),
        ("cluster", text(&client.cluster)),
        ("issuer_key", text(&client.issuer_key)),
        ("name_tag", text(&client.name_tag)),
        ("tags", [b"[", &tags.join(&b',')[..], b"]"].concat()),
        ("kind", text(&client.kind)),
        ("client_type", text(&client.client_type)),
    ];
    let set = fields.iter().filter(|(key, value)| *key == "acc" || !matches!(&value[..], b"\"\"" | b"0" | b"[]"));
    let set: Vec<Vec<u8>> = set.map(|(key, value)| [b"\"", key.as_bytes(), b"\":", value].concat()).collect();
    Some([b"{", &set.join(&b',')[..], b"}"].concat())
}
