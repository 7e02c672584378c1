//! TLS test support: certificates and an in-memory client.

use std::io::{Read, Write};
use std::sync::Arc;

use aws_lc_rs::aead::{Aad, LessSafeKey, Nonce, UnboundKey, AES_128_GCM};
use natsfleet_driver::tls::{CertificatePair, Roots, TlsError, TlsServer, TlsServerSpec, TlsSession};
use rcgen::{BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};
use rustls::client::ClientConnection;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ConnectionTrafficSecrets, RootCertStore};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

/// A test CA.
pub struct Authority {
    pub certificate: CertificateDer<'static>,
    issuer: Issuer<'static, KeyPair>,
}

pub type Pair = CertificatePair;

impl Authority {
    pub fn new() -> Self {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(vec![]).unwrap();
        params.distinguished_name.push(DnType::OrganizationalUnitName, "authority");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let certificate = params.self_signed(&key).unwrap().der().clone();
        Self { certificate, issuer: Issuer::new(params, key) }
    }

    pub fn roots(&self) -> Roots {
        Roots::Configured(vec![self.certificate.to_vec()])
    }

    pub fn issue(&self, name: &str, key: &KeyPair, usage: ExtendedKeyUsagePurpose) -> Pair {
        let mut params = CertificateParams::new(vec![name.to_owned()]).unwrap();
        params.extended_key_usages = vec![usage];
        let certificate = params.signed_by(key, &self.issuer).unwrap();
        Pair { chain: vec![certificate.der().to_vec()], key: key.serialize_der() }
    }

    pub fn server(&self, name: &str) -> Pair {
        self.issue(name, &KeyPair::generate().unwrap(), ExtendedKeyUsagePurpose::ServerAuth)
    }

    pub fn client(&self, name: &str) -> Pair {
        self.issue(name, &KeyPair::generate().unwrap(), ExtendedKeyUsagePurpose::ClientAuth)
    }

    /// A specification with one certificate for `localhost`.
    pub fn spec(&self) -> TlsServerSpec {
        TlsServerSpec { certificates: vec![self.server("localhost")], ..TlsServerSpec::default() }
    }
}

/// The leaf certificate of a pair.
pub fn leaf_of(pair: &Pair) -> CertificateDer<'static> {
    pair.chain[0].clone().into()
}

/// Configuration of a test client.
#[derive(Clone)]
pub struct ClientSpec {
    pub versions: &'static [&'static rustls::SupportedProtocolVersion],
    pub identity: Option<Pair>,
    pub server_name: &'static str,
}

pub static TLS12: [&rustls::SupportedProtocolVersion; 1] = [&rustls::version::TLS12];
pub static TLS13: [&rustls::SupportedProtocolVersion; 1] = [&rustls::version::TLS13];

impl ClientSpec {
    pub fn new(versions: &'static [&'static rustls::SupportedProtocolVersion]) -> Self {
        Self { versions, identity: None, server_name: "localhost" }
    }

    pub fn config(&self, authority: &Authority) -> Arc<ClientConfig> {
        let mut roots = RootCertStore::empty();
        roots.add(authority.certificate.clone()).unwrap();
        let builder = ClientConfig::builder_with_provider(Arc::new(default_provider()))
            .with_protocol_versions(self.versions)
            .unwrap()
            .with_root_certificates(roots);
        let mut config = match &self.identity {
            None => builder.with_no_client_auth(),
            Some(pair) => {
                // `with_client_auth_cert` would refuse a key that does not match.
                let key = any_supported_type(&PrivateKeyDer::try_from(pair.key.clone()).unwrap()).unwrap();
                let certified = SingleCertAndKey::from(CertifiedKey::new(vec![leaf_of(pair)], key));
                builder.with_client_cert_resolver(Arc::new(certified))
            }
        };
        config.enable_secret_extraction = true;
        Arc::new(config)
    }

    pub fn connect(&self, authority: &Authority) -> ClientConnection {
        let mut client = ClientConnection::new(self.config(authority), self.server_name.try_into().unwrap()).unwrap();
        client.set_buffer_limit(None);
        client
    }
}

/// Takes the client's pending ciphertext.
pub fn client_output(client: &mut ClientConnection) -> Vec<u8> {
    let mut wire = Vec::new();
    while client.wants_write() {
        client.write_tls(&mut wire).unwrap();
    }
    wire
}

