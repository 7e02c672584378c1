//! The routes and leafnode connections between the simulated machines. The network delays their bytes, and holds them
//! during a partition, as TCP does.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read, Write};
use std::mem::ManuallyDrop;
use std::net::Shutdown;
use std::num::NonZeroU64;
use std::os::fd::{AsRawFd, FromRawFd, RawFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use natsfleet_core::collections::hash::Rng;
use natsfleet_core::connections::LinkActivity;
use natsfleet_driver::sys::Poll;

use super::scheduling::Actor;

const LATENCY_NS: u64 = 300_000;
/// The interval at which the network tries again to write to a receiver whose buffer is full.
const RETRY_NS: u64 = 5_000_000;
const CHUNK_BYTES: u64 = 256 << 10;
/// A connection whose bandwidth is limited carries its bytes in this many parts a second.
const SLICES_PER_S: u64 = 10;

/// The network's side of a machine's socket.
#[derive(Clone)]
pub(super) struct End {
    pub machine: usize,
    pub socket: Arc<UnixStream>,
}

impl End {
    fn has_name(&self, name: &[u8]) -> bool {
        self.socket.local_addr().is_ok_and(|address| address.as_abstract_name() == Some(name))
    }
}

/// One direction of a connection.
struct Pipe {
    sender: End,
    receiver: End,
    /// When the bytes that the sender has written arrive.
    due_ns: Option<u64>,
    unsent: Vec<u8>,
    has_lost_output: bool,
    /// When bytes last arrived.
    moved_ns: u64,
    /// The sender had more to send then than the bandwidth allowed.
    has_backlog: bool,
}

#[derive(Default)]
pub(super) struct Network {
    pipes: BTreeMap<usize, Pipe>,
    pipes_created: usize,
    /// The senders and receivers between which no bytes pass.
    pub cuts: Vec<(usize, usize)>,
    pub added_latency_ns: BTreeMap<usize, u64>,
    pub bytes_per_s: BTreeMap<usize, NonZeroU64>,
}

impl Network {
    pub(super) fn connect(&mut self, poll: &Poll, one: End, other: End) -> io::Result<()> {
        for (sender, receiver) in [(one.clone(), other.clone()), (other, one)] {
            sender.socket.set_nonblocking(true)?;
            poll.add(sender.socket.as_raw_fd(), Actor::Pipe(self.pipes_created).to_token(), true, false)?;
            let pipe = Pipe {
                sender,
                receiver,
                due_ns: None,
                unsent: Vec::new(),
                has_lost_output: false,
                moved_ns: 0,
                has_backlog: false,
            };
            self.pipes.insert(self.pipes_created, pipe);
            self.pipes_created += 1;
        }
        Ok(())
    }

    /// Closes the routes of a machine whose router has ended.
    pub(super) fn close_connections(&mut self, machine: usize, loses_output: bool) -> io::Result<()> {
        self.pipes.values_mut().filter(|pipe| pipe.sender.machine == machine).try_for_each(|pipe| {
            pipe.has_lost_output |= loses_output;
            pipe.sender.socket.shutdown(Shutdown::Both)
        })
    }

    /// Draws when the sender's bytes arrive, unless earlier ones are on their way.
    pub(super) fn on_input(&mut self, number: usize, rng: &mut Rng, now_ns: u64) {
        let Some(pipe) = self.pipes.get_mut(&number).filter(|pipe| pipe.due_ns.is_none()) else { return };
        let added = [pipe.sender.machine, pipe.receiver.machine].map(|machine| self.added_latency_ns.get(&machine));
        let latency_ns = LATENCY_NS + added.into_iter().flatten().sum::<u64>();
        pipe.due_ns = Some(now_ns + latency_ns * u64::from(50 + rng.below(100)) / 100);
    }

    /// Returns the pipes whose bytes are on their way, with their times of arrival.
    pub(super) fn list_due(&self) -> impl Iterator<Item = (Actor, u64)> + '_ {
        self.pipes.iter().filter_map(|(&number, pipe)| {
            let is_open = |_: &u64| !self.cuts.contains(&(pipe.sender.machine, pipe.receiver.machine));
            Some((Actor::Pipe(number), pipe.due_ns.filter(is_open)?))
        })
    }

    /// Stands in for the TCP statistics of a machine's socket, if its bandwidth is limited. Only then does a PONG wait.
    pub(super) fn describe_activity(&self, socket: RawFd, now_ns: u64) -> Option<LinkActivity> {
        if self.bytes_per_s.is_empty() {
            return None;
        }
        // SAFETY: the caller keeps the descriptor open, and the stream is never dropped.
        let socket = ManuallyDrop::new(unsafe { UnixStream::from_raw_fd(socket) });
        let address = socket.peer_addr().ok()?;
        let name = address.as_abstract_name()?;
        let input = self.pipes.values().find(|pipe| pipe.receiver.has_name(name))?;
        let output = self.pipes.values().find(|pipe| pipe.sender.has_name(name))?;
        let machines = [input.sender.machine, input.receiver.machine];
        if !machines.iter().any(|machine| self.bytes_per_s.contains_key(machine)) {
            return None;
        }
        Some(LinkActivity {
            since_input_ns: now_ns.saturating_sub(input.moved_ns),
            since_backlog_moved_ns: output.has_backlog.then_some(now_ns.saturating_sub(output.moved_ns)),
        })
    }

    /// Passes on the sender's bytes, and then its close.
    pub(super) fn carry(&mut self, poll: &Poll, number: usize, now_ns: u64) -> io::Result<()> {
        let Some(pipe) = self.pipes.get_mut(&number) else { return Ok(()) };
        let limits = [pipe.sender.machine, pipe.receiver.machine].map(|machine| self.bytes_per_s.get(&machine));
        let bytes_per_s = limits.into_iter().flatten().min().map(|limit| limit.get());
        let bytes_max = bytes_per_s.map_or(CHUNK_BYTES, |limit| limit.div_ceil(SLICES_PER_S));
        match pipe.carry(bytes_max) {
            Ok(Some(bytes)) => {
                if bytes > 0 {
                    pipe.moved_ns = now_ns;
                    pipe.has_backlog = bytes as u64 >= bytes_max;
                }
                let busy_ns = bytes_per_s.map_or(0, |limit| bytes as u64 * 1_000_000_000 / limit);
                let retry_ns = if pipe.unsent.is_empty() { 0 } else { RETRY_NS };
                pipe.due_ns = Some(now_ns + busy_ns.max(retry_ns)).filter(|&due_ns| due_ns > now_ns);
            }
            Err(error) if !matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset) => {
                return Err(error);
            }
            Ok(None) | Err(_) => {
                poll.remove(pipe.sender.socket.as_raw_fd())?;
                pipe.receiver.socket.shutdown(Shutdown::Write)?;
                pipe.sender.socket.shutdown(Shutdown::Read)?;
                self.pipes.remove(&number);
            }
        }
        Ok(())
    }
}

impl Pipe {
    /// Returns the number of bytes that have arrived, or `None` if the sender has closed the connection after its last.
    fn carry(&mut self, bytes_max: u64) -> io::Result<Option<usize>> {
        if self.has_lost_output {
            return Ok(None);
        }
        if self.unsent.is_empty() {
            match (&*self.sender.socket).take(bytes_max).read_to_end(&mut self.unsent) {
                Ok(0) => return Ok(None),
                Err(error) if error.kind() != ErrorKind::WouldBlock && self.unsent.is_empty() => return Err(error),
                _ => {}
            }
        }
        match (&*self.receiver.socket).write(&self.unsent) {
            Ok(written) => Ok(Some(self.unsent.drain(..written).len())),
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(Some(0)),
            Err(error) => Err(error),
        }
    }
}
