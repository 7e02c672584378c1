//! What one router observed of a traced message.

/// A connection over which a traced message arrived or left.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TracedConn {
    /// The type of peer, by its `ConnKind::public_name`.
    pub kind: &'static str,
    /// Connection ID.
    pub cid: u64,
    /// Name of the client or the remote server.
    pub name: String,
    /// Why the message or its trace stopped here, or empty.
    pub error: String,
}

/// One step in the path of a traced message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TraceStep {
    /// Delivery to a subscription or another server.
    EgressStep {
        /// The receiver.
        conn: TracedConn,
        /// Account ID of a client or leafnode.
        account: Option<u32>,
        /// A client's subscription subject, in the namespace of the account where the message was matched.
        subject: Box<[u8]>,
        /// A client's queue group, or empty.
        queue: Box<[u8]>,
        /// The `Nats-Trace-Hop` sent to a server, or empty.
        hop: Box<[u8]>,
    },
    /// The message passed through a stream export.
    StreamExportStep {
        /// ID of the importing account.
        account: u32,
        /// Subject in the importing account.
        to: Box<[u8]>,
    },
    /// The message passed through a service import.
    ServiceImportStep {
        /// ID of the exporting account.
        account: u32,
        /// Subject in the importing account.
        source: Box<[u8]>,
        /// Subject in the exporting account.
        to: Box<[u8]>,
    },
}

impl TraceStep {
    pub(super) fn bytes(&self) -> usize {
        let string_bytes = match self {
            Self::EgressStep { conn, subject, queue, hop, .. } => {
                conn.name.len() + subject.len() + queue.len() + hop.len()
            }
            Self::StreamExportStep { to, .. } => to.len(),
            Self::ServiceImportStep { source, to, .. } => source.len() + to.len(),
        };
        string_bytes + std::mem::size_of::<Self>()
    }
}

/// How a traced message entered the node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TraceIngress {
    /// The sender.
    pub conn: TracedConn,
    /// The account of the message and of its trace event.
    pub account: u32,
    /// Subject on which to publish the trace event.
    pub destination: Box<[u8]>,
    /// Subject as published.
    pub subject: Box<[u8]>,
    /// Subject after mapping.
    pub mapped: Box<[u8]>,
    /// Header block.
    pub header: Box<[u8]>,
    /// Size of headers plus payload.
    pub bytes: usize,
    /// The event may be compressed.
    pub gzip: bool,
}

/// The source of a traced message, which determines where its steps are reported.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TraceOrigin {
    /// A client or another server. This router publishes the node's trace event.
    Ingress(Box<TraceIngress>),
    /// Another process of this node, which awaits a report.
    TracingRole {
        /// Connection ID of the role link.
        cid: u64,
        /// The trace ID in that process.
        id: u64,
    },
}

impl TraceOrigin {
    pub(super) fn bytes(&self) -> usize {
        let Self::Ingress(ingress) = self else { return 0 };
        let TraceIngress { conn, destination, subject, mapped, header, .. } = &**ingress;
        conn.name.len() + conn.error.len() + destination.len() + subject.len() + mapped.len() + header.len()
    }
}
