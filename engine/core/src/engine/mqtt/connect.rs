//! Opens and closes MQTT connections.
//!
//! ```text
//! CONNECT ── Event::ConnectReceived ── readmit ── MqttEvent::SessionRequested ── start_mqtt_session ── CONNACK
//! ```

use super::publish::{check_message, too_large};
use super::Entry;
use crate::engine::Engine;
use crate::monitoring::{Event, Violation};
use crate::mqtt::codec::properties::*;
use crate::mqtt::codec::{encode, next_packet, reason, Connect, Decoded, Packet, PacketError, Publish, Version};
use crate::mqtt::endpoint::{Format, Phase, TOPIC_ALIAS_MAX};
use crate::mqtt::session::{Host, WAITING_MAX};
use crate::mqtt::{MqttEvent, MqttSettings, SessionRequest, SessionStart};
use crate::protocol::errors::CloseReason;

/// The advertised maximum packet size leaves this much of the maximum payload for headers.
const HEADER_BYTES: u64 = 256;
/// Client IDs appear in logs and monitoring, and are stored with their sessions.
const CLIENT_ID_BYTES_MAX: usize = 1024;

/// What CONNECT asked for.
pub(super) struct Handshake {
    request: SessionRequest,
    is_id_assigned: bool,
    receive_max: u16,
    /// The control plane has been asked for the session.
    pub is_requested: bool,
}

/// Decodes the will of a [`SessionRequest`].
pub(super) fn decode_will(will: &[u8]) -> Option<Publish<'_>> {
    match next_packet(will, Some(Version::V5), usize::MAX) {
        Decoded::Packet(Packet::Publish(publish), _) => Some(publish),
        _ => None,
    }
}

impl Engine {
    pub(super) fn handle_mqtt_connect(
        &mut self,
        slot: u32,
        version: Version,
        connect: Result<Connect<'_>, PacketError>,
    ) -> Result<(), PacketError> {
        let Some(conn) = self.conns.get_mut(slot) else { return Ok(()) };
        let Some(endpoint) = conn.mqtt.as_mut() else { return Ok(()) };
        (endpoint.phase, endpoint.format.version) = (Phase::AwaitingConnack, version);
        let connect = connect?;
        let number = |id| connect.properties.number(id);
        let packet_bytes_max = number(MAXIMUM_PACKET_SIZE).map_or(usize::MAX, |bytes| bytes as usize);
        let format = Format { version, packet_bytes_max };
        (endpoint.format, endpoint.silence_max_ns) = (format, u64::from(connect.keep_alive_s) * 1_500_000_000);
        endpoint.is_bridge = connect.is_bridge;
        check_connect(version, &connect)?;

        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        let is_id_assigned = connect.client_id.is_empty();
        let client_id = match is_id_assigned {
            true => format!("auto-{:016x}{:016x}", self.rng.next_u64(), self.rng.next_u64()),
            false => text(connect.client_id),
        };
        let assigned_id = is_id_assigned.then_some(client_id.as_str());
        if connack(version, false, 1, assigned_id, &self.mqtt.settings).len() > packet_bytes_max {
            return Err(PacketError {
                code: reason::PACKET_TOO_LARGE,
                text: "CONNACK exceeds the client's maximum packet size",
            });
        }
        // The control plane authenticates this like the CONNECT of a NATS client.
        let json = serde_json::json!({
            "user": text(connect.user), "pass": text(connect.password), "mqtt_client": client_id,
        });
        let (cid, accept_info) = (conn.admission.cid, conn.accept_info.clone());
        conn.paused = true;
        self.conns.emit(Event::ConnectReceived { cid, json: json.to_string().into_bytes().into(), accept_info });

        let is_kept_forever = version != Version::V5 && !connect.clean_start;
        let request = SessionRequest {
            client_id,
            clean_start: connect.clean_start,
            expiry_s: if is_kept_forever { u32::MAX } else { number(SESSION_EXPIRY).unwrap_or(0) },
            will: connect.will.as_ref().map(|will| encode::will(will, None)).unwrap_or_default(),
            will_delay_s: connect.will.and_then(|will| will.properties.number(WILL_DELAY)).unwrap_or(0),
        };
        let (expiry_s, receive_max) = (request.expiry_s, number(RECEIVE_MAXIMUM).map_or(u16::MAX, |max| max as u16));
        let handshake = Some(Box::new(Handshake { request, is_id_assigned, receive_max, is_requested: false }));
        let entry = Entry { slot: Some(slot), format, handshake, expiry_s, ..Entry::default() };
        self.mqtt.sessions.insert(cid, Box::new(entry));
        Ok(())
    }

