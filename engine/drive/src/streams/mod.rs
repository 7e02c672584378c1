//! The control plane's handle on the stream thread.

mod allowances;
mod block_files;
mod checkpoints;
mod comparing;
pub mod encryption;
mod events;
mod exchange;
mod folders;
mod hosted;
mod keeper;
mod latency;
pub mod log_files;
mod meta;
pub mod offline;
mod open_files;
mod operations;
mod orders;
mod port;
mod reserve;
mod space;
mod stamp;
mod states;
#[cfg(test)]
mod tests;
mod transfers;
mod turns;

use std::io;
use std::os::fd::RawFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

pub use allowances::Allowance;
pub use events::Event;
pub use hosted::Home;
pub use natsfleet_streams::backup;
pub use natsfleet_streams::groups::{PeerId, Role};
pub use natsfleet_streams::stream::{Refusal, Setup};

use crate::forwarder::Forwarder;

use encryption::Keys;
use events::Outbox;
pub(crate) use exchange::Exchange;
use keeper::Keeper;

/// What a stream thread has to know of its node.
#[derive(Debug, Clone)]
pub struct Node {
    /// Where the log and the files of streams are.
    pub directory: PathBuf,
    /// What was acknowledged may be in memory only for so long; zero for never.
    pub sync_interval: Duration,
    /// Its number among the nodes that share groups with it; not 0.
    pub number: u32,
    /// The account in which nodes send each other packets.
    pub system_account: u32,
    /// The subject of Raft packets, without the receiver's node number at its end.
    pub raft_prefix: String,
    /// Bytes of messages that may wait for being stored, and how many: who publishes more is refused.
    pub waiting_max: (Option<usize>, Option<usize>),
    /// For everything that it writes.
    pub keys: Keys,
}

/// The streams that this process keeps.
pub struct Streams {
    exchange: Arc<Exchange>,
    outbox: Arc<Outbox>,
    me: PeerId,
    knows_meta: bool,
    groups: Vec<u32>,
    thread: Option<JoinHandle<()>>,
}

