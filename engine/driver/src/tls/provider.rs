//! The rustls provider for AWS-LC, with the two key exchange groups of nats-server that it lacks.

use std::sync::LazyLock;

use aws_lc_rs::agreement::{self, PrivateKey, UnparsedPublicKey, ECDH_P521};
use rustls::crypto::aws_lc_rs::{default_provider, kx_group};
use rustls::crypto::{
    ActiveKeyExchange, CompletedKeyExchange, CryptoProvider, SharedSecret, SupportedKxGroup, WebPkiSupportedAlgorithms,
};
use rustls::{Error, NamedGroup, PeerMisbehaved, ProtocolVersion};

pub(crate) const SECP384R1_MLKEM1024: NamedGroup = NamedGroup::Unknown(0x11ed);

const P384_POINT_BYTES: usize = 97;
const UNCOMPRESSED_POINT: u8 = 4;
const INVALID_SHARE: Error = Error::PeerMisbehaved(PeerMisbehaved::InvalidKeyShare);

/// Returns the provider with all groups, in nats-server's order of preference.
pub(crate) fn provider() -> CryptoProvider {
    let kx_groups = vec![
        kx_group::X25519MLKEM768,
        &P384MlKem1024,
        kx_group::SECP256R1MLKEM768,
        kx_group::X25519,
        kx_group::SECP256R1,
        kx_group::SECP384R1,
        &P521,
    ];
    CryptoProvider { kx_groups, ..default_provider() }
}

/// Returns the algorithms that verify signatures.
pub(crate) fn signature_algorithms() -> &'static WebPkiSupportedAlgorithms {
    static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> =
        LazyLock::new(|| default_provider().signature_verification_algorithms);
    &ALGORITHMS
}

/// ECDH on P-521. In TLS 1.2, a client must offer this group to get a P-521 certificate.
#[derive(Debug)]
struct P521;

struct P521Exchange {
    private: PrivateKey,
    public: agreement::PublicKey,
}

impl SupportedKxGroup for P521 {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let private = PrivateKey::generate(&ECDH_P521).map_err(|_| Error::FailedToGetRandomBytes)?;
        let public = private.compute_public_key().map_err(|error| Error::General(error.to_string()))?;
        Ok(Box::new(P521Exchange { private, public }))
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::secp521r1
    }
}

impl ActiveKeyExchange for P521Exchange {
    fn complete(self: Box<Self>, peer_share: &[u8]) -> Result<SharedSecret, Error> {
        // AWS-LC also parses other encodings, which TLS forbids.
        if peer_share.first() != Some(&UNCOMPRESSED_POINT) {
            return Err(INVALID_SHARE);
        }
        let peer = UnparsedPublicKey::new(&ECDH_P521, peer_share);
        agreement::agree(&self.private, peer, INVALID_SHARE, |secret| Ok(secret.into()))
    }

    fn pub_key(&self) -> &[u8] {
        self.public.as_ref()
    }

    fn group(&self) -> NamedGroup {
        NamedGroup::secp521r1
    }
}

/// SecP384r1MLKEM1024: each share and the secret are those of P-384, followed by those of ML-KEM-1024.
#[derive(Debug)]
struct P384MlKem1024;

struct HybridExchange {
    curve: Box<dyn ActiveKeyExchange>,
    kem: Box<dyn ActiveKeyExchange>,
    share: Vec<u8>,
}

impl SupportedKxGroup for P384MlKem1024 {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let (curve, kem) = (kx_group::SECP384R1.start()?, kx_group::MLKEM1024.start()?);
        let share = [curve.pub_key(), kem.pub_key()].concat();
        Ok(Box::new(HybridExchange { curve, kem, share }))
    }

    fn start_and_complete(&self, peer_share: &[u8]) -> Result<CompletedKeyExchange, Error> {
        let (point, key) = peer_share.split_at_checked(P384_POINT_BYTES).ok_or(INVALID_SHARE)?;
        let curve = kx_group::SECP384R1.start_and_complete(point)?;
        let kem = kx_group::MLKEM1024.start_and_complete(key)?;
        let secret = concatenate(&curve.secret, &kem.secret);
        Ok(CompletedKeyExchange { group: self.name(), pub_key: [curve.pub_key, kem.pub_key].concat(), secret })
    }

    fn name(&self) -> NamedGroup {
        SECP384R1_MLKEM1024
    }

    fn usable_for_version(&self, version: ProtocolVersion) -> bool {
        version == ProtocolVersion::TLSv1_3
    }
}

impl ActiveKeyExchange for HybridExchange {
    fn complete(self: Box<Self>, peer_share: &[u8]) -> Result<SharedSecret, Error> {
        let (point, ciphertext) = peer_share.split_at_checked(P384_POINT_BYTES).ok_or(INVALID_SHARE)?;
        Ok(concatenate(&self.curve.complete(point)?, &self.kem.complete(ciphertext)?))
    }

    fn pub_key(&self) -> &[u8] {
        &self.share
    }

    fn group(&self) -> NamedGroup {
        SECP384R1_MLKEM1024
    }
}

fn concatenate(first: &SharedSecret, second: &SharedSecret) -> SharedSecret {
    [first.secret_bytes(), second.secret_bytes()].concat().into()
}
