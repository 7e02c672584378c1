//! S2 tests: framing rules, properties and streams captured from nats-server.

mod framing;
mod nats_server;
mod properties;
