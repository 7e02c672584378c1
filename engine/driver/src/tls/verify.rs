//! Peer verification against root certificates and pinned keys.

use std::sync::{Arc, OnceLock};

use aws_lc_rs::digest::{digest, SHA256};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::verify_tls13_signature_with_raw_key;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, PeerMisbehaved, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};

use super::error::TlsConfigError;
use super::provider::signature_algorithms;
use super::trust::{check_key, is_for_name, rejection, TrustStore};
use super::x509::{Certificate, Purpose};

/// Returns the SHA-256 of a certificate's DER SubjectPublicKeyInfo, or `None` if it cannot be parsed.
pub fn spki_sha256(certificate: &[u8]) -> Option<[u8; 32]> {
    digest(&SHA256, &Certificate::parse(certificate)?.spki()?).as_ref().try_into().ok()
}

/// Returns true if the peer has a leaf certificate with a pinned key.
pub(crate) fn is_pinned(pins: &[[u8; 32]], leaf: Option<&[u8]>) -> bool {
    leaf.and_then(spki_sha256).is_some_and(|seen| pins.contains(&seen))
}

/// Reads one entry of `pinned_certs`: 64 hexadecimal digits, in either case.
pub fn parse_pin(text: &str) -> Result<[u8; 32], TlsConfigError> {
    let bad = || TlsConfigError::BadPin(text.to_owned());
    let mut pin = [0; 32];
    if text.len() != 2 * pin.len() || !text.bytes().all(|b| b.is_ascii_hexdigit()) {
        return Err(bad());
    }
    for (byte, digits) in pin.iter_mut().zip(text.as_bytes().chunks(2)) {
        let digits = std::str::from_utf8(digits).map_err(|_| bad())?;
        *byte = u8::from_str_radix(digits, 16).map_err(|_| bad())?;
    }
    Ok(pin)
}

/// What a verifier learned about the peer of one session, for the caller's revocation checks.
#[derive(Debug, Clone, Default)]
pub struct PeerEvidence {
    /// The verified chain in DER, from the leaf to its root. Empty if verification is off.
    pub chain: Vec<Vec<u8>>,
    /// The OCSP response that a server sent with its certificate, or nothing. It is not verified.
    pub staple: Vec<u8>,
}

/// Requires that a client's certificate has a trusted chain.
#[derive(Debug)]
pub(crate) struct ClientVerifier {
    pub(crate) trust: TrustStore,
    /// A client may present no certificate.
    pub(crate) is_optional: bool,
}

impl ClientVerifier {
    /// Returns the chain from `leaf` to its root.
    pub(crate) fn chain(
        &self,
        leaf: &[u8],
        intermediates: &[impl AsRef<[u8]>],
        now: UnixTime,
    ) -> Result<Vec<Vec<u8>>, Error> {
        Ok(self.trust.verify(&parse_leaf(leaf)?, intermediates, Purpose::Client, now)?)
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.trust.hints()
    }

    fn client_auth_mandatory(&self) -> bool {
        !self.is_optional
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.chain(leaf, intermediates, now).map(|_| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, leaf, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature_with_raw_key(message, &public_key(leaf)?, signature, signature_algorithms())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        signature_algorithms().supported_schemes()
    }
}

/// Requires of one session's server a trusted certificate for the dialled name or one of `other_names`.
///
/// Without `trust` (`insecure: true`), the server only has to prove that it holds the certificate's key.
#[derive(Debug)]
pub(crate) struct ServerVerifier {
    pub(crate) trust: Option<Arc<TrustStore>>,
    pub(crate) other_names: Vec<ServerName<'static>>,
    pub(crate) evidence: OnceLock<PeerEvidence>,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        staple: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let leaf = parse_leaf(leaf)?;
        let mut chain = Vec::new();
        if let Some(trust) = &self.trust {
            chain = trust.verify(&leaf, intermediates, Purpose::Server, now)?;
            if !is_for_name(&leaf, name) && !self.other_names.iter().any(|other| is_for_name(&leaf, other)) {
                let name = name.to_str();
                return Err(rejection(format!("certificate is not valid for {name}: no subjectAltName matches")).into());
            }
        }
        self.evidence.get_or_init(|| PeerEvidence { chain, staple: staple.to_vec() });
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, leaf, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature_with_raw_key(message, &public_key(leaf)?, signature, signature_algorithms())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        signature_algorithms().supported_schemes()
    }
}

fn parse_leaf(der: &[u8]) -> Result<Certificate, CertificateError> {
    let leaf = Certificate::parse(der).ok_or(CertificateError::BadEncoding)?;
    check_key(&leaf).map_err(rejection)?;
    Ok(leaf)
}

/// Extracts the key, because the signature checks of rustls cannot parse a version 1 certificate.
fn public_key(leaf: &[u8]) -> Result<SubjectPublicKeyInfoDer<'static>, CertificateError> {
    Certificate::parse(leaf).and_then(|leaf| leaf.spki()).map(Into::into).ok_or(CertificateError::BadEncoding)
}

/// In TLS 1.2 an ECDSA scheme names only the hash, so each of its algorithms is tried.
fn verify_tls12_signature(
    message: &[u8],
    leaf: &[u8],
    signature: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let spki = public_key(leaf)?;
    let key = webpki::RawPublicKeyEntity::try_from(&spki).map_err(|_| CertificateError::BadEncoding)?;
    let is_tls13_only = matches!(
        signature.scheme,
        SignatureScheme::ML_DSA_44 | SignatureScheme::ML_DSA_65 | SignatureScheme::ML_DSA_87
    );
    let (_, algorithms) = (signature_algorithms().mapping.iter())
        .find(|(scheme, _)| *scheme == signature.scheme && !is_tls13_only)
        .ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;
    if algorithms.iter().any(|algorithm| key.verify_signature(*algorithm, message, signature.signature()).is_ok()) {
        Ok(HandshakeSignatureValid::assertion())
    } else {
        Err(CertificateError::BadSignature.into())
    }
}
