//! Which certificate chains are trusted. AWS-LC verifies a chain; this module adds the policy of nats-server on top.
//!
//! Every certificate of a `ca_file` is a root, whether or not it is self-signed, and is also trusted as a leaf.

use std::fmt;
use std::sync::Arc;

use rustls::{CertificateError, DistinguishedName, OtherError};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use super::error::TlsConfigError;
use super::provider::signature_algorithms;
use super::x509::{Certificate, KeyType, Purpose, VerifyError};

const RSA_BITS_MIN: i32 = 2048;
const RSA_BITS_MAX: i32 = 8192;
const CURVE_BITS_MIN: i32 = 256;

/// The roots for peer certificates, in DER.
#[derive(Debug, Clone)]
pub enum Roots {
    /// From a `ca_file`. At least one must be well formed.
    Configured(Vec<Vec<u8>>),
    /// From the operating system, which may have none.
    System(Vec<Vec<u8>>),
}

impl Default for Roots {
    fn default() -> Self {
        Self::System(Vec::new())
    }
}

/// Parsed roots.
#[derive(Debug)]
pub(crate) struct TrustStore {
    roots: Vec<Certificate>,
    hints: Vec<DistinguishedName>,
}

impl TrustStore {
    /// Parses the roots, skipping malformed ones.
    pub(crate) fn new(source: &Roots) -> Result<Self, TlsConfigError> {
        let (Roots::Configured(ders) | Roots::System(ders)) = source;
        let roots: Vec<_> = ders.iter().filter_map(|der| Certificate::parse(der)).collect();
        let hints = match source {
            Roots::Configured(_) if roots.is_empty() => return Err(TlsConfigError::RootCa),
            Roots::Configured(_) => roots.iter().filter_map(Certificate::subject).map(Into::into).collect(),
            // Naming every root of the system in the certificate request would cost each handshake some 15 KiB.
            Roots::System(_) => Vec::new(),
        };
        Ok(Self { roots, hints })
    }

    /// Returns the issuer names for a certificate request.
    pub(crate) fn hints(&self) -> &[DistinguishedName] {
        &self.hints
    }

