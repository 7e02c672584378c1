//! Invalid TLS configurations and their error messages.

use crate::tls_kit::{Authority, Pair};
use natsfleet_driver::tls::{parse_pin, MinVersion, Roots, TlsConfigError, TlsServer, TlsServerSpec};
use rcgen::{ExtendedKeyUsagePurpose, KeyPair};

fn build_error(spec: &TlsServerSpec) -> String {
    TlsServer::build(spec).unwrap_err().to_string()
}

fn serving(pair: Pair) -> TlsServerSpec {
    TlsServerSpec { certificates: vec![pair], ..TlsServerSpec::default() }
}

#[test]
fn mismatched_key_is_rejected() {
    let authority = Authority::new();
    let good = authority.server("a.example");
    let bad = Pair { key: authority.server("b.example").key, ..good.clone() };
    assert_eq!(
        build_error(&serving(bad.clone())),
        "error parsing X509 certificate/key pair: tls: private key does not match public key"
    );
    let spec = TlsServerSpec { certificates: vec![good.clone(), bad], ..TlsServerSpec::default() };
    assert_eq!(
        build_error(&spec),
        "error parsing X509 certificate/key pair 2/2: tls: private key does not match public key"
    );
    let key = KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap().serialize_der();
    assert_eq!(
        build_error(&serving(Pair { key, ..good })),
        "error parsing X509 certificate/key pair: tls: private key type does not match public key type"
    );
}

#[test]
fn malformed_certificate_or_key_is_rejected() {
    let good = Authority::new().server("localhost");
    let prefix = "error parsing X509 certificate/key pair: ";
    for chain in [vec![], vec![vec![]], vec![vec![0; 3]], vec![[&good.chain[0][..], &[0]].concat()]] {
        assert_eq!(
            build_error(&serving(Pair { chain, ..good.clone() })),
            format!("{prefix}x509: malformed certificate")
        );
    }
    let key = vec![0x30, 0];
    assert_eq!(build_error(&serving(Pair { key, ..good })), format!("{prefix}tls: failed to parse private key"));
}

#[test]
fn ca_file_is_validated_without_verify() {
    let authority = Authority::new();
    for verify in [false, true] {
        let spec = TlsServerSpec { verify, roots: Roots::Configured(vec![b"garbage".to_vec()]), ..authority.spec() };
        assert_eq!(build_error(&spec), "failed to parse root ca certificate");
    }
    assert_eq!(build_error(&TlsServerSpec::default()), "missing 'cert_file' in TLS configuration");
}

#[test]
fn changed_certificate_is_never_trusted() {
    let authority = Authority::new();
    let server =
        TlsServer::build(&TlsServerSpec { verify: true, roots: authority.roots(), ..authority.spec() }).unwrap();
    let leaf = authority.client("alice").chain.remove(0);
    let chain = server.verified_chain(std::slice::from_ref(&leaf)).unwrap();
    assert_eq!(chain, [leaf.clone(), authority.certificate.to_vec()]);
    for index in 0..leaf.len() {
        for mask in [0x10, 0x80] {
            let mut changed = leaf.clone();
            changed[index] ^= mask;
            assert!(server.verified_chain(&[changed]).is_err(), "byte {index}, mask {mask}");
        }
    }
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
        let pair = authority.issue("localhost", &key, ExtendedKeyUsagePurpose::ServerAuth);
        assert!(TlsServer::build(&serving(pair)).is_ok());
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
    let modern = authority.server("localhost");
    let chain = vec![version_1(&modern.chain[0])];
    assert!(TlsServer::build(&serving(Pair { chain: chain.clone(), ..modern })).is_ok());
    assert_eq!(
        build_error(&serving(Pair { chain, ..authority.server("elsewhere") })),
        "error parsing X509 certificate/key pair: tls: private key does not match public key"
    );
}
