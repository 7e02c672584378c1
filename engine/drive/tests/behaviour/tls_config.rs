//! Invalid TLS configurations and their error messages.

use std::path::PathBuf;

use crate::tls_kit::{der_of, pem_of, Authority};
use natsfleet_drive::tls::{parse_pin, MinVersion, TlsConfigError, TlsServer, TlsServerSpec};
use rcgen::{ExtendedKeyUsagePurpose, KeyPair};

fn build_error(spec: &TlsServerSpec) -> String {
    TlsServer::build(spec).unwrap_err().to_string()
}

fn pair(cert: PathBuf, key: PathBuf) -> TlsServerSpec {
    TlsServerSpec { certificates: vec![(cert, key)], ..TlsServerSpec::default() }
}

#[test]
fn missing_or_invalid_files_are_reported() {
    let authority = Authority::new();
    let (cert, key) = authority.server("localhost");
    let missing_path = authority.folder.path("nope");
    let garbage = authority.folder.write("garbage", "garbage\n");
    let prefix = "error parsing X509 certificate/key pair: ";
    let missing = format!("{prefix}open {}: no such file or directory", missing_path.display());
    assert_eq!(build_error(&pair(missing_path.clone(), key.clone())), missing);
    assert_eq!(build_error(&pair(cert.clone(), missing_path)), missing);
    let no_certificate = format!("{prefix}tls: failed to find any PEM data in certificate input");
    assert_eq!(build_error(&pair(garbage.clone(), key.clone())), no_certificate);
    assert_eq!(
        build_error(&pair(cert.clone(), garbage)),
        format!("{prefix}tls: failed to find any PEM data in key input")
    );
    assert_eq!(
        build_error(&pair(cert.clone(), cert.clone())),
        format!("{prefix}tls: found a certificate rather than a key in the PEM for the private key")
    );
    let directory = cert.parent().unwrap().to_path_buf();
    assert_eq!(
        build_error(&pair(directory.clone(), key)),
        format!("{prefix}read {}: is a directory", directory.display())
    );
    let encrypted = authority
        .folder
        .write("encrypted", "-----BEGIN ENCRYPTED PRIVATE KEY-----\nMAA=\n-----END ENCRYPTED PRIVATE KEY-----\n");
    assert_eq!(build_error(&pair(cert, encrypted)), format!("{prefix}tls: failed to parse private key"));
}

#[test]
fn mismatched_key_is_rejected() {
    let authority = Authority::new();
    let (cert, key) = authority.server("a.example");
    let (_, other) = authority.server("b.example");
    assert_eq!(
        build_error(&pair(cert.clone(), other.clone())),
        "error parsing X509 certificate/key pair: tls: private key does not match public key"
    );
    let spec = TlsServerSpec { certificates: vec![(cert.clone(), key), (cert, other)], ..TlsServerSpec::default() };
    assert_eq!(
        build_error(&spec),
        "error parsing X509 certificate/key pair 2/2: tls: private key does not match public key"
    );
}

#[test]
fn malformed_certificate_is_rejected() {
    let authority = Authority::new();
    let (_, key) = authority.server("localhost");
    let cert = authority.folder.write("bad.pem", "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n");
    assert_eq!(build_error(&pair(cert, key)), "error parsing X509 certificate/key pair: x509: malformed certificate");
}

#[test]
fn ca_file_is_validated_without_verify() {
    let authority = Authority::new();
    let garbage = authority.folder.write("garbage", "garbage\n");
    let missing_path = authority.folder.path("nope");
    for verify in [false, true] {
        let spec = TlsServerSpec { verify, ca_pem: Some(garbage.clone()), ..authority.spec() };
        assert_eq!(build_error(&spec), "failed to parse root ca certificate");
        let spec = TlsServerSpec { verify, ca_pem: Some(missing_path.clone()), ..authority.spec() };
        assert_eq!(build_error(&spec), format!("open {}: no such file or directory", missing_path.display()));
    }
    assert_eq!(build_error(&TlsServerSpec::default()), "missing 'cert_file' in TLS configuration");
}

