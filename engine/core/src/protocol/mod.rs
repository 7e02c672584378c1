//! Stateless parsers for the NATS client and server protocols.

pub mod client;
pub mod connect;
pub mod server;
