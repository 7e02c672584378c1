//! The kinds of peer, which determine a connection's protocol and forwarding rules.

/// The type of peer on a connection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ConnKind {
    /// A NATS client.
    #[default]
    Client,
    /// The control plane. Messages delivered to it become events.
    Internal,
    /// Another process of this node. It uses the client protocol but is not counted or listed as a client.
    Link,
    /// The streams hosted by this process.
    Streams,
    /// A route to another server in the cluster.
    Route,
    /// In a router: the role link to the node's jetstream_node.
    JetStream,
    /// In a jetstream_node: the role link to the node's first router.
    Router,
    /// In a jetstream_node: a Raft connection to another node's jetstream_node.
    Raft,
    /// In a router: the role link to another router of the same node.
    Sibling,
    /// A leafnode whose hub is this server.
    LeafSpoke,
    /// A hub to which this server connects as a leafnode.
    LeafHub,
    /// An outbound gateway: this server sends messages and receives interest.
    GatewayOut,
    /// An inbound gateway: this server receives messages and sends interest.
    GatewayIn,
}

impl ConnKind {
    /// Returns the user-facing name. All roles of a node appear as `server`.
    pub fn public_name(self) -> &'static str {
        match self {
            Self::Client => "client",
            Self::Internal | Self::Link | Self::Streams | Self::JetStream | Self::Router | Self::Sibling => "server",
            Self::Route | Self::Raft => "route",
            Self::LeafSpoke | Self::LeafHub => "leafnode",
            Self::GatewayOut | Self::GatewayIn => "gateway",
        }
    }

    pub(crate) fn is_route(self) -> bool {
        self == Self::Route
    }

    /// Returns true for role links that use the route protocol.
    pub(crate) fn is_role_link(self) -> bool {
        matches!(self, Self::JetStream | Self::Router | Self::Sibling)
    }

    /// Returns true if the peer is this process or another process of the same node.
    pub(crate) fn is_in_node(self) -> bool {
        self.is_role_link() || matches!(self, Self::Internal | Self::Link | Self::Streams)
    }

    /// Returns true for either side of a leafnode connection.
    pub(crate) fn is_leaf(self) -> bool {
        matches!(self, Self::LeafSpoke | Self::LeafHub)
    }

    pub(crate) fn is_gateway(self) -> bool {
        matches!(self, Self::GatewayOut | Self::GatewayIn)
    }

    /// Returns true if the peer uses a server protocol: another server or a role link.
    pub(crate) fn is_server(self) -> bool {
        !matches!(self, Self::Client | Self::Internal | Self::Link | Self::Streams)
    }
}
