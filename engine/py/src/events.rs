//! Converts events to tuples whose first element is the name of a class in `services/shared/engine/events.py`.

use natsfleet_core::imports::Outcome;
use natsfleet_core::monitoring::{
    AcceptInfo, Direction, Event, TraceOrigin, TraceStep, TracedConn, Traffic, Violation,
};
use pyo3::prelude::*;
use pyo3::types::PyBytes;

use crate::views;

type TrafficTuple = (u64, u64, u64, u64);

pub fn traffic_tuple(traffic: &Traffic) -> TrafficTuple {
    (traffic.in_msgs, traffic.in_bytes, traffic.out_msgs, traffic.out_bytes)
}

/// `(listener, ip, port, nonce, at_ns)`
pub type AcceptTuple<'py> = (u32, String, u16, Bound<'py, PyBytes>, u64);

pub fn accept_tuple<'py>(py: Python<'py>, accept_info: &AcceptInfo) -> AcceptTuple<'py> {
    (
        accept_info.listener,
        accept_info.ip.to_string(),
        accept_info.port,
        PyBytes::new(py, &accept_info.nonce),
        accept_info.at_ns,
    )
}

/// `(kind, cid, name, error)`
fn traced_conn(conn: &TracedConn) -> (&str, u64, &str, &str) {
    (conn.kind.public_name(), conn.cid, &conn.name, &conn.error)
}

fn trace_origin<'py>(py: Python<'py>, origin: &TraceOrigin) -> PyResult<Bound<'py, PyAny>> {
    let bytes = |b: &[u8]| PyBytes::new(py, b);
    Ok(match origin {
        TraceOrigin::Ingress(ingress) => {
            let subjects = (bytes(&ingress.destination), bytes(&ingress.subject), bytes(&ingress.mapped));
            let (conn, header) = (traced_conn(&ingress.conn), bytes(&ingress.header));
            ("TraceIngress", conn, ingress.account, subjects, header, ingress.bytes, ingress.gzip)
                .into_pyobject(py)?
                .into_any()
        }
        TraceOrigin::Role { cid, id } => ("TracingRole", cid, id).into_pyobject(py)?.into_any(),
    })
}

fn traced_step<'py>(py: Python<'py>, step: &TraceStep) -> PyResult<Bound<'py, PyAny>> {
    let bytes = |b: &[u8]| PyBytes::new(py, b);
    let tuple = match step {
        TraceStep::Egress { conn, account, subject, queue, hop } => {
            ("EgressStep", account, traced_conn(conn), bytes(subject), bytes(queue), bytes(hop))
                .into_pyobject(py)?
                .into_any()
        }
        TraceStep::StreamExport { account, to } => {
            ("StreamExportStep", account, bytes(to)).into_pyobject(py)?.into_any()
        }
        TraceStep::ServiceImport { account, from, to } => {
            ("ServiceImportStep", account, bytes(from), bytes(to)).into_pyobject(py)?.into_any()
        }
    };
    Ok(tuple)
}

