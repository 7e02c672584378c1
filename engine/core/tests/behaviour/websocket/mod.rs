//! WebSocket codec tests: framing rules, properties and comparison with an independent implementation.

mod compression;
mod framing;
mod output;
mod peer;
mod properties;