    /// Verifies a peer's certificates and returns the chain in DER, from the leaf to its root.
    pub(crate) fn verify(
        &self,
        leaf: &Certificate,
        intermediates: &[impl AsRef<[u8]>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<Vec<Vec<u8>>, CertificateError> {
        let now = super::clock::correct(now);
        if self.roots.is_empty() {
            return Err(rejection("no 'ca_file' is configured, and this system has no root certificates"));
        }
        let intermediates: Option<Vec<_>> = intermediates.iter().map(|der| Certificate::parse(der.as_ref())).collect();
        let intermediates = intermediates.ok_or(CertificateError::BadEncoding)?;
        // AWS-LC tries only one issuer per name, but a rotated CA often keeps its name. So it gets one root at a time.
        let is_candidate = |root: &&Certificate| {
            leaf.der() == root.der() || [leaf].into_iter().chain(&intermediates).any(|link| link.names_as_issuer(root))
        };
        let mut failure = CertificateError::UnknownIssuer;
        for root in self.roots.iter().filter(is_candidate) {
            match verify_with_root(leaf, &intermediates, root, purpose, now) {
                Ok(chain) => return Ok(chain.iter().map(|link| link.der().to_vec()).collect()),
                Err(CertificateError::UnknownIssuer) => {}
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }
}

fn verify_with_root<'a>(
    leaf: &'a Certificate,
    intermediates: &'a [Certificate],
    root: &'a Certificate,
    purpose: Purpose,
    now: UnixTime,
) -> Result<Vec<&'a Certificate>, CertificateError> {
    let now_s = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    let intermediates = if leaf.der() == root.der() { &[] } else { intermediates };
    // AWS-LC would report MD5 as a bad signature.
    check_signature_hash(leaf, root)?;
    let chain = match leaf.verify(intermediates, root, now_s) {
        Err(VerifyError::LooksSelfSigned) if root.is_ca() => {
            verify_namesake(leaf, root, purpose, now)?;
            root.verify(&[], root, now_s).map_err(describe)?;
            vec![leaf, root]
        }
        outcome => outcome.map_err(describe)?,
    };
    // AWS-LC does not apply the limit of a self-signed root.
    if root.path_length().is_some_and(|intermediates_max| chain.len().saturating_sub(2) > intermediates_max) {
        return Err(rejection("path length constraint exceeded"));
    }
    for link in &chain {
        check_key(link).map_err(rejection)?;
        // AWS-LC's own purpose check also demands key usage bits that nats-server ignores.
        if !link.allows(purpose) {
            return Err(CertificateError::InvalidPurpose);
        }
        check_signature_hash(link, root)?;
    }
    Ok(chain)
}

/// Rejects a weak hash, except in the signature on the root, which nothing relies on.
fn check_signature_hash(link: &Certificate, root: &Certificate) -> Result<(), CertificateError> {
    match link.broken_signature_hash().filter(|_| link.der() != root.der()) {
        Some(hash) => Err(rejection(format!("a certificate is signed with {hash}, which is too weak: use SHA-256"))),
        None => Ok(()),
    }
}

/// Verifies with webpki a leaf that has the same subject as its issuer, which AWS-LC takes for a self-signed one.
fn verify_namesake(
    leaf: &Certificate,
    root: &Certificate,
    purpose: Purpose,
    now: UnixTime,
) -> Result<(), CertificateError> {
    let (leaf, root) = (CertificateDer::from(leaf.der()), CertificateDer::from(root.der()));
    let usage = match purpose {
        Purpose::Server => webpki::KeyUsage::server_auth(),
        Purpose::Client => webpki::KeyUsage::client_auth(),
    };
    let verify = || {
        let anchors = [webpki::anchor_from_trusted_cert(&root)?];
        let leaf = webpki::EndEntityCert::try_from(&leaf)?;
        leaf.verify_for_usage(signature_algorithms().all, &anchors, &[], now, usage, None, None).map(drop)
    };
    verify().map_err(|error| match error {
        webpki::Error::UnsupportedCertVersion => {
            rejection("a version 1 certificate has the same subject as its issuer: give it a subject of its own")
        }
        webpki::Error::CertExpired { .. } | webpki::Error::CertNotValidYet { .. } => CertificateError::Expired,
        webpki::Error::RequiredEkuNotFoundContext(_) => CertificateError::InvalidPurpose,
        _ => CertificateError::UnknownIssuer,
    })
}

/// Returns the reason if a certificate's key is too weak or cannot be used for TLS.
pub(crate) fn check_key(certificate: &Certificate) -> Result<(), String> {
    let problem = match certificate.key_type() {
        KeyType::Rsa(bits @ ..RSA_BITS_MIN) => format!("an RSA key of {bits} bits is too weak"),
        KeyType::Rsa(bits) if bits > RSA_BITS_MAX => format!("an RSA key of {bits} bits is too large"),
        KeyType::Ecdsa(bits @ ..CURVE_BITS_MIN) => format!("an ECDSA key of {bits} bits is too weak"),
        KeyType::Dsa => "DSA keys are not supported".to_owned(),
        KeyType::RsaPss => "keys of type RSA-PSS are not supported".to_owned(),
        KeyType::Unreadable => "the key's algorithm or curve is not supported".to_owned(),
        KeyType::Rsa(_) | KeyType::Ecdsa(_) | KeyType::Ed25519 | KeyType::Other => return Ok(()),
    };
    Err(format!("{problem}: use RSA with {RSA_BITS_MIN} to {RSA_BITS_MAX} bits, P-256, P-384, P-521 or Ed25519"))
}

/// Returns true if an alternative name of `certificate` matches `name`. A wildcard stands for the whole first label.
pub(crate) fn is_for_name(certificate: &Certificate, name: &ServerName<'_>) -> bool {
    match name {
        ServerName::IpAddress(address) => certificate.has_address((*address).into()),
        ServerName::DnsName(name) => {
            let name = name.as_ref().trim_end_matches('.');
            // AWS-LC's wildcard matching rejects patterns of two labels, such as the `*.nats` of a Kubernetes service.
            let wildcard = name.split_once('.').map(|(_, parent)| format!("*.{parent}"));
            certificate.has_dns_name(name) || wildcard.is_some_and(|pattern| certificate.has_dns_name(&pattern))
        }
        _ => false,
    }
}

fn describe(error: VerifyError) -> CertificateError {
    match error {
        VerifyError::UnknownIssuer | VerifyError::LooksSelfSigned => CertificateError::UnknownIssuer,
        VerifyError::OutsideValidity => CertificateError::Expired,
        VerifyError::IssuerNotCa => rejection("an issuer is not a CA, so it is not authorized to sign certificates"),
        VerifyError::NameConstraint => rejection("an issuer is not authorized to sign for this name"),
        VerifyError::Other(text) => rejection(text),
    }
}

/// Wraps a reason for which rustls has no variant.
pub(crate) fn rejection(reason: impl Into<String>) -> CertificateError {
    CertificateError::Other(OtherError(Arc::new(Rejection(reason.into()))))
}

#[derive(Debug)]
struct Rejection(String);

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Rejection {}
