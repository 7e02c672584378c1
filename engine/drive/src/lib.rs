//! The I/O driver: threads, epoll and sockets around the sans-IO core, plus a manual driver for callers that do their
//! own I/O.
//!
//! A forwarding thread owns one core `Engine` and the sockets of its connections. The control plane sends commands and
//! receives events through `Forwarder`. Each direction has its own wake-up descriptor.

mod accept;
mod backpressure;
mod close;
mod event_loop;
mod fairness;
mod flush;
mod forwarder;
mod input_blocks;
mod io_pool;
mod layers;
mod listener;
mod manual;
mod poll;
mod read_ahead;
mod s2;
mod socket;
mod spin;
pub mod streams;
mod throttle;
mod timeouts;
pub mod tls;
mod websocket;

pub use event_loop::EventLoop;
pub use forwarder::{Forwarder, StoppedError};
pub use layers::Layers;
pub use listener::ListenerConfig;
pub use manual::{FeedStatus, ManualDriver, Output};
pub use s2::S2Session;
pub use websocket::WsSession;
