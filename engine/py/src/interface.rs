//! The types and constants that the control plane shares with the engine.
//!
//! Each module becomes the Python module of the same name in `services/shared/engine`. After a change to one of these
//! types, run `python spec/generate.py`; `spec/README.md` has the rules.
#![allow(unused_imports, reason = "the generator reads these lists")]

/// Settings for connections that are handed over to the engine or accepted by its own listeners.
pub mod handover {
    pub use natsfleet_core::connections::{
        Admission, LeafnodeInfo, NoAuthRule, OriginSupport, RemoteServer, RouteAccounts, TimeoutOverrides,
    };
    pub use natsfleet_core::engine::{RateReports, Settings};
    pub use natsfleet_core::monitoring::AcceptInfo;
    pub use natsfleet_core::protocol::{ConnKind, ConnectOptions};
    pub use natsfleet_core::rates::RateLimit;
    pub use natsfleet_core::transport::websocket::WsOptions;
    pub use natsfleet_driver::ListenerConfig;
}

/// The permissions, mappings and imports that the engine compiles, and other settings of an account.
pub mod rule_specs {
    pub use natsfleet_core::engine::{StampedAccount, TraceDestination};
    pub use natsfleet_core::imports::{LatencySpec, ResponseType, Sampling, ServiceImportSpec, StreamImportSpec};
    pub use natsfleet_core::subjects::mapping::{DestinationSpec, MappingSpec};
    pub use natsfleet_core::subjects::permissions::{PermissionsSpec, ResponseSpec};
}

/// The messages and subscriptions of the control plane, and the parts of a subscription's tag.
pub mod messages {
    pub use natsfleet_core::role_link::api_gate::{REJECTED_TAG, REQUEST_TAG, SOLE_REQUEST_TAG};
    pub use natsfleet_core::role_link::stream_input::{
        ACK, DEAD_LETTER, DIRECT_GET, FLOW, KIND_BITS, PACKET, PUBLISH, PULL, SOURCED,
    };
    pub use natsfleet_core::role_link::{CONTROL_PLANE_WATCH, RESPONDER_WATCH};

    pub use crate::engine::Message;
    pub use crate::streams::Subscription;
}

/// The MQTT sessions of a forwarding engine.
pub mod mqtt {
    pub use natsfleet_core::mqtt::{
        Grant, MqttEvent, MqttSettings, MqttTotals, RequestedSubscription, SessionRequest, SessionStart,
        StoredSubscription, WillProgress,
    };
}

/// Monitoring views of the forwarding engine. Times are nanoseconds on its clock, which `now_ns` reads.
pub mod views {
    pub use natsfleet_core::monitoring::{
        AccountView, ConnectionView, CountsByKind, GatewayAccountView, InterestMode, InterestReport,
        PendingRequestView, PublishOutcome, RateView, Receiver, RefusalCause, Refusals, ServerTraffic, ServiceRequest,
        SublistStats, SubscriptionPage, SubscriptionView, Totals, Traffic,
    };
}

/// What the forwarding engine reports to the control plane. It names accounts by number, and connections by `cid`.
pub mod events {
    pub use natsfleet_core::imports::{LatencySample, Outcome};
    pub use natsfleet_core::monitoring::{
        Direction, Event, FinalStats, Responder, TraceIngress, TraceOrigin, TraceStep, TracedConn, Violation,
    };
}

/// Reads of a stream's local replica, and their results.
pub mod queries {
    pub use natsfleet_streams::api::{
        ApiError, BlockingKey, CapturedStream, Concern, ConsumerBackup, ConsumerDefinition, ConsumerLosses,
        ConsumerTrend, ConsumerView, CopyView, DeadLetterBacklog, EarlierOrigin, InfoRequest, KeepLocal, LetterBackup,
        LimitUse, LostMessages, PriorityGroupState, Query, QueryReply, RefusedPublishes, SequenceInfo, SourceView,
        StoredMessage, StoredObject, StreamState, StreamSurvey, StreamView, StuckLetters, TierView, WaitingConsumer,
    };
}

/// Changes to a stream that this node leads, and their results.
pub mod commands {
    pub use natsfleet_streams::api::{
        AttachSource, Command, CommandReply, LoadResult, PauseResult, PurgeResult, SequenceRange, SourcePosition,
    };
}

/// The requests to the stream worker that concern its Raft groups, its files and its limits, and their results.
pub mod operations {
    pub use natsfleet_jetstream::interface::{
        ArchiveChunk, DiskStatus, DiskWaitTotals, EncryptionProgress, FollowerStatus, GrantReads, LatencyReport,
        NodeStatus, ObjectAction, ObjectRequest, Operation, OperationReply, Placement, QuotaUse, RaftStatus,
        ReadCounters, ReplicaProblem, StorageLimits, StoredBytes, StreamCounts, StreamUsage, SurveyStep, TierUsage,
        META,
    };
    pub use natsfleet_jetstream::storage::encryption::DataKey;
    pub use natsfleet_streams::api::{Storage, StreamSetup};
    pub use natsfleet_streams::raft::{CatchUpPhase, CatchUpStatus, PeerId, Seat};
    pub use natsfleet_streams::stream::{BatchLimits, InfoTemplate, NamedPeer};
}

/// What the stream worker reports to the control plane.
pub mod stream_events {
    pub use natsfleet_jetstream::interface::{Incident, IncidentKind, Reply, RoleName, StreamEvent};
    pub use natsfleet_streams::api::{Notification, NotificationKind};
}

/// What the engine finds in the messages of a backup archive.
pub mod archives {
    pub use natsfleet_streams::backup::{JoinSide, Summary};
}

/// The certificates of a TLS configuration.
pub mod certificates {
    pub use natsfleet_driver::tls::CertificatePair;
}

/// What the stall detector reports.
pub mod long_steps {
    pub use natsfleet_driver::steps::{Activity, LongStep, SharedThread};
}
