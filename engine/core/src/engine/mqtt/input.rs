//! Parses and dispatches the packets of an MQTT connection.

use crate::engine::{Engine, FeedResult};
use crate::monitoring::Direction;
use crate::mqtt::codec::encode::{filter_ack, PING_RESPONSE, SUBACK};
use crate::mqtt::codec::{next_packet, reason, Decoded, Packet, PacketError, Publish, Subscribe};
use crate::mqtt::endpoint::Phase;
use crate::mqtt::session::SubscriptionLimits;
use crate::protocol::errors::CloseReason;

/// Limit on the CONNECT packet, which arrives before authentication.
const CONNECT_BYTES_MAX: usize = 256 << 10;
/// A packet may exceed the maximum payload by this much, which leaves room for any topic.
const OVERHEAD_BYTES_MAX: usize = 65 << 10;

/// Returns the size that counts towards a rate limit. Properties become headers, so they count too.
fn published_bytes(publish: &Publish<'_>) -> usize {
    publish.properties.encoded_bytes() + publish.payload.len()
}

impl Engine {
    /// Like `feed`, for an MQTT connection.
    pub(in crate::engine) fn feed_mqtt(&mut self, slot: u32, buffer: &[u8], base: usize, now_ns: u64) -> FeedResult {
        let mut at = base;
        self.conns.begin_input();
        let need = loop {
            let Some(conn) = self.conns.get_mut(slot).filter(|conn| conn.closing.is_none()) else {
                at = buffer.len();
                break 1;
            };
            let (cid, is_rate_limited) = (conn.admission.cid, conn.is_rate_limited());
            let endpoint = conn.mqtt.as_ref().filter(|endpoint| endpoint.phase != Phase::AwaitingConnect);
            let version = endpoint.map(|endpoint| endpoint.format.version);
            let payload_max = usize::try_from(conn.admission.payload_max).unwrap_or(usize::MAX);
            conn.last_in_ns = now_ns;
            if at == buffer.len() {
                break 1;
            }
            if conn.paused || (at > base && self.conns.needs_flush()) {
                break 0;
            }
            let input = buffer.get(at..).unwrap_or(&[]);
            let bytes_max = version.map_or(CONNECT_BYTES_MAX, |_| payload_max.saturating_add(OVERHEAD_BYTES_MAX));
            let outcome = match next_packet(input, version, bytes_max) {
                Decoded::Packet(packet, used) => {
                    if is_rate_limited
                        && matches!(&packet, Packet::Publish(p) if !self.admit_publish(slot, published_bytes(p), now_ns))
                    {
                        break 1;
                    }
                    if self.conns.settings().trace {
                        self.conns.trace_packet(slot, Direction::In, input);
                    }
                    at += used;
                    match is_rate_limited && self.was_answered_early(slot, used, matches!(packet, Packet::Ping)) {
                        true => Ok(()),
                        false => self.handle_packet(slot, cid, packet, now_ns),
                    }
                }
                Decoded::Incomplete(bytes) => break bytes,
                Decoded::Error(error) => Err(error),
            };
            if let Err(error) = outcome {
                self.close_for_packet(slot, error);
            }
            self.run_deferred();
        };
        FeedResult { used: at - base, need, stall: self.conns.should_stall() }
    }

    #[inline]
    fn handle_packet(&mut self, slot: u32, cid: u64, packet: Packet<'_>, now_ns: u64) -> Result<(), PacketError> {
        match packet {
            Packet::Publish(publish) => return self.handle_mqtt_publish(slot, cid, &publish, now_ns),
            Packet::Connect(version, connect) => return self.handle_mqtt_connect(slot, version, connect),
            Packet::Subscribe(subscribe) => return self.handle_mqtt_subscribe(slot, cid, subscribe, now_ns),
            Packet::Disconnect(code, expiry_s) => return self.handle_disconnect(slot, cid, code, expiry_s),
            Packet::Ack(kind, id, code) => {
                let mut outcome = Ok(());
                self.with_session(cid, now_ns, |session, host| outcome = session.on_ack(host, kind, id, code));
                return outcome;
            }
            Packet::Unsubscribe(id, filters) => {
                self.check_filter_count(cid, filters.len())?;
                self.with_session(cid, now_ns, |session, _| session.unsubscribe(id, &filters));
            }
            Packet::Ping => self.conns.send_packet(slot, PING_RESPONSE),
        }
        Ok(())
    }

