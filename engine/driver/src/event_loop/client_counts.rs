//! The number of clients of each router of a node, in a file in memory that all of them have open. It makes
//! `max_connections` count for the node.
//!
//! A router writes its own number before it reads the others. Two that admit a client at once may thus both refuse it, but
//! they never exceed the limit.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;

use crate::event_loop::EventLoop;

/// The size of each router's number. `services/shared/process/client_counts.py` has the same.
const COUNT_BYTES: usize = 8;

pub(super) struct ClientCounts {
    file: File,
    /// This router's place in the file.
    index: usize,
    /// The content of the file at the last read.
    bytes: Vec<u8>,
    written: Option<u64>,
}

impl ClientCounts {
    /// The pages of the file exist, so this does not fail. If it did, the next call would try again.
    fn write(&mut self, count: u64) {
        if self.written != Some(count) {
            let outcome = self.file.write_all_at(&count.to_le_bytes(), (self.index * COUNT_BYTES) as u64);
            self.written = outcome.ok().map(|()| count);
        }
    }

    /// Writes this router's number, and returns those of all. After an error, the others are those of the last read.
    fn exchange(&mut self, own: u64) -> Vec<u64> {
        self.write(own);
        _ = self.file.read_exact_at(&mut self.bytes, 0);
        let mut counts = Vec::new();
        for (index, bytes) in self.bytes.chunks_exact(COUNT_BYTES).enumerate() {
            let stored = u64::from_le_bytes(bytes.try_into().unwrap_or_default());
            counts.push(if index == self.index { own } else { stored });
        }
        counts
    }
}

impl EventLoop {
    /// Counts clients together with the node's other routers. This one has the place `index` in the file.
    pub fn share_client_counts(&mut self, fd: OwnedFd, index: usize) -> io::Result<()> {
        let file = File::from(fd);
        let bytes = vec![0; file.metadata()?.len() as usize];
        self.client_counts = Some(ClientCounts { file, index, bytes, written: None });
        Ok(())
    }

    /// Returns the number of clients of each router of the node.
    pub fn count_clients_by_router(&mut self) -> Vec<u64> {
        let own = self.engine.count_clients();
        match &mut self.client_counts {
            Some(counts) => counts.exchange(own),
            None => vec![own],
        }
    }

    /// Closes a new client if the node's routers together have too many.
    pub(super) fn enforce_node_limit(&mut self, slot: u32) {
        if self.client_counts.is_some() {
            let clients = self.count_clients_by_router().iter().sum();
            self.engine.enforce_client_limit(slot, clients);
        }
    }

    /// Tells the other routers if the number of clients has changed.
    pub(super) fn report_client_count(&mut self) {
        if let Some(counts) = &mut self.client_counts {
            counts.write(self.engine.count_clients());
        }
    }
}