impl Streams {
    /// Opens the log and starts the thread, beside this forwarding thread.
    pub fn start(forwarder: &Forwarder, node: &Node) -> io::Result<Self> {
        let exchange = Arc::new(Exchange::new(node.waiting_max.0, node.waiting_max.1));
        let outbox = Arc::new(Outbox::new()?);
        let mut keeper = Keeper::open(Arc::clone(&exchange), forwarder.shared(), Arc::clone(&outbox), node)?;
        let (me, knows_meta) = (keeper.me(), keeper.knows_meta());
        let groups = keeper.groups_found()?.into_iter().collect();
        let attached = Arc::clone(&exchange);
        forwarder.tell(move |run| run.attach_streams(attached));
        let thread = std::thread::Builder::new().name("nf-streams".into()).spawn(move || {
            // A broken invariant must not go on answering.
            if std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| keeper.run())).is_err() {
                std::process::abort();
            }
        })?;
        Ok(Self { exchange, outbox, me, knows_meta, groups, thread: Some(thread) })
    }

    /// What this node is called in groups that are made. It changes when the log is lost.
    pub fn me(&self) -> PeerId {
        self.me
    }

    /// Whether the log had the group of the control plane at the start.
    pub fn knows_meta(&self) -> bool {
        self.knows_meta
    }

    /// The groups of streams of which this node had something at the start.
    pub fn groups(&self) -> &[u32] {
        &self.groups
    }

    /// Becomes readable when there are events.
    pub fn events_fd(&self) -> RawFd {
        self.outbox.fd()
    }

    /// Takes up to `max` events.
    pub fn events(&self, max: usize) -> Vec<Event> {
        self.outbox.take(max)
    }

    /// Opens a stream, or makes it; the answer has its consumers, and its role follows.
    pub fn open_stream(&self, setup: Setup, config: String, home: Home, ticket: u64) {
        self.exchange.tell(Box::new(move |keeper| keeper.open_stream(setup, &config, &home, ticket)));
    }

    /// Removes a stream with everything that it has on this node.
    pub fn remove_stream(&self, group: u32, ticket: u64) {
        self.exchange.tell(Box::new(move |keeper| keeper.remove_stream(group, ticket)));
    }

    /// Orders something of a stream that this node leads.
    pub fn order(&self, group: u32, text: String, ticket: u64) {
        self.exchange.tell(Box::new(move |keeper| keeper.order(group, &text, ticket)));
    }

    /// Asks a stream something.
    pub fn view(&self, group: u32, question: String, ticket: u64) {
        self.exchange.tell(Box::new(move |keeper| keeper.view(group, &question, ticket)));
    }

    /// Asks for messages from one to another in the form of a backup, about so many bytes.
    pub fn archive(&self, group: u32, range: (u64, u64), bytes: usize, ticket: u64) {
        self.exchange.tell(Box::new(move |keeper| keeper.archive(group, range, bytes, ticket)));
    }

    /// Puts messages of a backup into a stream.
    pub fn restore(&self, group: u32, entries: Vec<u8>, ticket: u64) {
        self.exchange.tell(Box::new(move |keeper| keeper.restore(group, &entries, ticket)));
    }

    /// Limits what the streams of an account take all together, or those of all accounts.
    pub fn allow(&self, account: Option<u32>, allowance: Allowance) {
        self.exchange.tell(Box::new(move |keeper| keeper.allow(account, allowance)));
    }

    /// Has a group live on these nodes. `Event::Members` tells when it does; orders of a group are numbered from 1.
    pub fn change_members(&self, group: u32, order: u64, nodes: Vec<u32>) {
        self.exchange.tell(Box::new(move |keeper| keeper.change_members(group, order, nodes)));
    }

    /// Has another node lead a group; 0 for the one that is most up to date.
    pub fn transfer(&self, group: u32, node: u32) {
        self.exchange.tell(Box::new(move |keeper| keeper.transfer(group, node)));
    }

    /// Carries out an operation about health or recovery, given as JSON.
    pub fn operate(&self, text: String, ticket: u64) {
        self.exchange.tell(Box::new(move |keeper| keeper.operate(&text, ticket)));
    }

    /// Asks how a group looks from here.
    pub fn group_view(&self, group: u32, ticket: u64) {
        self.exchange.tell(Box::new(move |keeper| keeper.group_view(group, ticket)));
    }

    /// Asks whether this node still leads a group: a majority has to say so.
    pub fn confirm(&self, group: u32, ticket: u64) {
        self.exchange.tell(Box::new(move |keeper| keeper.confirm(group, ticket)));
    }

    /// Makes the group of the control plane, of this node alone.
    pub fn create_meta(&self) {
        self.exchange.tell(Box::new(|keeper| keeper.create_meta()));
    }

    /// Has this node be taken into the group of the control plane, which some of these nodes have.
    pub fn join_meta(&self, nodes: Vec<u32>) {
        self.exchange.tell(Box::new(move |keeper| keeper.join_meta(&nodes)));
    }

    /// Puts an entry of the control plane into the log; it comes back as an event when it is committed. An answer comes only
    /// where it may never be.
    pub fn propose(&self, data: Vec<u8>, ticket: u64) {
        self.exchange.tell(Box::new(move |keeper| keeper.propose_meta(data, ticket)));
    }

    /// The control plane has everything up to this entry on disk itself, as `state`.
    pub fn stored(&self, index: u64, state: Vec<u8>) {
        self.exchange.tell(Box::new(move |keeper| keeper.meta_stored(index, state)));
    }

    /// Writes everything down and ends the thread.
    pub fn stop(&mut self) {
        self.exchange.stop();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

impl Drop for Streams {
    fn drop(&mut self) {
        self.stop();
    }
}
