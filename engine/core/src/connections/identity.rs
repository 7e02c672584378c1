//! Describes a connection in message traces and JetStream advisories, from the metadata that the control plane set.

use jiff::Timestamp;
use serde_json::{Map, Value};

use crate::accounts::Account;
use crate::connections::Conn;
use crate::monitoring::TracedConn;
use crate::protocol::publisher_header::Stamp;
use crate::protocol::ConnKind;

/// Metadata keys, each with its name in the `client` object of an advisory.
const CLIENT_FIELDS: [(&str, &str); 9] = [
    ("ip", "host"),
    ("user", "user"),
    ("name", "name"),
    ("lang", "lang"),
    ("version", "ver"),
    ("issuer", "issuer_key"),
    ("user_name", "name_tag"),
    ("tags", "tags"),
    ("mqtt_client", "client_id"),
];

impl Conn {
    fn parsed_metadata(&self) -> Map<String, Value> {
        let json = self.admission.remote.as_ref().map_or(&self.admission.metadata, |remote| &remote.metadata);
        serde_json::from_slice(json).unwrap_or_default()
    }

    /// An enrolled site may not publish to a trace destination.
    pub(crate) fn supports_tracing(&self) -> bool {
        self.admission.options.headers
            && !self.is_enrolled_site()
            && self.admission.remote.as_ref().is_some_and(|remote| remote.traces)
    }

    /// Whether API requests on this connection carry the requester's identity.
    pub(crate) fn identifies_requesters(&self) -> bool {
        let is_trusted = self.admission.remote.as_ref().is_some_and(|remote| remote.identifies_requesters);
        self.kind.is_role_link() || (is_trusted && self.admission.options.headers && !self.is_enrolled_site())
    }

    /// Whether the stamps in this server's or role's messages are kept.
    #[inline]
    pub(crate) fn verifies_stamps(&self) -> bool {
        self.kind.is_role_link() || self.admission.remote.as_ref().is_some_and(|remote| remote.verifies_stamps)
    }

    /// Whether the peer marks and reads the shares of deliveries.
    #[inline]
    pub(crate) fn returns_deliveries(&self) -> bool {
        self.kind == ConnKind::Sibling || self.admission.remote.as_ref().is_some_and(|remote| remote.returns_deliveries)
    }

    /// Whether the peer sends and answers checks for new interest, although it follows no claims.
    pub(crate) fn confirms_interest(&self) -> bool {
        self.kind == ConnKind::Sibling || (self.kind.is_leaf() && self.admission.leaf.confirms_interest)
    }

    /// Whether the `Nats-Request-Info` in the messages of this leafnode connection is believed. A server in the system
    /// account is a part of the deployment, and names the requesters of other accounts there.
    #[inline]
    pub(crate) fn vouches_for_requesters(&self) -> bool {
        self.admission.leaf.is_dialed_hub || self.admission.system
    }

    /// Returns the stamp for its messages, if they get one. `account` is the connection's own.
    #[inline]
    pub(crate) fn stamp<'a>(&'a self, account: &'a Account) -> Option<Stamp<'a>> {
        let prefix = account.stamp_prefix.as_deref()?;
        let is_publisher = self.kind == ConnKind::Client || (self.kind.is_leaf() && !self.verifies_stamps());
        is_publisher.then_some(Stamp { account: prefix, login: &self.admission.publisher })
    }

    pub(crate) fn traced(&self, error: &str) -> TracedConn {
        let name = match &self.admission.remote {
            Some(remote) => remote.name.clone(),
            None => self.parsed_metadata().get("name").and_then(Value::as_str).unwrap_or_default().into(),
        };
        TracedConn { kind: self.kind.public_name(), cid: self.admission.cid, name, error: error.into() }
    }

    /// Returns the fields of an advisory's `client` object that an import reveals only with `share`.
    pub(crate) fn client_details(&self) -> Map<String, Value> {
        let mut details = Map::new();
        let mut set = |key: &str, value: Option<Value>| details.extend(value.map(|value| (key.into(), value)));
        if self.kind == ConnKind::JetStream {
            set("kind", Some("JetStream".into()));
            return details;
        }
        let mut metadata = self.parsed_metadata();
        for (key, field) in CLIENT_FIELDS {
            set(field, metadata.remove(key));
        }
        let text = |key: &str| metadata.get(key).and_then(Value::as_str);
        set("id", Some(self.admission.cid.into()));
        set("start", metadata.get("start").and_then(format_time));
        set("issuer_key", text("account").filter(|_| text("kind") == Some("nkey")).map(Into::into));
        if self.kind.is_leaf() {
            set("kind", Some("Leafnode".into()));
        } else {
            set("kind", Some("Client".into()));
            set("client_type", Some(text("listener").filter(|&name| name != "client").unwrap_or("nats").into()));
        }
        details
    }
}

fn format_time(unix_ns: &Value) -> Option<Value> {
    Timestamp::from_nanosecond(unix_ns.as_i64()?.into()).ok().map(|time| time.to_string().into())
}