/// Feeds ciphertext to the client and returns the plaintext.
pub fn client_input(client: &mut ClientConnection, mut wire: &[u8]) -> Result<Vec<u8>, rustls::Error> {
    let mut plain = Vec::new();
    while !wire.is_empty() {
        client.read_tls(&mut wire).unwrap();
        let state = client.process_new_packets()?;
        let start = plain.len();
        plain.resize(start + state.plaintext_bytes_to_read(), 0);
        client.reader().read_exact(&mut plain[start..]).unwrap();
    }
    Ok(plain)
}

/// Takes the session's pending ciphertext.
pub fn session_output(session: &mut TlsSession) -> Vec<u8> {
    let mut wire = Vec::new();
    session.take_output(&mut wire);
    wire
}

/// Exchanges handshake messages until the client has no more output.
pub fn handshake(client: &mut ClientConnection, session: &mut TlsSession) -> Result<(), TlsError> {
    loop {
        let hello = client_output(client);
        if hello.is_empty() {
            return Ok(());
        }
        let outcome = session.receive(&hello);
        let reply = session_output(session);
        let seen = client_input(client, &reply);
        outcome?;
        seen.map_err(TlsError::Protocol)?;
    }
}

/// Returns a client and a server session after their handshake.
pub fn connected(
    authority: &Authority,
    spec: &TlsServerSpec,
    client: &ClientSpec,
) -> Result<(ClientConnection, TlsSession), TlsError> {
    let mut session = TlsServer::build(spec).unwrap().accept()?;
    let mut client = client.connect(authority);
    handshake(&mut client, &mut session)?;
    Ok((client, session))
}

/// Encrypts `data` on the client, in records of `record` bytes.
pub fn client_encrypts(client: &mut ClientConnection, data: &[u8], record: usize) -> Vec<u8> {
    for piece in data.chunks(record) {
        client.writer().write_all(piece).unwrap();
    }
    client_output(client)
}

/// Returns non-uniform test data.
pub fn pattern(bytes: usize) -> Vec<u8> {
    (0..bytes).map(|i| (i * 7 + i / 251) as u8).collect()
}

/// A client that encrypts records directly, to send input that a TLS library would not produce.
pub struct RawPeer {
    key: LessSafeKey,
    iv: [u8; 12],
    sequence: u64,
    tls13: bool,
}

impl RawPeer {
    pub fn take_over(client: ClientConnection) -> Self {
        let tls13 = client.protocol_version() == Some(rustls::ProtocolVersion::TLSv1_3);
        let (sequence, secrets) = client.dangerous_extract_secrets().unwrap().tx;
        let ConnectionTrafficSecrets::Aes128Gcm { key, iv } = secrets else {
            panic!("expected AES-128-GCM");
        };
        let key = LessSafeKey::new(UnboundKey::new(&AES_128_GCM, key.as_ref()).unwrap());
        Self { key, iv: iv.as_ref().try_into().unwrap(), sequence, tls13 }
    }

    /// Builds an encrypted record of type `content`.
    pub fn record(&mut self, content: u8, payload: &[u8]) -> Vec<u8> {
        let sequence = self.sequence.to_be_bytes();
        self.sequence += 1;
        let mut nonce = self.iv;
        let mut body = payload.to_vec();
        if self.tls13 {
            nonce[4..].iter_mut().zip(sequence).for_each(|(byte, other)| *byte ^= other);
            body.push(content);
            let mut record = vec![23, 3, 3];
            record.extend_from_slice(&(body.len() as u16 + 16).to_be_bytes());
            let aad = record.clone();
            self.key.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(aad), &mut body).unwrap();
            record.extend_from_slice(&body);
            return record;
        }
        nonce[4..].copy_from_slice(&sequence);
        let mut aad = sequence.to_vec();
        aad.extend_from_slice(&[content, 3, 3]);
        aad.extend_from_slice(&(body.len() as u16).to_be_bytes());
        self.key.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(aad), &mut body).unwrap();
        let mut record = vec![content, 3, 3];
        record.extend_from_slice(&(body.len() as u16 + 8).to_be_bytes());
        record.extend_from_slice(&sequence);
        record.extend_from_slice(&body);
        record
    }
}
