//! The I/O driver: threads, epoll and sockets around the sans-IO core, plus a manual driver for callers that do their
//! own I/O.
//!
//! A forwarding thread owns one core `Engine` and the sockets of its connections. The control plane sends commands and
//! receives events through `Forwarder`. Each direction has its own wake-up descriptor.
//!
//! The stream worker is a second thread, which owns the WAL and the streams. Its handle is `streams::Streams`.
//!
//! In each row, a module imports only those to its right. Both rows use `exchange`, `allocator` and `sys`.
//!
//! ```text
//! forwarding thread   forwarder > event_loop > net > transport > tls
//! stream worker       streams > maintenance > replication > replicas > storage
//! ```

mod allocator;
mod api_reads;
mod clock;
mod event_loop;
mod exchange;
mod forwarder;
mod maintenance;
mod manual;
mod net;
mod replicas;
mod replication;
pub mod storage;
pub mod streams;
mod sys;
pub mod tls;
mod transport;

pub use allocator::CachingAllocator;
pub use event_loop::EventLoop;
pub use forwarder::{Forwarder, StoppedError};
pub use manual::{FeedStatus, ManualDriver, Output};
pub use net::listener::ListenerConfig;
pub use transport::layers::Layers;
pub use transport::s2::S2Session;
pub use transport::websocket::WsSession;
