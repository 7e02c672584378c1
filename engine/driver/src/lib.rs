//! The I/O driver: threads, epoll, sockets and TLS around the sans-IO core.
//!
//! A forwarding thread owns one core `Engine` and the sockets of its connections. The control plane sends commands and
//! receives events through `Forwarder`. Each direction has its own wake-up descriptor.
//!
//! A module imports only those to its right, and `allocator`, `host`, `steps` and `sys`:
//!
//! ```text
//! forwarder > event_loop > net > transport > tls
//! ```

pub mod allocator;
mod event_loop;
mod forwarder;
pub mod host;
mod net;
pub mod steps;
pub mod sys;
pub mod tls;
mod transport;

pub use event_loop::{EventLoop, SharedLoop, StreamExchange, Watch};
pub use forwarder::{Forwarder, StoppedError};
pub use net::listener::ListenerConfig;
pub use transport::layers::Layers;
pub use transport::s2::S2Session;
pub use transport::websocket::WsSession;