pub fn to_python<'py>(py: Python<'py>, event: Event) -> PyResult<Bound<'py, PyAny>> {
    let bytes = |b: &[u8]| PyBytes::new(py, b);
    let tuple = match event {
        Event::Connect { cid, json, accept_info } => {
            ("ConnectReceived", cid, bytes(&json), accept_info.map(|a| accept_tuple(py, &a)))
                .into_pyobject(py)?
                .into_any()
        }
        Event::Admitted { cid, account } => ("ClientAdmitted", cid, account).into_pyobject(py)?.into_any(),
        Event::Accepted { cid, accept_info } => {
            ("ConnectionAccepted", cid, accept_tuple(py, &accept_info)).into_pyobject(py)?.into_any()
        }
        Event::PeerInfo { cid, json } => ("PeerInfoReceived", cid, bytes(&json)).into_pyobject(py)?.into_any(),
        Event::PeerError { cid, text } => ("PeerErrorReceived", cid, bytes(&text)).into_pyobject(py)?.into_any(),
        Event::Info { cid, json } => ("ClientInfoReceived", cid, bytes(&json)).into_pyobject(py)?.into_any(),
        Event::Closed {
            cid,
            account,
            reason,
            detail,
            traffic,
            subs,
            sub_views,
            pending,
            opened_ns,
            last_in_ns,
            rtt_ns,
            stalls,
            metadata,
            accept_info,
        } => {
            let accept_info = accept_info.map(|a| accept_tuple(py, &a));
            let sub_views = sub_views.iter().map(|view| views::sub(py, view)).collect::<PyResult<Vec<_>>>()?;
            let stats = (traffic_tuple(&traffic), stalls, subs, pending, opened_ns, last_in_ns, rtt_ns);
            ("ConnectionClosed", cid, account, reason.code(), &*detail, stats, sub_views, bytes(&metadata), accept_info)
                .into_pyobject(py)?
                .into_any()
        }
        Event::Deliver { tag, account, from, subject, reply, header_bytes, body } => {
            ("Delivery", tag, account, from, bytes(&subject), bytes(&reply), header_bytes, bytes(&body))
                .into_pyobject(py)?
                .into_any()
        }
        Event::TraceReport { id, steps } => ("TraceReported", id, bytes(&steps)).into_pyobject(py)?.into_any(),
        Event::MessageTrace { id, origin, awaited, steps, omitted } => {
            let steps = steps.iter().map(|step| traced_step(py, step)).collect::<PyResult<Vec<_>>>()?;
            ("MessageTraced", id, trace_origin(py, &origin)?, awaited, steps, omitted).into_pyobject(py)?.into_any()
        }
        Event::Violation { cid, kind, subject, queue, sid } => {
            let kind = match kind {
                Violation::Publish => "publish",
                Violation::Reply => "reply",
                Violation::Subscribe => "subscribe",
            };
            ("PermissionViolation", cid, kind, bytes(&subject), bytes(&queue), bytes(&sid))
                .into_pyobject(py)?
                .into_any()
        }
        Event::AutoUnsubscribed { cid, sid, max } => {
            ("AutoUnsubscribed", cid, bytes(&sid), max).into_pyobject(py)?.into_any()
        }
        Event::RemoteRequestAnswered { account, reply, elapsed_ns, responder } => {
            let responder = (responder.cid, bytes(&responder.metadata), responder.rtt_ns);
            ("RemoteRequestAnswered", account, bytes(&reply), elapsed_ns, responder).into_pyobject(py)?.into_any()
        }
        Event::ServiceLatency { account, outcome, sample, elapsed_ns, responder } => {
            let status = match outcome {
                Outcome::Responded => 200,
                Outcome::NoReply => 400,
                Outcome::RequesterGone => 408,
                Outcome::NoResponders => 503,
                Outcome::TimedOut => 504,
            };
            let responder = responder.map(|r| (r.cid, bytes(&r.metadata), r.rtt_ns));
            let request = (bytes(&sample.requestor), sample.rtt_ns, bytes(&sample.header));
            (
                "LatencySampled",
                account,
                bytes(&sample.results),
                status,
                request,
                elapsed_ns,
                responder,
                bytes(&sample.reply),
            )
                .into_pyobject(py)?
                .into_any()
        }
        Event::Mqtt { cid, event } => crate::mqtt::event_to_python(py, cid, *event)?,
        Event::UnknownAccount { name, paused_cid } => {
            ("UnknownAccountUsed", bytes(&name), paused_cid).into_pyobject(py)?.into_any()
        }
        Event::Interest { watch, interested } => ("InterestChanged", watch, interested).into_pyobject(py)?.into_any(),
        Event::SlowConsumer { cid, text } => ("SlowConsumer", cid, &*text).into_pyobject(py)?.into_any(),
        Event::Trace { cid, direction, line, body } => {
            let arrow = match direction {
                Direction::In => "<<-",
                Direction::Out => "->>",
                Direction::Internal => "<->",
            };
            ("ProtocolTrace", cid, arrow, bytes(&line), body.as_deref().map(bytes)).into_pyobject(py)?.into_any()
        }
    };
    Ok(tuple)
}
