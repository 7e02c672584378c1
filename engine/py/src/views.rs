//! Converts monitoring views to tuples. `services/shared/engine/views.py` names their fields.

use natsfleet_core::imports::Sampling;
use natsfleet_core::monitoring::{AccountView, ConnView, PendingRequestView, SubView, Totals};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict};

use crate::events::{accept_tuple, traffic_tuple};

/// `(cid, account, traffic, stalls, subs, pending, opened_ns, last_in_ns, rtt_ns, metadata, accept_info)`
pub fn conn<'py>(py: Python<'py>, view: &ConnView) -> PyResult<Bound<'py, PyAny>> {
    let metadata = PyBytes::new(py, &view.metadata);
    let accept_info = view.accept_info.as_deref().map(|a| accept_tuple(py, a));
    let traffic = traffic_tuple(&view.traffic);
    let (stalls, subs, pending) = (view.stalls, view.subs, view.pending);
    (
        view.cid,
        view.account,
        traffic,
        stalls,
        subs,
        pending,
        view.opened_ns,
        view.last_in_ns,
        view.rtt_ns,
        metadata,
        accept_info,
    )
        .into_pyobject(py)
        .map(Bound::into_any)
}

/// `(cid, account, subject, queue, sid, delivered, max)`
pub fn sub<'py>(py: Python<'py>, view: &SubView) -> PyResult<Bound<'py, PyAny>> {
    let bytes = |b: &[u8]| PyBytes::new(py, b);
    let (subject, queue, sid) = (bytes(&view.subject), bytes(&view.queue), bytes(&view.sid));
    (view.cid, view.account, subject, queue, sid, view.delivered, view.max).into_pyobject(py).map(Bound::into_any)
}

/// `(number, conns, traffic, slow_consumers, (subs, inserts, removes, matches, hits, cached, fanout_max,
/// fanout_total))`
pub fn account<'py>(py: Python<'py>, view: &AccountView) -> PyResult<Bound<'py, PyAny>> {
    let l = &view.sublist;
    let lookups = (l.subs, l.inserts, l.removes, l.matches, l.hits, l.cached, l.fanout_max, l.fanout_total);
    (view.id, view.conns, traffic_tuple(&view.traffic), view.slow_consumers, lookups)
        .into_pyobject(py)
        .map(Bound::into_any)
}

/// `(subject, requester account, reply, shared, latency)`, where latency is `(results, percentage)`
pub fn pending_request<'py>(py: Python<'py>, request: &PendingRequestView) -> PyResult<Bound<'py, PyAny>> {
    let latency = request.latency.as_ref().map(|latency| {
        let percent = match latency.sampling {
            Sampling::Percent(percent) => Some(percent),
            Sampling::Headers => None,
        };
        (PyBytes::new(py, &latency.results), percent)
    });
    (
        PyBytes::new(py, &request.subject),
        request.requester_account,
        PyBytes::new(py, &request.reply),
        request.shared,
        latency,
    )
        .into_pyobject(py)
        .map(Bound::into_any)
}

/// Returns the engine-wide counters by name, with the engine time `now_ns`.
pub fn totals<'py>(py: Python<'py>, totals: &Totals, now_ns: u64) -> PyResult<Bound<'py, PyDict>> {
    let dict = PyDict::new(py);
    dict.set_item("in_msgs", totals.traffic.in_msgs)?;
    dict.set_item("in_bytes", totals.traffic.in_bytes)?;
    dict.set_item("out_msgs", totals.traffic.out_msgs)?;
    dict.set_item("out_bytes", totals.traffic.out_bytes)?;
    dict.set_item("routed_in_msgs", totals.routed.in_msgs)?;
    dict.set_item("routed_in_bytes", totals.routed.in_bytes)?;
    dict.set_item("routed_out_msgs", totals.routed.out_msgs)?;
    dict.set_item("routed_out_bytes", totals.routed.out_bytes)?;
    dict.set_item("slow_consumers", totals.slow_consumers)?;
    dict.set_item("stale_connections", totals.stale_connections.total())?;
    for (name, kinds) in [("slow_consumers", &totals.newly_slow), ("stale_connections", &totals.stale_connections)] {
        dict.set_item(format!("{name}_clients"), kinds.clients)?;
        dict.set_item(format!("{name}_routes"), kinds.routes)?;
        dict.set_item(format!("{name}_gateways"), kinds.gateways)?;
        dict.set_item(format!("{name}_leafs"), kinds.leafnodes)?;
    }
    dict.set_item("subscriptions", totals.subs)?;
    dict.set_item("connections", totals.conns)?;
    dict.set_item("total_connections", totals.total_conns)?;
    dict.set_item("stuck_bytes", totals.backlog_bytes)?;
    dict.set_item("stalled", totals.stalled)?;
    dict.set_item("flush_stalls", totals.flush_stalls)?;
    dict.set_item("punts", totals.punts)?;
    dict.set_item("mqtt_connections", totals.mqtt.conns)?;
    for (qos, count) in totals.mqtt.received.iter().enumerate() {
        dict.set_item(format!("mqtt_received_qos{qos}"), count)?;
    }
    dict.set_item("mqtt_store_failures", totals.mqtt.store_failures)?;
    dict.set_item("mqtt_protocol_errors", totals.mqtt.protocol_errors)?;
    dict.set_item("now_ns", now_ns)?;
    Ok(dict)
}
