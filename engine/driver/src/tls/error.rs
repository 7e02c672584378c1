//! TLS errors, worded as in nats-server.

use std::fmt;

use rustls::{AlertDescription, CertificateError, InvalidMessage, PeerIncompatible};

/// An invalid TLS configuration. The message is shown with the config file and line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TlsConfigError {
    /// A certificate and key pair is invalid.
    Pair {
        /// The pair's position, such as ` 2/3`, or empty if there is only one.
        position: String,
        /// The cause.
        reason: PairError,
    },
    /// `ca_file` contains no usable root certificate.
    RootCa,
    /// No certificate is configured.
    NoCertificate,
    /// Unknown cipher suite name.
    UnrecognizedCipher(String),
    /// A cipher suite that only nats-server supports.
    UnsupportedCipher(String),
    /// Unknown curve name.
    UnrecognizedCurve(String),
    /// A version below 1.2.
    UnsupportedVersion(String),
    /// Unknown version string.
    UnknownVersion(String),
    /// A pin that is not 64 hexadecimal digits.
    BadPin(String),
    /// rustls rejected the configuration.
    Library(String),
}

/// An error in a certificate and key pair.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PairError {
    /// The key is too weak or of an unsupported type; the text says which.
    UnusableKey(String),
    /// The key is in an unknown format.
    InvalidKey,
    /// The certificate cannot be parsed.
    InvalidCertificate,
    /// The key has the right type but does not match the certificate.
    KeyMismatch,
    /// The key and certificate use different algorithms, such as RSA and ECDSA.
    KeyTypeMismatch,
}

impl fmt::Display for TlsConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Pair { position, reason } => write!(f, "error parsing X509 certificate/key pair{position}: {reason}"),
            Self::RootCa => f.write_str("failed to parse root ca certificate"),
            Self::NoCertificate => f.write_str("missing 'cert_file' in TLS configuration"),
            Self::UnrecognizedCipher(name) => write!(f, "unrecognized cipher {name}"),
            Self::UnsupportedCipher(name) => write!(
                f,
                "cipher suite {name} is not supported: use an ECDHE suite with AES-GCM or CHACHA20-POLY1305, or a TLS 1.3 suite"
            ),
            Self::UnrecognizedCurve(name) => write!(f, "unrecognized curve preference {name}"),
            Self::UnsupportedVersion(name) => write!(f, "unsupported TLS version: TLS {name}"),
            Self::UnknownVersion(name) => write!(f, "unknown version: {name}"),
            Self::BadPin(pin) => write!(
                f,
                "'pinned_certs' key {pin} does not look like hex-encoded sha256 of DER encoded SubjectPublicKeyInfo"
            ),
            Self::Library(reason) => write!(f, "invalid TLS configuration: {reason}"),
        }
    }
}

impl fmt::Display for PairError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::UnusableKey(reason) => reason,
            Self::InvalidKey => "tls: failed to parse private key",
            Self::InvalidCertificate => "x509: malformed certificate",
            Self::KeyMismatch => "tls: private key does not match public key",
            Self::KeyTypeMismatch => "tls: private key type does not match public key type",
        })
    }
}

impl std::error::Error for TlsConfigError {}

/// A session error. The log shows it after `TLS handshake error: `.
#[derive(Debug, Clone, PartialEq)]
pub enum TlsError {
    /// The peer does not speak TLS. No alert is sent.
    NotTls,
    /// The peer's certificate matches no pin.
    NotPinned,
    /// A session buffer would exceed its limit.
    Backlog {
        /// The required size.
        bytes: usize,
        /// The limit.
        bytes_max: usize,
    },
    /// The ciphertext buffer is too small; nothing was encrypted.
    OutputTooSmall {
        /// The required size.
        need: usize,
    },
    /// Application data was written before the handshake ended or after the session was closed.
    NotOpen,
    /// Encryption keys are used up and cannot be renewed (TLS 1.2 only, after some 2^24 records).
    KeysExhausted,
    /// The dial target is neither a host name nor an IP address.
    InvalidServerName(String),
    /// A protocol error from rustls.
    Protocol(rustls::Error),
}

impl TlsError {
    /// Returns true if the peer did not speak TLS, which is logged only at debug level.
    pub fn is_not_tls(&self) -> bool {
        matches!(self, Self::NotTls)
    }
}

impl From<rustls::Error> for TlsError {
    fn from(error: rustls::Error) -> Self {
        Self::Protocol(error)
    }
}

