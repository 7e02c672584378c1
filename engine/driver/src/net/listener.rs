//! Listeners that the forwarding thread accepts from directly.
//!
//! They serve connections that need no TLS or WebSocket handshake. The control plane supplies the INFO template and the
//! initial permissions in a `ListenerConfig`.

use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;

use natsfleet_core::connections::Admission;
use natsfleet_core::monitoring::AcceptInfo;

use crate::host;

const NONCE_BYTES: usize = 11;

/// Settings that a listener applies to accepted connections.
#[derive(Debug, Clone)]
pub struct ListenerConfig {
    /// Listener ID, assigned by the control plane.
    pub number: u32,
    /// Settings that apply until CONNECT. The client ID is filled in per connection.
    pub initial_admission: Admission,
    /// The INFO line, split where the client ID, address and nonce are inserted.
    pub info: [Vec<u8>; 2],
    /// Whether INFO includes a nonce for the client to sign.
    pub nonce: bool,
}

/// A listening socket and its configuration.
pub(crate) struct Listener {
    pub fd: OwnedFd,
    pub config: ListenerConfig,
}

impl ListenerConfig {
    /// Returns a random nonce, or an empty one if this listener sends none.
    pub(crate) fn new_nonce(&self) -> io::Result<String> {
        if self.nonce {
            let mut bytes = [0; NONCE_BYTES];
            host::fill_random(&mut bytes).map(|()| encode_nonce(bytes))
        } else {
            Ok(String::new())
        }
    }

    /// Builds the settings, accept metadata and INFO line for a connection from `peer`.
    pub(crate) fn prepare_connection(
        &self,
        cid: u64,
        peer: SocketAddr,
        nonce: &str,
    ) -> (Admission, AcceptInfo, Vec<u8>) {
        let ip = peer.ip().to_canonical().to_string();
        let [head, rest] = &self.info;
        let mut info = Vec::with_capacity(head.len() + rest.len() + 96);
        info.extend_from_slice(head);
        info.extend_from_slice(cid.to_string().as_bytes());
        info.extend_from_slice(b",\"client_ip\":\"");
        info.extend_from_slice(ip.as_bytes());
        info.push(b'"');
        if self.nonce {
            info.extend_from_slice(b",\"nonce\":\"");
            info.extend_from_slice(nonce.as_bytes());
            info.push(b'"');
        }
        info.extend_from_slice(rest);
        let at_ns = host::wall_ns() as u64;
        let accept_info = AcceptInfo {
            listener: self.number,
            ip: ip.into(),
            port: peer.port(),
            nonce: nonce.as_bytes().into(),
            at_ns,
        };
        (Admission { cid, ..self.initial_admission.clone() }, accept_info, info)
    }
}

/// Encodes 11 bytes as 15 characters of unpadded URL-safe base64.
fn encode_nonce(bytes: [u8; NONCE_BYTES]) -> String {
    const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let mut text = String::with_capacity(15);
    for group in bytes.chunks(3) {
        let mut word = 0u32;
        for at in 0..3 {
            word = word << 8 | u32::from(group.get(at).copied().unwrap_or(0));
        }
        for at in 0..=group.len() {
            text.push(char::from(ALPHABET[(word >> (18 - 6 * at) & 63) as usize]));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nonce_is_unpadded_url_base64() {
        assert_eq!(encode_nonce([0; 11]), "AAAAAAAAAAAAAAA");
        assert_eq!(encode_nonce([0xff; 11]), "_______________8".chars().take(14).collect::<String>() + "8");
        assert_eq!(encode_nonce(*b"hello world"), "aGVsbG8gd29ybGQ");
    }
}