    /// Asks the control plane for the session of an authenticated connection.
    pub(in crate::engine) fn request_mqtt_session(&mut self, slot: u32) {
        let Some(conn) = self.conns.get_mut(slot) else { return };
        let (cid, account) = (conn.admission.cid, conn.admission.account);
        conn.paused = true;
        let handshake = self.mqtt.sessions.get_mut(&cid).and_then(|entry| entry.handshake.as_mut());
        let Some(mut request) = handshake.map(|handshake| std::mem::take(&mut handshake.request)) else { return };
        let will_subject = match decode_will(&request.will).map(|will| self.check_will(slot, &will)).transpose() {
            Ok(subject) => subject.flatten(),
            Err(error) => return self.close_for_packet(slot, error),
        };
        if let Some((stamp, will)) = self.stamp_of(slot).zip(decode_will(&request.will)) {
            request.will = encode::will(&will, Some(&stamp.value()));
        }
        let Some(entry) = self.mqtt.sessions.get_mut(&cid) else { return };
        if will_subject.is_none() {
            request.will = Vec::new();
        }
        (entry.account, entry.will_subject) = (account, will_subject);
        if let Some(handshake) = &mut entry.handshake {
            handshake.is_requested = true;
            handshake.request.client_id.clone_from(&request.client_id);
        }
        self.conns.emit(Event::MqttStep { cid, event: Box::new(MqttEvent::SessionRequested { account, request }) });
    }

    /// Returns the mapped subject of a will, or `None` if the will is dropped.
    fn check_will(&mut self, slot: u32, will: &Publish<'_>) -> Result<Option<Box<[u8]>>, PacketError> {
        let Some(conn) = self.conns.get(slot) else { return Ok(None) };
        let (account, payload_max, version) = (conn.admission.account, conn.admission.payload_max, conn.mqtt_version());
        let mut subject = Vec::new();
        let reply = check_message(will, &self.mqtt.settings, self.conns.settings(), &mut subject)?;
        let now_ns = conn.last_in_ns;
        if !self.check_queued_rights(slot, will, &subject, &reply, now_ns) {
            let text = "the will names a subject that the user may not publish to";
            return Err(PacketError { code: reason::NOT_AUTHORIZED, text });
        }
        let Some(subject) = self.accounts.map_subject(&mut self.rng, account, subject) else { return Ok(None) };
        if self.will_message(will, &subject, &reply, 0).bytes() as u64 > payload_max {
            return Err(too_large());
        }
        if self.conns.may_publish(slot, &subject) {
            return Ok(Some(subject.into()));
        }
        self.conns.report_violation(slot, Violation::Publish, &subject);
        let denied = PacketError { code: reason::NOT_AUTHORIZED, text: "the user may not publish to the will topic" };
        // nats-server accepts such a client, and never publishes its will.
        if version == Some(Version::V5) {
            Err(denied)
        } else {
            Ok(None)
        }
    }

    /// Sends CONNACK and resumes the session that the control plane has claimed.
    pub fn start_mqtt_session(&mut self, cid: u64, start: &SessionStart, now_ns: u64) {
        let Some(entry) = self.mqtt.sessions.get(&cid) else { return };
        let Some((slot, handshake)) = entry.slot.zip(entry.handshake.as_ref()) else { return };
        let payload_max = self.conns.get(slot).map_or(0, |conn| conn.admission.payload_max);
        let assigned_id = handshake.is_id_assigned.then_some(handshake.request.client_id.as_str());
        let packet = connack(entry.format.version, start.is_present, payload_max, assigned_id, &self.mqtt.settings);
        let (receive_max, payload_max) = (handshake.receive_max, usize::try_from(payload_max).unwrap_or(usize::MAX));
        self.try_with_session(cid, now_ns, |session, host| {
            session.start(host, start, receive_max, payload_max)?;
            host.send(&packet);
            Ok(())
        });
        let Some(entry) = self.mqtt.sessions.get_mut(&cid).filter(|entry| entry.slot.is_some()) else { return };
        entry.handshake = None;
        self.mqtt.totals.conns += 1;
        self.conns.start_keep_alive(slot, now_ns);
    }

