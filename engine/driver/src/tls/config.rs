//! Server and client TLS configurations, built once and shared by sessions.

use std::fmt;
use std::sync::{Arc, OnceLock};

use rustls::client::{Resumption, UnbufferedClientConnection};
use rustls::crypto::aws_lc_rs::Ticketer;
use rustls::crypto::CryptoProvider;
use rustls::server::UnbufferedServerConnection;
use rustls::{ClientConfig, ServerConfig, SupportedProtocolVersion};
use rustls_pki_types::{ServerName, UnixTime};

use super::certificate::{CertificatePair, ClientCertResolver, Identity, ServerCertResolver};
use super::error::{TlsConfigError, TlsError};
use super::names::{choose_curves, choose_suites};
use super::provider::provider;
use super::resumption::verify_resumed_sessions;
use super::session::TlsSession;
use super::trust::{Roots, TrustStore};
use super::verify::{ClientVerifier, ServerVerifier};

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
    /// Certificate chains and keys. A client gets the first compatible pair.
    pub certificates: Vec<CertificatePair>,
    /// Roots for client certificates.
    pub roots: Roots,
    /// Whether clients must present a trusted certificate.
    pub verify: bool,
    /// Without `verify`: clients are asked for a certificate, and one that they present must be trusted.
    pub verify_if_given: bool,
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
/// Existing sessions keep their configuration. A reload builds a new `TlsServer` for new connections, which resumes
/// no session of the old one.
#[derive(Clone)]
pub struct TlsServer {
    config: Arc<ServerConfig>,
    identities: Arc<[Identity]>,
    verifier: Option<Arc<ClientVerifier>>,
    pins: Arc<[[u8; 32]]>,
}

impl TlsServer {
    /// Parses the certificates and validates cipher and curve names. Error messages match nats-server.
    pub fn build(spec: &TlsServerSpec) -> Result<Self, TlsConfigError> {
        let mut provider = provider();
        choose_suites(&mut provider, &spec.cipher_suites)?;
        choose_curves(&mut provider, &spec.curves)?;
        if spec.certificates.is_empty() {
            return Err(TlsConfigError::NoCertificate);
        }
        let identities: Arc<[Identity]> = load_pairs(&provider, &spec.certificates)?.into();
        let resolver = ServerCertResolver { identities: identities.clone(), suites: provider.cipher_suites.clone() };
        let trust = TrustStore::new(&spec.roots)?;
        let verifier = (spec.verify || spec.verify_if_given)
            .then(|| Arc::new(ClientVerifier { trust, is_optional: !spec.verify }));
        let builder = ServerConfig::builder_with_provider(Arc::new(provider))
            .with_protocol_versions(spec.min_version.versions())
            .map_err(rustls_error)?;
        let builder = match &verifier {
            Some(verifier) => builder.with_client_cert_verifier(verifier.clone()),
            None => builder.with_no_client_auth(),
        };
        let mut config = builder.with_cert_resolver(Arc::new(resolver));
        config.ignore_client_order = true;
        config.ticketer = Ticketer::new().map_err(rustls_error)?;
        config.send_tls13_tickets = 1;
        if let Some(verifier) = &verifier {
            verify_resumed_sessions(&mut config, verifier);
        }
        Ok(Self { config: Arc::new(config), identities, verifier, pins: spec.pinned_sha256.clone().into() })
    }

    /// Sets the OCSP response that later handshakes send with the certificate `leaf` (DER), if this server has it.
    pub fn set_staple(&self, leaf: &[u8], response: &[u8]) {
        for identity in self.identities.iter().filter(|identity| identity.leaf_der() == leaf) {
            identity.set_staple(response.to_vec());
        }
    }

    /// Verifies the certificates that a client presented again, and returns the chain from its leaf to a root.
    ///
    /// Sessions do not keep the chain. The result is empty without `verify`.
    pub fn verified_chain(&self, presented: &[Vec<u8>]) -> Result<Vec<Vec<u8>>, TlsError> {
        match (&self.verifier, presented.split_first()) {
            (Some(verifier), Some((leaf, intermediates))) => {
                Ok(verifier.chain(leaf, intermediates, UnixTime::now())?)
            }
            _ => Ok(Vec::new()),
        }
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
    /// Client certificate chains and keys, presented if the server asks.
    pub certificates: Vec<CertificatePair>,
    /// Roots for the server certificate.
    pub roots: Roots,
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
    config: ClientConfig,
    /// `None` with `insecure`.
    trust: Option<Arc<TrustStore>>,
    pins: Arc<[[u8; 32]]>,
}

impl TlsClient {
    /// Parses the certificates and validates cipher and curve names. Error messages match nats-server.
    pub fn build(spec: &TlsClientSpec) -> Result<Self, TlsConfigError> {
        let mut provider = provider();
        choose_suites(&mut provider, &spec.cipher_suites)?;
        choose_curves(&mut provider, &spec.curves)?;
        let certificates = load_pairs(&provider, &spec.certificates)?;
        let trust = Some(Arc::new(TrustStore::new(&spec.roots)?)).filter(|_| !spec.insecure);
        let mut config = ClientConfig::builder_with_provider(Arc::new(provider))
            .with_protocol_versions(spec.min_version.versions())
            .map_err(rustls_error)?
            .dangerous()
            .with_custom_certificate_verifier(new_verifier(trust.clone(), Vec::new()))
            .with_client_cert_resolver(Arc::new(ClientCertResolver(certificates)));
        // Connections between servers are few and long-lived.
        config.resumption = Resumption::disabled();
        Ok(Self { config, trust, pins: spec.pinned_sha256.clone().into() })
    }

    /// Starts a client session for `host`, a name or IP address. The ClientHello is queued as output.
    ///
    /// The server's certificate may be for one of `other_names` instead. A malformed one of these matches nothing.
    pub fn dial(&self, host: &str, other_names: &[String]) -> Result<TlsSession, TlsError> {
        let name = ServerName::try_from(host.to_owned()).map_err(|_| TlsError::InvalidServerName(host.to_owned()))?;
        let other_names = other_names.iter().filter_map(|other| ServerName::try_from(other.clone()).ok()).collect();
        // Each session has its own verifier, because rustls shows the staple to nothing else.
        let (mut config, verifier) = (self.config.clone(), new_verifier(self.trust.clone(), other_names));
        config.dangerous().set_certificate_verifier(verifier.clone());
        TlsSession::new_client(UnbufferedClientConnection::new(Arc::new(config), name)?, verifier, self.pins.clone())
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

fn new_verifier(trust: Option<Arc<TrustStore>>, other_names: Vec<ServerName<'static>>) -> Arc<ServerVerifier> {
    Arc::new(ServerVerifier { trust, other_names, evidence: OnceLock::new() })
}

fn load_pairs(provider: &CryptoProvider, pairs: &[CertificatePair]) -> Result<Vec<Identity>, TlsConfigError> {
    let position = |index: usize| match pairs.len() {
        1 => String::new(),
        count => format!(" {}/{count}", index + 1),
    };
    let load = |(index, pair)| {
        Identity::load(provider, pair).map_err(|reason| TlsConfigError::Pair { position: position(index), reason })
    };
    pairs.iter().enumerate().map(load).collect()
}
