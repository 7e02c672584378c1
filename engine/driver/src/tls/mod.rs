//! TLS for listeners and outbound server connections.
//!
//! A [`TlsSession`] is sans-IO: it takes ciphertext, produces plaintext and ciphertext, and never blocks. The control
//! plane drives the handshake. The session then moves with its socket to a forwarding thread, which decrypts in its
//! read buffer and encrypts directly into its output buffer. It uses rustls's unbuffered API on AWS-LC.
//!
//! No input can make a session panic, buffering of incomplete records and handshakes is bounded, and an idle session
//! owns no buffers. The caller handles sockets and timeouts. ALPN and early data are not supported.

mod batch;
mod certificate;
mod clock;
mod config;
mod error;
mod names;
mod provider;
mod resumption;
mod session;
mod trust;
mod verify;
mod x509;

pub use batch::encrypt_batch;
pub use certificate::CertificatePair;
pub use clock::set_cluster_time;
pub use config::{MinVersion, TlsClient, TlsClientSpec, TlsServer, TlsServerSpec};
pub use error::{TlsConfigError, TlsError};
pub use session::{TlsSession, BUFFER_BYTES_MAX, HANDSHAKE_BYTES_MAX, RECORD_PLAIN_BYTES_MAX};
pub use trust::Roots;
pub use verify::{parse_pin, spki_sha256, PeerEvidence};