impl fmt::Display for TlsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotTls => f.write_str("tls: first record does not look like a TLS handshake"),
            Self::NotPinned => f.write_str("certificate not pinned"),
            Self::Backlog { bytes, bytes_max } => {
                write!(f, "tls: {bytes} buffered bytes exceed the limit of {bytes_max}")
            }
            Self::OutputTooSmall { need } => {
                write!(f, "tls: output buffer too small, {need} bytes are needed")
            }
            Self::NotOpen => f.write_str("tls: session is not open for application data"),
            Self::InvalidServerName(host) => write!(f, "tls: {host} is not a valid host name or IP address"),
            Self::KeysExhausted => f.write_str("tls: encryption keys are exhausted"),
            Self::Protocol(error) => write_protocol(f, error),
        }
    }
}

impl std::error::Error for TlsError {}

fn write_protocol(f: &mut fmt::Formatter<'_>, error: &rustls::Error) -> fmt::Result {
    use rustls::Error as E;
    match error {
        E::NoCertificatesPresented => f.write_str("tls: client didn't provide a certificate"),
        E::AlertReceived(alert) => write!(f, "remote error: tls: {}", alert_text(*alert)),
        E::DecryptError => f.write_str("local error: tls: bad record MAC"),
        E::PeerSentOversizedRecord | E::InvalidMessage(InvalidMessage::MessageTooLarge) => {
            f.write_str("tls: oversized record received")
        }
        E::InvalidMessage(InvalidMessage::HandshakePayloadTooLarge) => {
            f.write_str("tls: handshake message exceeds maximum of 65535 bytes")
        }
        E::InvalidCertificate(reason) => {
            f.write_str("tls: failed to verify certificate: ")?;
            write_certificate(f, reason)
        }
        E::PeerIncompatible(
            PeerIncompatible::Tls12NotOffered
            | PeerIncompatible::Tls12NotOfferedOrEnabled
            | PeerIncompatible::ServerDoesNotSupportTls12Or13
            | PeerIncompatible::ServerTlsVersionIsDisabledByOurConfig
            | PeerIncompatible::SupportedVersionsExtensionRequired,
        ) => f.write_str("tls: client offered only unsupported versions"),
        E::PeerIncompatible(PeerIncompatible::NoCipherSuitesInCommon) => {
            f.write_str("tls: no cipher suite supported by both client and server")
        }
        E::PeerIncompatible(PeerIncompatible::NoKxGroupsInCommon | PeerIncompatible::NamedGroupsExtensionRequired) => {
            f.write_str("tls: no key exchange supported by both client and server")
        }
        E::PeerIncompatible(PeerIncompatible::NoSignatureSchemesInCommon) => {
            f.write_str("tls: peer doesn't support any of the certificate's signature algorithms")
        }
        other => write!(f, "tls: {other}"),
    }
}

fn write_certificate(f: &mut fmt::Formatter<'_>, reason: &CertificateError) -> fmt::Result {
    match reason {
        CertificateError::UnknownIssuer => f.write_str("x509: certificate signed by unknown authority"),
        CertificateError::BadSignature => f.write_str("the handshake is not signed with the certificate's key"),
        CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => f.write_str(
            "the handshake's signature algorithm does not fit the certificate's key, or its curve is not named",
        ),
        CertificateError::BadEncoding => f.write_str("x509: malformed certificate"),
        CertificateError::Expired => f.write_str("x509: certificate has expired or is not yet valid"),
        CertificateError::InvalidPurpose => f.write_str("x509: certificate specifies an incompatible key usage"),
        CertificateError::Other(reason) => write!(f, "x509: {reason}"),
        other => write!(f, "x509: {other}"),
    }
}

/// Returns the description of an alert.
fn alert_text(alert: AlertDescription) -> String {
    let text = match alert {
        AlertDescription::CloseNotify => "close notify",
        AlertDescription::UnexpectedMessage => "unexpected message",
        AlertDescription::BadRecordMac => "bad record MAC",
        AlertDescription::RecordOverflow => "record overflow",
        AlertDescription::HandshakeFailure => "handshake failure",
        AlertDescription::BadCertificate => "bad certificate",
        AlertDescription::UnsupportedCertificate => "unsupported certificate",
        AlertDescription::CertificateRevoked => "revoked certificate",
        AlertDescription::CertificateExpired => "expired certificate",
        AlertDescription::CertificateUnknown => "unknown certificate",
        AlertDescription::IllegalParameter => "illegal parameter",
        AlertDescription::UnknownCA => "unknown certificate authority",
        AlertDescription::AccessDenied => "access denied",
        AlertDescription::DecodeError => "error decoding message",
        AlertDescription::DecryptError => "error decrypting message",
        AlertDescription::ProtocolVersion => "protocol version not supported",
        AlertDescription::InsufficientSecurity => "insufficient security level",
        AlertDescription::InternalError => "internal error",
        AlertDescription::UserCanceled => "user canceled",
        AlertDescription::NoRenegotiation => "no renegotiation",
        AlertDescription::CertificateRequired => "certificate required",
        other => return format!("alert({})", u8::from(other)),
    };
    text.to_owned()
}
