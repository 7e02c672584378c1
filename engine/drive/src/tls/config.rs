//! Server and client TLS configurations, built once and shared by sessions.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use rustls::client::{Resumption, UnbufferedClientConnection};
use rustls::crypto::{ring as ring_provider, CryptoProvider};
use rustls::server::UnbufferedServerConnection;
use rustls::{ClientConfig, ServerConfig, SupportedProtocolVersion};
use rustls_pki_types::ServerName;

use super::certificate::{load_pair, ClientCertResolver, ServerCertResolver};
use super::error::{TlsConfigError, TlsError};
use super::names::{choose_curves, choose_suites};
use super::session::TlsSession;
use super::verify::{client_verifier, server_verifier};

static FROM_TLS12: [&SupportedProtocolVersion; 2] = [&rustls::version::TLS13, &rustls::version::TLS12];
static FROM_TLS13: [&SupportedProtocolVersion; 1] = [&rustls::version::TLS13];

/// The minimum protocol version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum MinVersion {
    /// TLS 1.2 and 1.3.
    #[default]
    Tls12,
    /// TLS 1.3 only.
    Tls13,
}

impl MinVersion {
    /// Parses `1.2` or `1.3`.
    pub fn parse(text: &str) -> Result<Self, TlsConfigError> {
        match text {
            "1.2" => Ok(Self::Tls12),
            "1.3" => Ok(Self::Tls13),
            "1.0" | "1.1" => Err(TlsConfigError::UnsupportedVersion(text.to_owned())),
            _ => Err(TlsConfigError::UnknownVersion(text.to_owned())),
        }
    }

    fn versions(self) -> &'static [&'static SupportedProtocolVersion] {
        match self {
            Self::Tls12 => &FROM_TLS12,
            Self::Tls13 => &FROM_TLS13,
        }
    }
}

/// The `tls` block of a listener.
#[derive(Debug, Clone, Default)]
pub struct TlsServerSpec {
    /// PEM paths of certificate chains and keys. A client gets the first compatible pair.
    pub certificates: Vec<(PathBuf, PathBuf)>,
    /// Roots for client certificates. Defaults to the system roots.
    pub ca_pem: Option<PathBuf>,
    /// Whether clients must present a trusted certificate.
    pub verify: bool,
    /// Minimum protocol version.
    pub min_version: MinVersion,
    /// Names of TLS 1.2 suites; empty for all that are supported. TLS 1.3 suites are fixed.
    pub cipher_suites: Vec<String>,
    /// Curve names in order of preference; empty for all supported curves.
    pub curves: Vec<String>,
    /// SHA-256 hashes of the allowed client keys (SubjectPublicKeyInfo); empty allows any.
    pub pinned_sha256: Vec<[u8; 32]>,
}

/// Keys, roots and session ticket state shared by a listener's sessions.
///
/// Existing sessions keep their configuration. A reload builds a new `TlsServer` for new connections.
#[derive(Clone)]
pub struct TlsServer {
    config: Arc<ServerConfig>,
    pins: Arc<[[u8; 32]]>,
}

impl TlsServer {
    /// Loads the files and validates cipher and curve names. Error messages match nats-server.
    pub fn build(spec: &TlsServerSpec) -> Result<Self, TlsConfigError> {
        let mut provider = ring_provider::default_provider();
        choose_suites(&mut provider, &spec.cipher_suites)?;
        choose_curves(&mut provider, &spec.curves)?;
        let resolver = ServerCertResolver {
            certificates: load_pairs(&provider, &spec.certificates)?,
            suites: provider.cipher_suites.clone(),
        };
        let provider = Arc::new(provider);
        let builder = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(spec.min_version.versions())
            .map_err(rustls_error)?;
        let builder = if spec.verify {
            builder.with_client_cert_verifier(client_verifier(&provider, spec.ca_pem.as_deref())?)
        } else {
            if let Some(path) = &spec.ca_pem {
                super::certificate::load_roots(path)?;
            }
            builder.with_no_client_auth()
        };
        let mut config = builder.with_cert_resolver(Arc::new(resolver));
        config.ignore_client_order = true;
        config.ticketer = ring_provider::Ticketer::new().map_err(rustls_error)?;
        config.send_tls13_tickets = 1;
        Ok(Self { config: Arc::new(config), pins: spec.pinned_sha256.clone().into() })
    }

