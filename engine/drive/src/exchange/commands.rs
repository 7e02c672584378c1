//! Commands for the stream worker.

use natsfleet_streams::raft::PeerId;
use natsfleet_streams::stream::{Storage, StreamSetup};

/// The nodes that host a stream.
#[derive(Debug, Clone, Default)]
pub struct Placement {
    /// The voters at group creation, as returned by `Streams::peer_id` on each node.
    pub initial_voters: Vec<PeerId>,
    /// Node IDs of the current members.
    pub nodes: Vec<u32>,
}

/// Byte limits by storage type. `None` means unlimited.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StorageLimits {
    /// Limit for memory storage.
    pub memory: Option<u64>,
    /// Limit for file storage.
    pub file: Option<u64>,
    /// The replica count of the account's streams that are limited, or 0 for all of them.
    pub tier: usize,
}

impl StorageLimits {
    pub(crate) fn limit_for(&self, storage: Storage) -> u64 {
        let limit = match storage {
            Storage::Memory => self.memory,
            Storage::File => self.file,
        };
        limit.unwrap_or(u64::MAX)
    }
}

/// Commands run in order, after the messages of the same batch. The methods of `Streams` describe them.
pub(crate) enum Command {
    OpenStream { setup: StreamSetup, config: String, placement: Placement, request_id: u64 },
    RemoveStream { group: u32, request_id: u64 },
    Submit { group: u32, text: String, request_id: u64 },
    Query { group: u32, query: String, request_id: u64 },
    Archive { group: u32, range: (u64, u64), bytes: usize, request_id: u64 },
    Restore { group: u32, entries: Vec<u8>, request_id: u64 },
    SetLimits { account: Option<u32>, limits: StorageLimits },
    ChangeMembers { group: u32, change_id: u64, nodes: Vec<u32> },
    TransferLeadership { group: u32, node: u32 },
    Operate { text: String, request_id: u64 },
    GroupStatus { group: u32, request_id: u64 },
    ConfirmLeadership { group: u32, request_id: u64 },
    CreateMeta,
    JoinMeta { nodes: Vec<u32> },
    ProposeMeta { data: Vec<u8>, request_id: u64 },
    MetaStored { index: u64, state: Vec<u8> },
    // Sent by the forwarding thread when congestion ends.
    ResumeDelivery,
}