    fn handle_mqtt_subscribe(
        &mut self,
        slot: u32,
        cid: u64,
        mut packet: Subscribe<'_>,
        now_ns: u64,
    ) -> Result<(), PacketError> {
        if packet.filters.iter().any(|(filter, options)| options.no_local() && filter.starts_with(b"$share/")) {
            return Err(PacketError::protocol("a shared subscription cannot have the No Local option"));
        }
        self.check_filter_count(cid, packet.filters.len())?;
        let endpoint = self.conns.get(slot).and_then(|conn| conn.mqtt.as_ref());
        if endpoint.is_some_and(|endpoint| endpoint.is_bridge) {
            set_bridge_options(&mut packet);
        }
        let allowance = self.find_allowance(slot).unwrap_or(usize::MAX);
        let limits = SubscriptionLimits {
            count: self.conns.get(slot).map_or(0, |conn| conn.admission.subs_max as usize).min(allowance),
            tokens: self.conns.settings().sub_tokens_max as usize,
            subject_bytes: self.conns.settings().control_line_max,
        };
        self.with_session(cid, now_ns, |session, host| session.subscribe(host, &packet, limits));
        Ok(())
    }

    /// Checks that the client accepts a SUBACK or UNSUBACK with this many reason codes.
    fn check_filter_count(&self, cid: u64, count: usize) -> Result<(), PacketError> {
        let format = self.mqtt.sessions.get(&cid).map(|entry| entry.format).unwrap_or_default();
        if filter_ack(format.version, SUBACK, 1, &vec![0; count]).len() > format.packet_bytes_max {
            let text = "the acknowledgement would exceed the client's maximum packet size";
            return Err(PacketError { code: reason::PACKET_TOO_LARGE, text });
        }
        Ok(())
    }

    fn handle_disconnect(&mut self, slot: u32, cid: u64, code: u8, expiry_s: Option<u32>) -> Result<(), PacketError> {
        let Some(entry) = self.mqtt.sessions.get_mut(&cid) else { return Ok(()) };
        if let Some(expiry_s) = expiry_s {
            if entry.expiry_s == 0 && expiry_s > 0 {
                return Err(PacketError::protocol("DISCONNECT cannot extend a session that CONNECT did not"));
            }
            (entry.expiry_s, entry.is_expiry_changed) = (expiry_s, true);
        }
        if code == reason::SUCCESS {
            entry.will_subject = None;
        }
        self.close_now(slot, CloseReason::ClientClosed, None, "");
        Ok(())
    }

    #[cold]
    pub(super) fn close_for_packet(&mut self, slot: u32, error: PacketError) {
        let reason = match error.code {
            reason::PACKET_TOO_LARGE => CloseReason::MaximumMessagePayloadExceeded,
            reason::UNSUPPORTED_PROTOCOL_VERSION => CloseReason::BadClientProtocolVersion,
            reason::NOT_AUTHORIZED => CloseReason::AuthenticationFailure,
            _ => CloseReason::ProtocolViolation,
        };
        self.mqtt.totals.protocol_errors += 1;
        self.send_close_code(slot, error.code, error.text);
        self.close_now(slot, reason, None, &format!("MQTT error: {}", error.text));
    }
}

/// A bridge passes retained messages on as such, and would send its own messages round in a loop.
fn set_bridge_options(packet: &mut Subscribe<'_>) {
    for (filter, options) in &mut packet.filters {
        *options = options.with_retain_as_published();
        // No other member of a group would get a message that the bridge skips.
        if !filter.starts_with(b"$share/") {
            *options = options.with_no_local();
        }
    }
}