    /// Starts the server's side of a session.
    pub fn accept(&self) -> Result<TlsSession, TlsError> {
        Ok(TlsSession::new_server(UnbufferedServerConnection::new(self.config.clone())?, self.pins.clone()))
    }
}

impl fmt::Debug for TlsServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsServer").field("pins", &self.pins.len()).finish_non_exhaustive()
    }
}

/// The `tls` block of an outbound connection.
#[derive(Debug, Clone, Default)]
pub struct TlsClientSpec {
    /// PEM paths of client certificate chains and keys, presented if the server asks.
    pub certificates: Vec<(PathBuf, PathBuf)>,
    /// Roots for the server certificate. Defaults to the system roots.
    pub ca_pem: Option<PathBuf>,
    /// Whether to skip certificate verification.
    pub insecure: bool,
    /// Minimum protocol version.
    pub min_version: MinVersion,
    /// Names of TLS 1.2 suites; empty for all that are supported. TLS 1.3 suites are fixed.
    pub cipher_suites: Vec<String>,
    /// Curve names in order of preference; empty for all supported curves.
    pub curves: Vec<String>,
    /// SHA-256 hashes of the allowed server keys (SubjectPublicKeyInfo); empty allows any.
    pub pinned_sha256: Vec<[u8; 32]>,
}

/// Configuration shared by outbound sessions.
#[derive(Clone)]
pub struct TlsClient {
    config: Arc<ClientConfig>,
    pins: Arc<[[u8; 32]]>,
}

impl TlsClient {
    /// Loads the files and validates cipher and curve names. Error messages match nats-server.
    pub fn build(spec: &TlsClientSpec) -> Result<Self, TlsConfigError> {
        let mut provider = ring_provider::default_provider();
        choose_suites(&mut provider, &spec.cipher_suites)?;
        choose_curves(&mut provider, &spec.curves)?;
        let certificates =
            if spec.certificates.is_empty() { Vec::new() } else { load_pairs(&provider, &spec.certificates)? };
        let provider = Arc::new(provider);
        let mut config = ClientConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(spec.min_version.versions())
            .map_err(rustls_error)?
            .dangerous()
            .with_custom_certificate_verifier(server_verifier(&provider, spec.ca_pem.as_deref(), spec.insecure)?)
            .with_client_cert_resolver(Arc::new(ClientCertResolver(certificates)));
        // Connections between servers are few and long-lived.
        config.resumption = Resumption::disabled();
        Ok(Self { config: Arc::new(config), pins: spec.pinned_sha256.clone().into() })
    }

    /// Starts a client session for `host`, a name or IP address. The ClientHello is queued as output.
    pub fn dial(&self, host: &str) -> Result<TlsSession, TlsError> {
        let name = ServerName::try_from(host.to_owned()).map_err(|_| TlsError::InvalidServerName(host.to_owned()))?;
        TlsSession::new_client(UnbufferedClientConnection::new(self.config.clone(), name)?, self.pins.clone())
    }
}

impl fmt::Debug for TlsClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsClient").field("pins", &self.pins.len()).finish_non_exhaustive()
    }
}

fn rustls_error(error: rustls::Error) -> TlsConfigError {
    TlsConfigError::Library(error.to_string())
}

fn load_pairs(
    provider: &CryptoProvider,
    pairs: &[(PathBuf, PathBuf)],
) -> Result<Vec<Arc<rustls::sign::CertifiedKey>>, TlsConfigError> {
    if pairs.is_empty() {
        return Err(TlsConfigError::NoCertificate);
    }
    let position = |index: usize| match pairs.len() {
        1 => String::new(),
        count => format!(" {}/{count}", index + 1),
    };
    let load = |(index, (cert, key)): (usize, &(PathBuf, PathBuf))| {
        load_pair(provider, cert, key)
            .map(Arc::new)
            .map_err(|reason| TlsConfigError::Pair { position: position(index), reason })
    };
    pairs.iter().enumerate().map(load).collect()
}