    /// Tells an MQTT client why the server closes its connection, and ends its session.
    pub(in crate::engine) fn close_mqtt(&mut self, slot: u32, reason: CloseReason) {
        let Some(endpoint) = self.conns.get(slot).and_then(|conn| conn.mqtt.as_ref()) else { return };
        if let Some(code) = reason::for_close(reason, endpoint.phase == Phase::AwaitingConnack) {
            self.send_close_code(slot, code, reason.as_str());
        }
        let cid = self.conns.get(slot).map_or(0, |conn| conn.admission.cid);
        let Some(entry) = self.mqtt.sessions.get_mut(&cid) else { return };
        entry.slot = None;
        self.mqtt.totals.conns -= u64::from(entry.handshake.is_none());
        entry.will_subject.take_if(|subject| !self.conns.may_publish(slot, subject));
        self.mqtt.schedule(cid);
    }

    /// Sends CONNACK or DISCONNECT with a failure, as far as the version has one.
    pub(super) fn send_close_code(&mut self, slot: u32, code: u8, text: &str) {
        let Some(endpoint) = self.conns.get_mut(slot).and_then(|conn| conn.mqtt.as_mut()) else { return };
        let (phase, format) = (std::mem::replace(&mut endpoint.phase, Phase::Ended), endpoint.format);
        let fits = text.len() + 16 <= format.packet_bytes_max;
        let properties = encode::properties(fits.then_some((REASON_STRING, Value::Bytes(text.as_bytes()))));
        let packet = match phase {
            Phase::AwaitingConnack => encode::connack(format.version, false, code, &properties),
            Phase::Connected if format.version == Version::V5 => Some(encode::disconnect(code, &properties)),
            _ => None,
        };
        packet
            .into_iter()
            .filter(|packet| packet.len() <= format.packet_bytes_max)
            .for_each(|packet| self.conns.send_packet(slot, &packet));
    }
}

/// Returns the CONNACK that accepts a client.
fn connack(
    version: Version,
    is_present: bool,
    payload_max: u64,
    assigned_id: Option<&str>,
    settings: &MqttSettings,
) -> Vec<u8> {
    let packet_max = payload_max.saturating_sub(HEADER_BYTES.min(payload_max / 2)).min(encode::PACKET_BYTES_MAX as u64);
    let properties = [
        Some((RECEIVE_MAXIMUM, Value::Number(WAITING_MAX.into()))),
        Some((TOPIC_ALIAS_MAXIMUM, Value::Number(TOPIC_ALIAS_MAX.into()))),
        Some((MAXIMUM_PACKET_SIZE, Value::Number(packet_max.max(1) as u32))),
        assigned_id.map(|id| (ASSIGNED_CLIENT_IDENTIFIER, Value::Bytes(id.as_bytes()))),
        settings.reject_qos2_publish.then_some((MAXIMUM_QOS, Value::Number(1))),
    ];
    let properties = encode::properties(properties.into_iter().flatten());
    encode::connack(version, is_present, reason::SUCCESS, &properties).unwrap_or_default()
}

fn check_connect(version: Version, connect: &Connect<'_>) -> Result<(), PacketError> {
    let (code, text) = if connect.properties.bytes(AUTHENTICATION_METHOD).is_some() {
        (reason::BAD_AUTHENTICATION_METHOD, "enhanced authentication is not supported")
    } else if connect.client_id.is_empty() && !connect.clean_start && version == Version::V3 {
        (reason::CLIENT_IDENTIFIER_NOT_VALID, "a client without an ID needs a clean session")
    } else if connect.client_id.is_empty() && version == Version::Legacy {
        (reason::CLIENT_IDENTIFIER_NOT_VALID, "an MQTT 3.1 client needs an ID")
    } else if connect.client_id.len() > CLIENT_ID_BYTES_MAX {
        (reason::CLIENT_IDENTIFIER_NOT_VALID, "the client ID is longer than 1024 bytes")
    } else {
        return Ok(());
    };
    Err(PacketError { code, text })
}
