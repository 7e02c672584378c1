//! Header-only status messages sent to consumer clients.

use std::collections::BTreeMap;

use super::pull::PullRequest;
use crate::api::{Address, Effects};
use crate::encoding::headers::{push_line, push_number, push_status_line};

/// Messages and bytes remaining in a pull request.
pub(super) type Remaining = (i64, i64);

pub(super) const LEADERSHIP_CHANGE: &str = "409 Leadership Change";

/// Why all requests of a consumer end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ending {
    ConsumerDeleted,
    LeadershipChange,
    ServerShutdown,
}

/// Ends requests as nats-server does. It reports a deletion to each request, and the other causes once to each inbox.
pub(super) fn send_ending(out: &mut Effects, account: u32, requests: impl Iterator<Item = PullRequest>, why: Ending) {
    if why == Ending::ConsumerDeleted {
        return requests.for_each(|request| send(out, account, &request.inbox, "409 Consumer Deleted", None));
    }
    let last_of_inbox: BTreeMap<_, _> = requests.map(|request| (request.inbox.clone(), request.remaining())).collect();
    for (inbox, remaining) in last_of_inbox {
        match why {
            Ending::ServerShutdown => send(out, account, &inbox, "409 Server Shutdown", Some(remaining)),
            _ => send(out, account, &inbox, LEADERSHIP_CHANGE, None),
        }
    }
}

/// Sends a status such as `404 No Messages`.
pub(super) fn send(out: &mut Effects, account: u32, to: &[u8], status: &str, remaining: Option<Remaining>) {
    let mut builder = out.begin_message(Address { account, watch: 0 });
    builder.subject(|out| out.extend_from_slice(to));
    builder.headers(|out| {
        push_status_line(out, status);
        if let Some((messages, bytes)) = remaining {
            push_line(out, "Nats-Pending-Messages", itoa::Buffer::new().format(messages).as_bytes());
            push_line(out, "Nats-Pending-Bytes", itoa::Buffer::new().format(bytes).as_bytes());
        }
        out.extend_from_slice(b"\r\n");
    });
}

/// Sends an idle heartbeat. `stalled` is the reply subject of an outstanding flow control request, if any.
pub(super) fn send_heartbeat(
    out: &mut Effects,
    account: u32,
    to: &[u8],
    last: super::position::SequencePair,
    stalled: &[u8],
) {
    let mut builder = out.begin_message(Address { account, watch: 0 });
    builder.subject(|out| out.extend_from_slice(to));
    builder.headers(|out| {
        push_status_line(out, "100 Idle Heartbeat");
        push_number(out, "Nats-Last-Consumer", last.consumer);
        push_number(out, "Nats-Last-Stream", last.stream);
        if !stalled.is_empty() {
            push_line(out, "Nats-Consumer-Stalled", stalled);
        }
        out.extend_from_slice(b"\r\n");
    });
}

/// Asks the client to publish to `reply` once it has processed all earlier messages.
pub(super) fn send_flow_control(out: &mut Effects, account: u32, to: &[u8], reply: &[u8]) {
    let mut builder = out.begin_message(Address { account, watch: 0 });
    builder.subject(|out| out.extend_from_slice(to));
    builder.reply(|out| out.extend_from_slice(reply));
    builder.headers(|out| {
        push_status_line(out, "100 FlowControl Request");
        out.extend_from_slice(b"\r\n");
    });
}
