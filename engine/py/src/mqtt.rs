//! The MQTT commands of an engine.

use natsfleet_core::engine::Engine;
use natsfleet_core::mqtt::StoreSettings;
use pyo3::prelude::*;

use crate::convert::In;
use crate::engine::{ForwardingEngine, Message};
use crate::interface::mqtt::{Grant, MqttSettings, SessionStart, WillProgress};

/// Sends MQTT commands to the forwarding thread. Only `list_accounts` waits for it.
#[pyclass(frozen)]
pub struct MqttEngine {
    engine: Py<ForwardingEngine>,
}

impl MqttEngine {
    fn submit(&self, py: Python<'_>, command: impl FnOnce(&mut Engine, u64) + Send + 'static) {
        self.engine.borrow(py).submit(command);
    }
}

#[pymethods]
impl MqttEngine {
    #[new]
    fn new(engine: Py<ForwardingEngine>) -> Self {
        Self { engine }
    }

    fn configure(&self, py: Python<'_>, settings: In<MqttSettings>) {
        self.submit(py, move |engine, _| engine.configure_mqtt(settings.0));
    }

    fn set_wall_clock(&self, py: Python<'_>, readings_ms: Vec<u64>, held_before_ms: u64) {
        self.submit(py, move |engine, now_ns| engine.set_wall_clock(&readings_ms, held_before_ms, now_ns));
    }

    /// Says where an account's streams are. The account's other commands need this first.
    fn open_store(&self, py: Python<'_>, account: u32, api_prefix: String, domain: String) {
        self.submit(py, move |engine, _| engine.open_mqtt_store(account, StoreSettings { api_prefix, domain }));
    }

    /// Undoes `open_store`, and ends the account's subscriptions with these tags.
    fn close_store(&self, py: Python<'_>, account: u32, tags: Vec<u64>) {
        self.submit(py, move |engine, _| engine.close_mqtt_store(account, &tags));
    }

    /// Receives a subject as `Delivery` events. Unlike other internal subscriptions, it reaches other servers.
    fn subscribe(&self, py: Python<'_>, account: u32, subject: String, tag: u64) {
        self.submit(py, move |engine, _| engine.subscribe_mqtt_store(account, subject.as_bytes(), tag));
    }

    /// Publishes like a client. A request without a receiver gets a 503 status with `tag`.
    #[pyo3(signature = (message, *, tag=0))]
    fn publish(&self, py: Python<'_>, message: In<Message>, tag: u64) {
        let Message { account, subject, payload, reply, headers } = message.0;
        self.submit(py, move |engine, now_ns| {
            engine.publish_mqtt_store(account, [&subject, &reply, &headers, &payload], tag, now_ns);
        });
    }

    /// Answers `SessionRequested`. To refuse the request, close the connection.
    fn start_session(&self, py: Python<'_>, cid: u64, start: In<SessionStart>) {
        self.submit(py, move |engine, now_ns| engine.start_mqtt_session(cid, &start.0, now_ns));
    }

    /// Answers `SubscribeReceived` with an entry per filter, or `UnsubscribeReceived` with none.
    fn apply_change(&self, py: Python<'_>, cid: u64, grants: In<Vec<Option<Grant>>>) {
        self.submit(py, move |engine, now_ns| engine.apply_mqtt_change(cid, &grants.0, now_ns));
    }

    /// Answers `MembersRequested` with the filters that each member may not read.
    fn set_members(&self, py: Python<'_>, account: u32, consumer: String, seq: u64, members: Vec<Vec<String>>) {
        self.submit(py, move |engine, now_ns| engine.set_mqtt_members(account, &consumer, seq, members, now_ns));
    }

    /// Returns the accounts that have all MQTT streams in the JetStream that this router belongs to.
    fn list_accounts(&self, py: Python<'_>) -> PyResult<Vec<u32>> {
        self.engine.borrow(py).query(py, |event_loop| event_loop.engine().list_mqtt_accounts())
    }

    /// Publishes a will, or continues after `progress`. `SessionEnded` reports the outcome under the unused `cid`.
    #[allow(clippy::too_many_arguments)]
    fn publish_will(
        &self,
        py: Python<'_>,
        cid: u64,
        account: u32,
        will_id: u64,
        will: Vec<u8>,
        progress: In<WillProgress>,
        wait_ns: u64,
    ) {
        self.submit(py, move |engine, now_ns| {
            engine.publish_mqtt_will((cid, account), will_id, &will, progress.0, wait_ns, now_ns);
        });
    }

    /// Keeps a client's messages with QoS 1 and 2 from overtaking these wills in a stream.
    fn set_waiting_wills(&self, py: Python<'_>, cid: u64, wills: Vec<Vec<u8>>) {
        self.submit(py, move |engine, now_ns| engine.set_waiting_mqtt_wills(cid, &wills, now_ns));
    }

    /// Has the account's sessions repeat what a change of stream leader may have lost.
    fn resynchronize(&self, py: Python<'_>, account: u32) {
        self.submit(py, move |engine, now_ns| engine.resynchronize_mqtt(account, now_ns));
    }
}
