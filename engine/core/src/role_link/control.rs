//! `CTL` lines, the role link's extension to the route protocol.
//!
//! The upper 32 bits of an `id` are the stream's Raft group; the router treats the lower bits as opaque.

use crate::protocol::claim::GroupKey;
use crate::protocol::target::TargetId;
use crate::role_link::stream_output::InboxProbe;

/// A subject in an account, with the queue group that must be subscribed to it, if any.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Address<'a> {
    pub account: &'a [u8],
    pub subject: &'a [u8],
    pub queue: Option<&'a [u8]>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Control<'a> {
    /// To the router: the next consumer delivery has this id, and the following ones count up from it.
    Sequence { id: u64 },
    /// To the router: report literal interest in a deliver subject, now and whenever it changes. For a consumer that
    /// `is_confined`, a subject that a stream stores has none.
    Watch { id: u64, address: Address<'a>, is_confined: bool },
    /// To the router: cancel a watch.
    Unwatch { id: u64 },
    /// To the router: report if a waiting pull request's inbox loses interest in the next few seconds.
    /// If it was gone, report if the interest returns.
    Probe { id: u64, address: Address<'a>, probe: InboxProbe },
    /// To the router: report as `Present` the inboxes that were probed for this group when an earlier link ended.
    Orphans { id: u64 },
    /// To the router: stop advertising a subscription, but keep forwarding messages that other servers have already
    /// sent.
    Drain { address: Address<'a> },
    /// To the router: name this [target](super::targets) in the frames that only this interest matches. 0 is none.
    Target { id: TargetId, address: Address<'a> },
    /// From the router: the delivery had no receiver.
    Undelivered { id: u64 },
    /// From the router: the state of a watch.
    Interest { id: u64, interested: bool },
    /// From the router: a probed inbox has no interest.
    Gone { id: u64, subject: &'a [u8] },
    /// From the router: a probed inbox that was gone has interest again.
    Present { id: u64, subject: &'a [u8] },
    /// From the router: this stream's deliveries are about to overflow a route, or no longer are.
    Pause { group: u32, paused: bool },
}

fn parse_number(token: &[u8]) -> Option<u64> {
    std::str::from_utf8(token).ok()?.parse().ok()
}

fn parse_address<'a>(mut tokens: impl Iterator<Item = &'a [u8]>) -> Option<Address<'a>> {
    Some(Address { account: tokens.next()?, subject: tokens.next()?, queue: tokens.next() })
}

impl<'a> Control<'a> {
    /// Parses the arguments of a `CTL` line.
    pub fn parse(line: &'a [u8]) -> Option<Self> {
        let mut tokens = line.split(|&byte| byte == b' ');
        let (verb, id) = (tokens.next()?, parse_number(tokens.next()?)?);
        Some(match verb {
            b"SEQ" => Self::Sequence { id },
            b"WATCH" | b"WATCHCONFINED" => {
                Self::Watch { id, address: parse_address(tokens)?, is_confined: verb != b"WATCH" }
            }
            b"UNWATCH" => Self::Unwatch { id },
            b"PROBE" | b"PROBECONFINED" | b"AWAITINBOX" | b"AWAITCONFINED" => {
                let probe =
                    InboxProbe { was_gone: verb.starts_with(b"AWAIT"), is_confined: verb.ends_with(b"CONFINED") };
                Self::Probe { id, address: parse_address(tokens)?, probe }
            }
            b"ORPHANS" => Self::Orphans { id },
            b"DRAIN" => Self::Drain { address: parse_address(tokens)? },
            b"TARGET" => Self::Target { id: TargetId::new(id)?, address: parse_address(tokens)? },
            b"UNDELIVERED" => Self::Undelivered { id },
            b"INTEREST" | b"NOINTEREST" => Self::Interest { id, interested: verb == b"INTEREST" },
            b"GONE" => Self::Gone { id, subject: tokens.next()? },
            b"PRESENT" => Self::Present { id, subject: tokens.next()? },
            b"PAUSE" | b"RESUME" => Self::Pause { group: id.try_into().ok()?, paused: verb == b"PAUSE" },
            _ => return None,
        })
    }

    /// Encodes the complete protocol line.
    pub fn encode(self) -> Vec<u8> {
        let tokens = |address: Address<'a>| [Some(address.account), Some(address.subject), address.queue];
        let (verb, id, arguments) = match self {
            Self::Sequence { id } => ("SEQ", id, [None; 3]),
            Self::Watch { id, address, is_confined } => {
                (if is_confined { "WATCHCONFINED" } else { "WATCH" }, id, tokens(address))
            }
            Self::Unwatch { id } => ("UNWATCH", id, [None; 3]),
            Self::Probe { id, address, probe } => {
                let verb = match (probe.was_gone, probe.is_confined) {
                    (false, false) => "PROBE",
                    (false, true) => "PROBECONFINED",
                    (true, false) => "AWAITINBOX",
                    (true, true) => "AWAITCONFINED",
                };
                (verb, id, tokens(address))
            }
            Self::Orphans { id } => ("ORPHANS", id, [None; 3]),
            Self::Drain { address } => ("DRAIN", 0, tokens(address)),
            Self::Target { id, address } => ("TARGET", id.number(), tokens(address)),
            Self::Undelivered { id } => ("UNDELIVERED", id, [None; 3]),
            Self::Interest { id, interested } => (if interested { "INTEREST" } else { "NOINTEREST" }, id, [None; 3]),
            Self::Gone { id, subject } => ("GONE", id, [Some(subject), None, None]),
            Self::Present { id, subject } => ("PRESENT", id, [Some(subject), None, None]),
            Self::Pause { group, paused } => (if paused { "PAUSE" } else { "RESUME" }, group.into(), [None; 3]),
        };
        let mut line = format!("CTL {verb} {id}").into_bytes();
        for argument in arguments.into_iter().flatten() {
            line.push(b' ');
            line.extend_from_slice(argument);
        }
        line.extend_from_slice(b"\r\n");
        line
    }
}

/// The `CTL` lines about claims. `Suspend`, `Flush` and `Done` also cross routes and gateways, and `Check`
/// and `Done` leafnode connections and the links between the routers of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClaimControl {
    /// The sender's claims of the group end, and its messages must wait for the next ones. Unless `id` is 0, the receiver
    /// confirms this behind all messages that will still reach the sender.
    Suspend { id: u64, group: GroupKey },
    /// To another router: confirm once the messages before this line have reached the routers that they are for.
    Flush { id: u64 },
    /// To the router: confirm once what the group has republished has reached the routers that it is for. An earlier
    /// release reads this as `Flush`.
    FlushOutput { id: u64, group: GroupKey },
    /// To a hub or another router of the node: confirm behind the interest that you have. Unless `hops` is 0, ask your
    /// own peers first.
    Check { id: u64, hops: u64 },
    /// To the router: the group's stream has been deleted.
    End { group: GroupKey },
    /// To the router: confirm when no message waits for a leader any more.
    AwaitForwarding { id: u64 },
    /// The confirmation. With the ID of a receipt, it comes from a leader, and routers pass it on like `Suspend`.
    Done { id: u64 },
}

impl ClaimControl {
    /// Parses the arguments of a `CTL` line.
    pub fn parse(line: &[u8]) -> Option<Self> {
        let mut tokens = line.split(|&byte| byte == b' ');
        let verb = tokens.next()?;
        let mut number = || parse_number(tokens.next()?);
        Some(match verb {
            b"SUSPEND" => Self::Suspend { id: number()?, group: GroupKey(number()?) },
            b"FLUSH" => match (number()?, number()) {
                (id, None) => Self::Flush { id },
                (id, Some(group)) => Self::FlushOutput { id, group: GroupKey(group) },
            },
            b"CHECK" => Self::Check { id: number()?, hops: number()? },
            b"END" => Self::End { group: GroupKey(number()?) },
            b"AWAIT" => Self::AwaitForwarding { id: number()? },
            b"DONE" => Self::Done { id: number()? },
            _ => return None,
        })
    }

    /// Encodes the complete protocol line.
    pub fn encode(self) -> Vec<u8> {
        let line = match self {
            Self::Suspend { id, group } => format!("CTL SUSPEND {id} {}\r\n", group.0),
            Self::Flush { id } => format!("CTL FLUSH {id}\r\n"),
            Self::FlushOutput { id, group } => format!("CTL FLUSH {id} {}\r\n", group.0),
            Self::Check { id, hops } => format!("CTL CHECK {id} {hops}\r\n"),
            Self::End { group } => format!("CTL END {}\r\n", group.0),
            Self::AwaitForwarding { id } => format!("CTL AWAIT {id}\r\n"),
            Self::Done { id } => format!("CTL DONE {id}\r\n"),
        };
        line.into_bytes()
    }
}

/// The Raft group that an id belongs to.
pub(super) fn group_of(id: u64) -> u32 {
    (id >> 32) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_lines_round_trip() {
        let address = Address { account: b"A", subject: b"a.b", queue: None };
        for control in [
            Control::Sequence { id: u64::MAX },
            Control::Watch { id: 1, address: Address { queue: Some(b"q"), ..address }, is_confined: false },
            Control::Watch { id: 1, address, is_confined: true },
            Control::Unwatch { id: 2 },
            Control::Probe { id: 3, address, probe: InboxProbe::default() },
            Control::Probe { id: 3, address, probe: InboxProbe { was_gone: false, is_confined: true } },
            Control::Probe { id: 3, address, probe: InboxProbe { was_gone: true, is_confined: false } },
            Control::Probe { id: 3, address, probe: InboxProbe { was_gone: true, is_confined: true } },
            Control::Orphans { id: 3 },
            Control::Drain { address },
            Control::Target { id: TargetId::NONE.next(), address },
            Control::Undelivered { id: 4 },
            Control::Interest { id: 5, interested: true },
            Control::Interest { id: 5, interested: false },
            Control::Gone { id: 6, subject: b"inbox" },
            Control::Present { id: 6, subject: b"inbox" },
            Control::Pause { group: 7, paused: true },
            Control::Pause { group: 7, paused: false },
        ] {
            let line = control.encode();
            assert_eq!(Control::parse(&line[4..line.len() - 2]), Some(control));
        }
    }
}
