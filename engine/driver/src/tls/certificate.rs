//! Loading and selection of this server's certificates and keys.

use std::fmt;
use std::mem::discriminant;
use std::sync::{Arc, PoisonError, RwLock};

use rustls::client::ResolvesClientCert;
use rustls::crypto::CryptoProvider;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::{CertifiedKey, SigningKey};
use rustls::{SignatureAlgorithm, SignatureScheme, SupportedCipherSuite};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};

use super::error::PairError;
use super::trust::{check_key, is_for_name};
use super::x509::{Certificate, KeyType};

/// A certificate chain and its private key, in DER.
#[derive(Clone)]
pub struct CertificatePair {
    /// The certificates, leaf first.
    pub chain: Vec<Vec<u8>>,
    /// A PKCS #8, PKCS #1 or SEC 1 key.
    pub key: Vec<u8>,
}

impl fmt::Debug for CertificatePair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CertificatePair").field("chain", &self.chain.len()).finish_non_exhaustive()
    }
}

/// A loaded pair. Its OCSP staple can be replaced while handshakes use it.
#[derive(Debug)]
pub(crate) struct Identity {
    leaf: Certificate,
    certified: RwLock<Arc<CertifiedKey>>,
}

impl Identity {
    /// Parses the leaf and the key, and checks that they match and are strong enough.
    pub(crate) fn load(provider: &CryptoProvider, pair: &CertificatePair) -> Result<Self, PairError> {
        let leaf = pair.chain.first().and_then(|der| Certificate::parse(der)).ok_or(PairError::InvalidCertificate)?;
        check_key(&leaf).map_err(PairError::UnusableKey)?;
        let der = PrivateKeyDer::try_from(pair.key.clone()).map_err(|_| PairError::InvalidKey)?;
        let key = provider.key_provider.load_private_key(der).map_err(|_| PairError::InvalidKey)?;
        if key.public_key().map(|spki| spki.to_vec()) != leaf.spki() {
            let is_same_type = discriminant(&key_type(&*key)) == discriminant(&leaf.key_type());
            return Err(if is_same_type { PairError::KeyMismatch } else { PairError::KeyTypeMismatch });
        }
        let chain = pair.chain.iter().cloned().map(CertificateDer::from).collect();
        Ok(Self { leaf, certified: RwLock::new(Arc::new(CertifiedKey::new(chain, key))) })
    }

    pub(crate) fn leaf_der(&self) -> &[u8] {
        self.leaf.der()
    }

    /// Sets the OCSP response that later handshakes send with the certificate.
    pub(crate) fn set_staple(&self, response: Vec<u8>) {
        let stapled = CertifiedKey { ocsp: Some(response), ..CertifiedKey::clone(&self.certified()) };
        *self.certified.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(stapled);
    }

    fn certified(&self) -> Arc<CertifiedKey> {
        self.certified.read().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Returns the algorithm of `key`, without its size.
fn key_type(key: &dyn SigningKey) -> KeyType {
    match key.algorithm() {
        SignatureAlgorithm::RSA => KeyType::Rsa(0),
        SignatureAlgorithm::ECDSA => KeyType::Ecdsa(0),
        SignatureAlgorithm::ED25519 => KeyType::Ed25519,
        _ => KeyType::Other,
    }
}

/// Selects the first certificate that matches the client's SNI name, signature schemes and cipher suites.
///
/// If no name matches, the client gets the first otherwise usable certificate.
#[derive(Debug)]
pub(crate) struct ServerCertResolver {
    pub(crate) identities: Arc<[Identity]>,
    pub(crate) suites: Vec<SupportedCipherSuite>,
}

impl ServerCertResolver {
    fn is_usable(&self, certified: &CertifiedKey, hello: &ClientHello<'_>) -> bool {
        let algorithm = certified.key.algorithm();
        let suite_fits = |suite: &SupportedCipherSuite| {
            suite.usable_for_signature_algorithm(algorithm) && hello.cipher_suites().contains(&suite.suite())
        };
        certified.key.choose_scheme(hello.signature_schemes()).is_some() && self.suites.iter().any(suite_fits)
    }
}

impl ResolvesServerCert for ServerCertResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        if let [only] = &*self.identities {
            return Some(only.certified());
        }
        let name = hello.server_name().and_then(|name| ServerName::try_from(name).ok());
        let mut usable = self.identities.iter().filter(|own| self.is_usable(&own.certified(), &hello)).peekable();
        let fallback = usable.peek().copied().or(self.identities.first());
        let named = name.and_then(|name| usable.find(|own| is_for_name(&own.leaf, &name)));
        named.or(fallback).map(Identity::certified)
    }
}

/// Selects the first client certificate whose key supports one of the server's signature schemes.
#[derive(Debug)]
pub(crate) struct ClientCertResolver(pub(crate) Vec<Identity>);

impl ResolvesClientCert for ClientCertResolver {
    fn resolve(&self, _authorities: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.0.iter().map(Identity::certified).find(|certified| certified.key.choose_scheme(schemes).is_some())
    }

    fn has_certs(&self) -> bool {
        !self.0.is_empty()
    }
}
