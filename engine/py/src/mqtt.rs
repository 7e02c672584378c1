//! The MQTT commands and events of an engine. `services/shared/engine/mqtt.py` names the fields.

use natsfleet_core::engine::Engine as Core;
use natsfleet_core::mqtt::{Grant, MqttEvent, MqttSettings, SessionStart, StoreSettings, StoredSubscription};
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::PyBytes;

use crate::engine::Engine;

/// Sends MQTT commands to the forwarding thread. None of them waits.
#[pyclass(frozen)]
pub struct Mqtt {
    engine: Py<Engine>,
}

#[derive(FromPyObject)]
struct SettingsArgs {
    router_id: String,
    ack_wait_ns: u64,
    timeout_ns: u64,
    max_ack_pending: u16,
    reject_qos2_publish: bool,
    downgrade_qos2_subscribe: bool,
}

#[derive(FromPyObject)]
struct GrantArgs {
    number: u32,
    consumer: String,
}

impl From<GrantArgs> for Grant {
    fn from(GrantArgs { number, consumer }: GrantArgs) -> Self {
        Self { number, consumer }
    }
}

#[derive(FromPyObject)]
struct SubscriptionArgs {
    filter: String,
    options: u8,
    identifier: u32,
    number: u32,
    consumer: String,
}

#[derive(FromPyObject)]
struct StartArgs {
    id: u64,
    is_present: bool,
    record_subject: String,
    record_headers: PyBackedBytes,
    record: PyBackedBytes,
    subscriptions: Vec<SubscriptionArgs>,
}

impl Mqtt {
    fn submit(&self, py: Python<'_>, command: impl FnOnce(&mut Core, u64) + Send + 'static) {
        self.engine.borrow(py).forwarder().submit(move |event_loop| {
            let now_ns = event_loop.now_ns();
            command(event_loop.engine(), now_ns);
        });
    }
}

#[pymethods]
impl Mqtt {
    #[new]
    fn new(engine: Py<Engine>) -> Self {
        Self { engine }
    }

    fn configure(&self, py: Python<'_>, settings: SettingsArgs) {
        let settings = MqttSettings {
            router_id: settings.router_id,
            ack_wait_ns: settings.ack_wait_ns,
            timeout_ns: settings.timeout_ns,
            max_ack_pending: settings.max_ack_pending,
            reject_qos2_publish: settings.reject_qos2_publish,
            downgrade_qos2_subscribe: settings.downgrade_qos2_subscribe,
        };
        self.submit(py, move |engine, _| engine.configure_mqtt(settings));
    }

    fn set_wall_clock(&self, py: Python<'_>, wall_ms: u64) {
        self.submit(py, move |engine, now_ns| engine.set_wall_clock(wall_ms, now_ns));
    }

    fn open_store(&self, py: Python<'_>, account: u32, api_prefix: String, domain: String) {
        self.submit(py, move |engine, _| engine.open_mqtt_store(account, StoreSettings { api_prefix, domain }));
    }

    fn subscribe(&self, py: Python<'_>, account: u32, subject: String, tag: u64) {
        self.submit(py, move |engine, _| engine.subscribe_mqtt_store(account, subject.as_bytes(), tag));
    }

    /// `message` is `(subject, reply, headers, payload)`.
    fn publish(&self, py: Python<'_>, account: u32, message: [PyBackedBytes; 4], tag: u64) {
        let parts = message.map(|part| part.to_vec());
        self.submit(py, move |engine, now_ns| {
            engine.publish_mqtt_store(account, parts.each_ref().map(Vec::as_slice), tag, now_ns);
        });
    }

    fn start_session(&self, py: Python<'_>, cid: u64, start: StartArgs) {
        let stored = |args: SubscriptionArgs| StoredSubscription {
            filter: args.filter,
            options: args.options,
            identifier: args.identifier,
            grant: Grant { number: args.number, consumer: args.consumer },
        };
        let start = SessionStart {
            id: start.id,
            is_present: start.is_present,
            record_subject: start.record_subject,
            record_headers: start.record_headers.to_vec(),
            record: start.record.to_vec(),
            subscriptions: start.subscriptions.into_iter().map(stored).collect(),
        };
        self.submit(py, move |engine, now_ns| engine.start_mqtt_session(cid, &start, now_ns));
    }

    fn apply_change(&self, py: Python<'_>, cid: u64, grants: Vec<Option<GrantArgs>>) {
        let grants: Vec<Option<Grant>> = grants.into_iter().map(|grant| grant.map(Into::into)).collect();
        self.submit(py, move |engine, now_ns| engine.apply_mqtt_change(cid, &grants, now_ns));
    }

    fn publish_will(&self, py: Python<'_>, cid: u64, account: u32, id: u64, will: &[u8]) {
        let will = will.to_vec();
        self.submit(py, move |engine, now_ns| engine.publish_mqtt_will(cid, account, id, &will, now_ns));
    }

    fn resynchronize(&self, py: Python<'_>, account: u32) {
        self.submit(py, move |engine, now_ns| engine.resynchronize_mqtt(account, now_ns));
    }
}

pub fn event_to_python(py: Python<'_>, cid: u64, event: MqttEvent) -> PyResult<Bound<'_, PyAny>> {
    Ok(match event {
        MqttEvent::Requested { account, request: r } => {
            let will = PyBytes::new(py, &r.will);
            ("MqttSessionRequested", cid, account, r.client_id, r.clean_start, r.expiry_s, will, r.will_delay_s)
                .into_pyobject(py)?
                .into_any()
        }
        MqttEvent::Subscribe(filters) => {
            let filters = filters.into_iter().map(|f| (f.filter, f.options, f.identifier, f.subjects, f.is_shared));
            ("MqttSubscribeReceived", cid, filters.collect::<Vec<_>>()).into_pyobject(py)?.into_any()
        }
        MqttEvent::Unsubscribe(filters) => ("MqttUnsubscribeReceived", cid, filters).into_pyobject(py)?.into_any(),
        MqttEvent::Ended { publishes_will, expiry_s, failure } => {
            ("MqttSessionEnded", cid, publishes_will, expiry_s, failure).into_pyobject(py)?.into_any()
        }
    })
}
