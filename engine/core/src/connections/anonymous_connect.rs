//! Fast path that accepts an anonymous CONNECT under the listener's `NoAuthRule`.

use std::sync::Arc;

use crate::connections::admission::NoAuthRule;
use crate::connections::conn::Conn;
use crate::connections::Connections;
use crate::monitoring::AcceptInfo;
use crate::protocol::connect;
use crate::protocol::connect::{push_json_string, Connect};

impl Conn {
    /// Applies a CONNECT that the rule covers. Returns false, and changes nothing, for any other.
    pub(crate) fn admit_anonymous(&mut self, json: &[u8]) -> bool {
        let (Some(rule), Some(accept_info)) = (&self.admission.no_auth_rule, &self.accept_info) else { return false };
        let Some(request) = connect::parse(json, rule.headers) else { return false };
        let info =
            if request.protocol >= 1 { build_info(rule, self.admission.cid, &accept_info.ip) } else { Vec::new() };
        self.admission.metadata = build_metadata(rule, accept_info, &request).into();
        self.admission.first_pong_info = info.into();
        self.admission.options = request.options;
        self.admission.no_auth_rule = None;
        self.accept_info = None;
        true
    }
}

impl Connections {
    /// Applies a listener's new rule to its connections that have not sent CONNECT yet, which would otherwise get a
    /// stale INFO.
    pub(crate) fn set_no_auth_rule(&mut self, listener: u32, rule: &Arc<NoAuthRule>) {
        let awaits_connect = |conn: &Conn| {
            conn.admission.no_auth_rule.is_some()
                && conn.accept_info.as_ref().is_some_and(|accept_info| accept_info.listener == listener)
        };
        let waiting: Vec<_> =
            self.slots.iter().filter(|(_, conn)| awaits_connect(conn)).map(|(slot, _)| slot).collect();
        for slot in waiting {
            if let Some(conn) = self.slots.get_mut(slot) {
                conn.admission.no_auth_rule = Some(rule.clone());
            }
        }
    }
}

fn build_info(rule: &NoAuthRule, cid: u64, ip: &str) -> Vec<u8> {
    let [head, rest] = &rule.info;
    let mut line = Vec::with_capacity(head.len() + rest.len() + 64);
    line.extend_from_slice(head);
    line.extend_from_slice(format!("{cid},\"client_ip\":\"{ip}\"").as_bytes());
    line.extend_from_slice(rest);
    line
}

/// Builds the connection's metadata JSON. The fields must match those written by the router's control plane.
fn build_metadata(rule: &NoAuthRule, accept_info: &AcceptInfo, request: &Connect<'_>) -> Vec<u8> {
    let mut json = Vec::with_capacity(256);
    let AcceptInfo { ip, port, at_ns, .. } = accept_info;
    let protocol = request.protocol;
    json.extend_from_slice(
        format!("{{\"ip\":\"{ip}\",\"port\":{port},\"start\":{at_ns},\"proto\":{protocol},").as_bytes(),
    );
    json.extend_from_slice(&rule.metadata);
    for (field, text) in [("name", &request.name), ("lang", &request.lang), ("version", &request.version)] {
        if !text.is_empty() {
            json.extend_from_slice(format!(",\"{field}\":").as_bytes());
            push_json_string(&mut json, text);
        }
    }
    if !accept_info.nonce.is_empty() {
        json.extend_from_slice(b",\"nonce\":\"");
        json.extend_from_slice(&accept_info.nonce);
        json.push(b'"');
    }
    let options = request.options;
    let flags = [
        ('v', options.verbose),
        ('p', options.pedantic),
        ('e', options.echo),
        ('h', options.headers),
        ('n', options.no_responders),
    ];
    json.extend_from_slice(b",\"flags\":\"");
    json.extend(flags.iter().filter(|(_, enabled)| *enabled).map(|(letter, _)| *letter as u8));
    json.extend_from_slice(b"\"}");
    json
}
