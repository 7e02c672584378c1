//! Black-box tests of the I/O driver.

mod event_ordering;
mod manual;
mod manual_matches_threads;
mod offloaded_writes;
mod tls_client;
mod tls_config;
mod tls_hostile;
mod tls_kit;
mod tls_sessions;
