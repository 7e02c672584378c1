//! The control plane's commands for wills.

use super::connect::decode_will;
use super::publish::check_message;
use super::Entry;
use crate::engine::Engine;
use crate::mqtt::session::{Failure, Message, Session};
use crate::mqtt::{MqttSettings, WillProgress};
use crate::protocol::publisher_header::Stamp;

/// A stored will that is ready to be published.
struct Will {
    qos: u8,
    /// After the account's mappings.
    subject: Vec<u8>,
    message: Message,
}

impl Engine {
    /// Publishes the will of a `SessionRequested` event, or continues where `progress` has stopped. The user's streams
    /// have `wait_ns` to answer. `SessionEnded` reports the outcome under `cid`, which must be unused. Calls with the
    /// same `id` store the will once.
    pub fn publish_mqtt_will(
        &mut self,
        (cid, account): (u64, u32),
        id: u64,
        packet: &[u8],
        progress: WillProgress,
        wait_ns: u64,
        now_ns: u64,
    ) {
        let will = self.prepare_will(account, packet, now_ns);
        self.mqtt.sessions.insert(cid, Box::new(Entry { session: Session::for_will(id), account, ..Entry::default() }));
        self.try_with_session(cid, now_ns, |session, _| {
            let Ok(Some(will)) = will else {
                session.drop_will();
                return will.map(drop);
            };
            session.publish_will(will.qos, will.message, progress, now_ns.saturating_add(wait_ns));
            Ok(())
        });
    }

    /// Has a client's messages with QoS 1 and 2 refused on the topics of these wills, so that no stream stores a will
    /// after a later message.
    pub fn set_waiting_mqtt_wills(&mut self, cid: u64, packets: &[Vec<u8>], now_ns: u64) {
        let Some(account) = self.mqtt.sessions.get(&cid).map(|entry| entry.account) else { return };
        let mut subjects = Vec::new();
        for packet in packets {
            if let Ok(Some(will)) = self.prepare_will(account, packet, now_ns) {
                subjects.push(will.subject);
            }
        }
        if let Some(entry) = self.mqtt.sessions.get_mut(&cid) {
            entry.session.set_waiting_wills(subjects);
        }
    }

    /// Returns `None` if a mapping drops the will.
    fn prepare_will(&mut self, account: u32, packet: &[u8], now_ns: u64) -> Result<Option<Will>, Failure> {
        let invalid = || Failure("the stored will is invalid".into());
        let publish = decode_will(packet).ok_or_else(invalid)?;
        let mut subject = Vec::new();
        let reply = check_message(&publish, &MqttSettings::default(), self.conns.settings(), &mut subject);
        let reply = reply.map_err(|_| invalid())?;
        let Some(subject) = self.accounts.map_subject(&mut self.rng, account, subject) else { return Ok(None) };
        let stamp = publish.properties.iter().find_map(|(_, value)| value.as_stamp());
        let stamp = stamp.map(|value| Stamp { account: value, login: b"" });
        let message = self.will_message(&publish, &subject, &reply, now_ns).restamped(stamp);
        Ok(Some(Will { qos: publish.qos, subject, message }))
    }
}