#[test]
fn names_of_suites_and_curves_are_checked() {
    let authority = Authority::new();
    let suites = |name: &str| build_error(&TlsServerSpec { cipher_suites: vec![name.into()], ..authority.spec() });
    assert_eq!(suites("FOO"), "unrecognized cipher FOO");
    assert_eq!(
        suites("TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA"),
        "cipher suite TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA is not supported: use an ECDHE suite with AES-GCM or \
         CHACHA20-POLY1305, or a TLS 1.3 suite"
    );
    let curves = |name: &str| {
        let curves = vec!["X25519".into(), name.into()];
        build_error(&TlsServerSpec { curves, ..authority.spec() })
    };
    assert_eq!(curves("P256"), "unrecognized curve preference P256");
    for name in ["X25519MLKEM768", "SecP256r1MLKEM768", "SecP384r1MLKEM1024", "CurveP521"] {
        assert_eq!(
            curves(name),
            format!("curve preference {name} is not supported: use X25519, CurveP256 or CurveP384")
        );
    }
}

#[test]
fn versions_and_pins_are_checked() {
    assert_eq!(MinVersion::parse("1.2"), Ok(MinVersion::Tls12));
    assert_eq!(MinVersion::parse("1.3"), Ok(MinVersion::Tls13));
    assert_eq!(MinVersion::parse("1.1").unwrap_err().to_string(), "unsupported TLS version: TLS 1.1");
    assert_eq!(MinVersion::parse("2").unwrap_err().to_string(), "unknown version: 2");
    assert!(parse_pin(&"aB".repeat(32)).is_ok());
    for bad in ["", "ab", &"ab".repeat(33), &"zz".repeat(32), &"é".repeat(32), &"+f".repeat(32)] {
        assert_eq!(parse_pin(bad), Err(TlsConfigError::BadPin(bad.to_owned())));
    }
}

#[test]
fn ed25519_and_p384_keys_are_supported() {
    let authority = Authority::new();
    for algorithm in [&rcgen::PKCS_ED25519, &rcgen::PKCS_ECDSA_P384_SHA384] {
        let key = KeyPair::generate_for(algorithm).unwrap();
        let (cert, key) = authority.issue("localhost", &key, ExtendedKeyUsagePurpose::ServerAuth);
        assert!(TlsServer::build(&pair(cert, key)).is_ok());
    }
}

/// Splits the first DER element off: tag, content, rest.
fn element(der: &[u8]) -> (u8, &[u8], &[u8]) {
    let (start, length) = match der[1] {
        short @ 0..=0x7f => (2, usize::from(short)),
        0x81 => (3, usize::from(der[2])),
        _ => (4, usize::from(der[2]) << 8 | usize::from(der[3])),
    };
    (der[0], &der[start..start + length], &der[start + length..])
}

fn sequence(content: &[u8]) -> Vec<u8> {
    let length = content.len();
    let mut der = match length {
        0..=0x7f => vec![0x30, length as u8],
        0x80..=0xff => vec![0x30, 0x81, length as u8],
        _ => vec![0x30, 0x82, (length >> 8) as u8, length as u8],
    };
    der.extend_from_slice(content);
    der
}

/// Strips the version and extensions, as `openssl x509 -req` does. The test does not verify the signature.
fn version_1(der: &[u8]) -> Vec<u8> {
    let (_, outer, _) = element(der);
    let (_, mut fields, signature) = element(outer);
    let mut kept = Vec::new();
    while !fields.is_empty() {
        let (tag, _, rest) = element(fields);
        if !matches!(tag, 0xa0 | 0xa3) {
            kept.extend_from_slice(&fields[..fields.len() - rest.len()]);
        }
        fields = rest;
    }
    sequence(&[sequence(&kept), signature.to_vec()].concat())
}

#[test]
fn v1_certificate_requires_matching_key() {
    let authority = Authority::new();
    let (modern, key) = authority.server("localhost");
    let cert = authority.folder.write("v1.pem", &pem_of(&version_1(&der_of(&modern))));
    assert!(TlsServer::build(&pair(cert.clone(), key)).is_ok());
    let (_, other) = authority.server("elsewhere");
    assert_eq!(
        build_error(&pair(cert, other)),
        "error parsing X509 certificate/key pair: tls: private key does not match public key"
    );
}
